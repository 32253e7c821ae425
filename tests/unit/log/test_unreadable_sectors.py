"""Tests that a node whose last records are unreadable starts as a non-voter and catches up from a leader."""

from __future__ import annotations

from pathlib import Path

import pytest

from kvnode.log.files import PAGE_BYTES
from kvnode.log.record import Record, encode
from kvnode.log.recovery import open_log
from tests.support.log.memory_disk import MemoryDisk

DIRECTORY = Path("/data")
WHOSE = {"cluster_id": "A,B,C", "node_id": "A", "members": ("A", "B", "C")}
RECORDS = 40


def filled() -> MemoryDisk:
    """Return a disk with one segment of several pages, all of which the durable marker covers."""
    disk = MemoryDisk()
    log = open_log(DIRECTORY, **WHOSE, files=disk).log  # type: ignore[arg-type]
    log.save_identity(type(log.identity)("A,B,C", "A", ("A", "B", "C"), may_vote=True))
    log.save_hard_state(1, "A")
    records: list[Record] = []
    for seq in range(1, RECORDS + 1):
        prev = records[-1].checksum if records else 0
        records.append(encode(prev, seq, 1, 1_700_000_000_000 + seq, seq - 1, [["SET", b"k", b"v" * 500]]))
    log.append(records)
    log.close()
    return disk.copy()


@pytest.mark.parametrize("page", range(1, 6))
def test_unreadable_tail_makes_the_node_a_non_voter(page: int) -> None:
    """The records before the unreadable page are recovered, although the same read covers them."""
    disk = filled()
    path = next(DIRECTORY / name for name in disk.listdir(DIRECTORY) if name.endswith(".log"))
    file = disk.file(path)
    assert len(file.data) > 5 * PAGE_BYTES
    file.unreadable.update(range(page * PAGE_BYTES, len(file.data)))
    before = page * PAGE_BYTES
    recovered = open_log(DIRECTORY, **WHOSE, files=disk)  # type: ignore[arg-type]
    assert not recovered.identity.may_vote
    assert "Input/output error" in recovered.identity.set_aside
    assert sum(recovered.sizes) <= before < sum(recovered.sizes) + 1200
    recovered.log.close()
    again = open_log(DIRECTORY, **WHOSE, files=disk.copy())  # type: ignore[arg-type]
    assert again.last_seq == recovered.last_seq
    assert not again.identity.may_vote
