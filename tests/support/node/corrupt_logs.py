"""Fills a cluster and corrupts a member's log, so that it starts in repair mode."""

from __future__ import annotations

from pathlib import Path

from kvnode.log.viewing.listing import list_log
from kvnode.log.viewing.reader import Found, Reader
from kvnode.node.repair.repair_mode import RepairMode
from tests.support.small_cluster import Cluster

VALUE = "v" * 300
WRITES = 60  # This fills several 4 KiB segments.


def filled_cluster(tmp_path: Path) -> Cluster:
    """Return three stopped members that have the same log of several segments."""
    cluster = Cluster(data=tmp_path)
    cluster.run(3000)
    client = cluster.client("A")
    for number in range(WRITES):
        assert client.ask(f"SET key{number} {VALUE}") == b"OK"
    cluster.run(500)
    cluster.crash("A", "B", "C")
    return cluster


def read_records(cluster: Cluster, member: str) -> list[Found]:
    assert cluster.data is not None
    return [item for item in Reader(list_log(cluster.data / member)) if isinstance(item, Found)]


def locate_record(cluster: Cluster, member: str, seq: int) -> Found:
    return next(item for item in read_records(cluster, member) if item.record.first_seq <= seq <= item.record.last_seq)


def corrupt_record(cluster: Cluster, member: str, seq: int) -> None:
    """Corrupt one byte of the record that contains `seq`."""
    record, path, offset = locate_record(cluster, member, seq)
    data = bytearray(path.read_bytes())
    data[offset + record.size // 2] ^= 0xFF
    path.write_bytes(data)


def is_in_repair_mode(cluster: Cluster, member: str) -> bool:
    return isinstance(cluster.hosts[member].machine, RepairMode)
