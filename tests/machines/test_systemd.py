"""How the node's unit behaves under a real systemd. One guest is both the admin host and the only server."""

import time

import pytest

from tests.machines.guest import HANG_S, cut_power, running_guests
from tests.machines.walkthrough import Site
from tests.support.cluster.harness import eventually

ATTACH_VOLUME = "losetup --find /srv/volume.img"


@pytest.fixture(scope="module")
def site(disk, tmp_path_factory):
    with running_guests(tmp_path_factory.mktemp("site"), disk, [1]) as (guest,):
        guest.run(f"""
            mke2fs -q -t ext4 -L data /srv/volume.img 1G
            {ATTACH_VOLUME}
            echo 'LABEL=data /mnt/data ext4 nofail,x-systemd.device-timeout=infinity' > /etc/fstab
            systemctl daemon-reload
            systemctl start /mnt/data
        """)
        site = Site(guest, [guest])
        site.run_in_order(
            "kvnode init --cluster A=10.0.0.1:3000 --data /mnt/data",
            "cd kvnode-cluster",
            "sh push.sh",
            "systemctl enable --now kvnode",
            ". operator/env.sh",
            "kvnode status --wait 600",
        )
        yield site


def errors(guest):
    return guest.run("journalctl --boot --unit kvnode --priority err --output cat").stdout


def test_a_node_waits_at_boot_for_a_late_volume_and_for_a_slow_clock(site):
    guest = site.admin
    site.run("kvclient set greeting hello; sync")
    cut_power(guest)
    guest.power_on("-rtc", time.strftime("base=%Y-%m-%d", time.gmtime(time.time() - 7 * 86400)))
    guest.wait_for_ssh()

    # Once the network is online, only the volume can keep the unit's job waiting.
    guest.run("systemctl start network-online.target")
    assert guest.run("systemctl list-jobs --no-legend kvnode.service").stdout.split()[2:] == ["start", "waiting"]
    guest.run(ATTACH_VOLUME)

    eventually(lambda: "waiting to start" in errors(guest), "the node reports its clock", HANG_S, poll_s=1)
    guest.run(f"date --set @{time.time()}")
    site.run("kvnode status --wait 600")
    assert "hello" in site.run("kvclient get greeting").stdout


def test_the_reason_of_a_failed_start_has_the_priority_err(site):
    guest = site.admin
    guest.run("sed -i '1i misspelt = 1' /etc/kvnode/kvnode.toml; systemctl restart kvnode")
    try:
        eventually(lambda: "misspelt" in errors(guest), "the journal has the reason", HANG_S, poll_s=1)
        guest.run("until systemctl is-failed kvnode; do sleep 1; done")
        assert guest.run("systemctl show --property ExecMainStatus --value kvnode").stdout == "2\n"
    finally:
        guest.run("sed -i 1d /etc/kvnode/kvnode.toml; systemctl restart kvnode")
