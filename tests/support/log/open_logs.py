"""Helpers that open logs on an in-memory disk."""

from __future__ import annotations

from kvnode.log.record import Record, split
from kvnode.log.wal import WriteAheadLog
from tests.support.log.memory_disk import MemoryDisk
from tests.support.log.memory_logs import chain, open_memory, raws


def empty_log(
    term: int = 1, segment_bytes: int = 400, preallocate_bytes: int = 1 << 20
) -> tuple[MemoryDisk, WriteAheadLog]:
    disk = MemoryDisk()
    log = open_memory(disk, segment_bytes=segment_bytes, preallocate_bytes=preallocate_bytes).log
    log.save_hard_state(term, None)
    disk.calls.clear()
    return disk, log


def filled_log(count: int = 12) -> tuple[MemoryDisk, WriteAheadLog, list[Record]]:
    """Return a log with several small segments, to which `count` records were appended one at a time."""
    disk, log = empty_log()
    records = chain(count)
    for record in records:
        log.append([record])
    disk.calls.clear()
    return disk, log, records


def read_all(log: WriteAheadLog, after_seq: int = 0, bytes_max: int = 1 << 20) -> list[bytes]:
    found: list[bytes] = []
    while True:
        data, last_seq = log.read(after_seq, bytes_max)
        if not data:
            return found
        pieces = split(data)
        assert pieces[-1].last_seq == last_seq
        found += raws(pieces)
        after_seq = last_seq
