"""A cluster in which some members start from old copies of their data directories."""

from __future__ import annotations

from tests.support.small_cluster import Cluster, led_by

OLD, LOST = b"old", b"forgotten"


def write(cluster: Cluster, value: bytes, records: int, entries: int) -> None:
    """Commit `records` records of `entries` entries each, and let every member learn of the commit."""
    client = cluster.client(cluster.leaders[0])
    for _ in range(records):
        client.send(*[[b"SET", b"k", value]] * entries)
        cluster.run(10)
        assert client.take() == [b"OK"] * entries
    cluster.run(200)


def rolled_back_cluster(ids: str, *, of: str = "ABC", same_term: bool = False, entries: int = 1) -> Cluster:
    """Return a stopped cluster in which the members `ids` have lost the second half of the log.

    The lost records have `entries` entries each. With `same_term`, the next term of these members is one that the
    others have already seen.
    """
    cluster = led_by(of[-1], of)
    write(cluster, OLD, 10, 1)
    copies = {id: cluster.hosts[id].disk.copy() for id in ids}
    if same_term:
        cluster.elect(of[-2])
        cluster.run(200)
    write(cluster, LOST, 12 // entries, entries)
    cluster.crash(*of)
    for id, disk in copies.items():
        cluster.hosts[id].disk = disk
    return cluster
