"""Three servers follow the manual, and then lose their power. The tests share one cluster, which is slow to set up."""

import json
import re
from pathlib import Path

import pytest

from tests.machines.guest import HANG_S, boot, cut_power, on_each
from tests.machines.load import Load
from tests.machines.walkthrough import running_site
from tests.support.cluster.harness import eventually
from tests.support.forms import size
from tests.support.releases import ROOT

FREEZE_CHECKPOINT = """
node=$(systemctl show --property MainPID --value kvnode)
exec 3<> <(:)
is_writing() { [ -s /var/lib/kvnode/?/checkpoints/*.checkpoint.tmp ]; }
until is_writing; do read -t 0.01 -u 3 || :; done
while read pid; do [ $pid = $node ] || kill -STOP $pid; done < /sys/fs/cgroup/system.slice/kvnode.service/cgroup.procs
is_writing
"""
"""Stops the checkpoint process while its file is partly written, so that all servers can be at that point at once."""


@pytest.fixture(scope="module")
def site(disk, tmp_path_factory):
    with running_site(tmp_path_factory.mktemp("site"), disk) as site:
        site.set_up_firewalls()
        site.create_cluster()
        yield site


def test_a_guest_has_no_way_out(site):
    for guest in (site.admin, *site.servers):
        routes = json.loads(guest.run("ip -json route").stdout) + json.loads(guest.run("ip -6 -json route").stdout)
        assert {route["dst"] for route in routes} - {"::1"} == {"10.0.0.0/24", "10.0.2.0/24"}
        assert not any("gateway" in route for route in routes)
        arguments = Path(f"/proc/{guest.process.pid}/cmdline").read_text().replace("\0", " ")
        assert " -nodefaults " in arguments
        ssh, lan = re.findall(r" -(?:netdev|net|nic) (\S+)", arguments)
        assert ssh == f"user,id=ssh,restrict=on,ipv6=off,hostfwd=tcp:127.0.0.1:{guest.ssh_port}-:22"
        assert re.fullmatch(r"dgram,local.type=unix,local.path=[^,]+,remote.type=unix,remote.path=[^,]+,id=lan", lan)


def test_the_cluster_serves_an_application_and_survives_a_killed_node(site):
    site.follow("Add an application user")
    site.follow("Kill a node")


def test_the_archivers_unit_keeps_what_a_restore_needs_after_all_data_is_lost(site):
    site.start_archiver()
    load = Load(site, pause_s=0.5)
    with load.running():
        site.follow("Take a backup")
    site.wait_for_archive()
    site.follow("Check the archive")

    on_each(site.servers, lambda server: server.run("systemctl stop kvnode; rm -r /var/lib/kvnode/*"))
    site.follow("1. Prepare the restore")
    page = (ROOT / "docs/guide/BACKUP.md").read_text()
    site.run(re.search(r"\| The data of all servers is lost\. \| `(.*)` \|", page)[1])
    site.follow("2. Restore the servers")
    assert load.lost() == []
    site.wait_for_archive()  # The unit follows the new cluster without help.
    site.run('kvnode verify "$ARCHIVE_LOCATION/$KVCLIENT_CLUSTER_IDENTITY"')


def test_the_archiver_restarts_when_its_files_or_the_program_change(site):
    def invocation():
        return site.run("systemctl show --property InvocationID --value kvnode-archive").stdout.strip()

    for change in (
        "kvnode user rotate archive --save-password operator/archive.password",
        "sed -i s/14d/15d/ operator/archive.env",  # This replaces the file, and the next one writes to it.
        "echo export ARCHIVE_INTERVAL=2s >> operator/archive.env",
        "cp /opt/kvnode/bin/kvnode /tmp; rm /opt/kvnode/bin/kvnode; cp /tmp/kvnode /opt/kvnode/bin",  # As pip does.
    ):
        before = invocation()
        site.run(change)
        eventually(lambda: invocation() not in ("", before), f"it restarts after {change}", HANG_S)  # noqa: B023
    site.run("kvnode user rotate archive --finish; kvclient set after changes")
    site.wait_for_archive()
    command = site.run("ps -o args= $(systemctl show --property MainPID --value kvnode-archive)").stdout
    assert "--keep=15d --interval=2s" in command

    site.run("systemctl stop kvnode-archive; echo >> operator/archive.env; sleep 5")
    assert site.run("systemctl show --property ActiveState --value kvnode-archive").stdout == "inactive\n"


def writes_lost_in_a_power_failure(site, before_the_cut=lambda: None):
    """The kernels' periodic writeback is off, so that only the nodes' own fsyncs protect a write."""
    on_each(site.servers, lambda server: server.run("sync; sysctl vm.dirty_writeback_centisecs=0"))
    load = Load(site)
    with load.running():
        load.wait_for_writes(200)
        before_the_cut()
        cut_power(*site.servers)
    boot(*site.servers)
    site.run("kvnode status --wait 600")
    return load.lost()


@pytest.mark.parametrize("repetition", range(size(1, 5)))
def test_no_acknowledged_write_is_lost_when_all_servers_lose_power(site, repetition):
    assert writes_lost_in_a_power_failure(site) == []


def test_no_acknowledged_write_is_lost_when_all_servers_lose_power_during_a_checkpoint(site):
    def begin_checkpoints():
        def act(guest):
            return site.run("kvclient raw BGSAVE") if guest is site.admin else guest.run(FREEZE_CHECKPOINT)

        on_each([*site.servers, site.admin], act)

    # This data keeps the checkpoint's file open for long enough to be seen.
    site.run("kvclient --timeout 60 shell", input="".join(f"SETRANGE large:{n} 1000000 x\n" for n in range(8)))
    assert writes_lost_in_a_power_failure(site, begin_checkpoints) == []
    site.run("kvnode checkpoint")  # This compares the members' digests.


def test_the_same_check_finds_lost_writes_without_fsync(site):
    """This control damages the cluster, so it is last. Its drop-in is in /run, and is gone after the power failure."""
    for server in site.servers:
        server.write(
            "/run/systemd/system/kvnode.service.d/fsync.conf", "[Service]\nEnvironment=LD_PRELOAD=libeatmydata.so"
        )
    on_each(site.servers, lambda server: server.run("systemctl daemon-reload; systemctl restart kvnode"))
    site.run("kvnode status --wait 600")
    assert writes_lost_in_a_power_failure(site) != []
