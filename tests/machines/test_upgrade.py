"""Three servers and an archiver of release 0.6.0 follow the guide's rolling upgrade while clients write."""

import re

from kvnode import __version__
from tests.machines.image import build_disk
from tests.machines.load import Load
from tests.machines.walkthrough import running_site


def test_a_rolling_upgrade_keeps_serving_and_loses_no_write(tmp_path):
    with running_site(tmp_path, build_disk(tmp_path, "0.6.0"), "/root/kvnode-0.6.0") as site:

        def releases():
            infos = (site.run(f"kvclient --node {server.address} info server").stdout for server in site.servers)
            return [re.search(r"kvnode_version:(\S+)", info)[1] for info in infos]

        site.create_cluster()
        site.start_archiver()
        assert releases() == ["0.6.0"] * 3

        # The page and the changelog give these steps in prose.
        site.run("cd /root/kvnode; pip install '.[archive]'")
        site.run("install -m 644 /root/kvnode/deploy/systemd/kvnode-archive.service /etc/systemd/system")
        site.run("systemctl daemon-reload; systemctl restart kvnode-archive")
        site.follow("Take a backup")

        load = Load(site, pause_s=1)
        with load.running():
            site.follow("Rolling upgrade")
            assert releases() == [__version__] * 3
            site.follow("Finish the upgrade")
            load.wait_for_writes(20)
        assert load.lost() == []
        site.wait_for_archive()
        site.follow("Check the archive")
