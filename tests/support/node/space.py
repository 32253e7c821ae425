"""Makes an in-process cluster, which A leads, run out of disk space or memory."""

from dataclasses import replace

from kvnode.log.space import UNLIMITED
from kvnode.node import events as ev
from kvnode.node.disk_health import COPIES_SHARE

LOW_DISK = replace(UNLIMITED, free=COPIES_SHARE * 25_000, margin=COPIES_SHARE * 25_000)


def fill_disks(cluster, space=LOW_DISK):
    cluster.fill_disk("A", "B", "C", reserve=100)
    for node in "CBA":
        cluster.hosts[node].post(ev.SPACE_MEASURED, space)
        cluster.hosts[node].post(ev.DISK_FULL, "No space left on device")
    cluster.run(300)
    assert cluster.client("A").ask("SET k v").startswith("-MISCONF")


def free_disks(cluster):
    cluster.free_disk("A", "B", "C")
    for node in "CBA":
        cluster.hosts[node].post(ev.DISK_HAS_SPACE)
    cluster.run(2_000)


def exceed_maxmemory(cluster):
    assert cluster.client("A").ask("CONFIG CLUSTERSET maxmemory 1") == b"OK"
