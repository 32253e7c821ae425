"""Helpers that build valid records and write-ahead logs on an in-memory disk."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from kvnode.log.identity import cluster_id
from kvnode.log.mark import RecordEnd
from kvnode.log.record import Record, encode
from kvnode.log.recovery import Recovered, open_log
from kvnode.log.repair.origin import BeginState
from kvnode.log.wal import LogOptions
from tests.support.log.memory_disk import MemoryDisk

DIRECTORY = Path("/data")
MEMBERS = ("A", "B", "C")


def chain(
    count: int, *, entries: int = 2, term: int = 1, after: Record | None = None, value: bytes = b"v"
) -> list[Record]:
    """Return `count` records of `entries` entries each, which continue the checksum chain of `after`."""
    records: list[Record] = []
    for _ in range(count):
        last = records[-1] if records else after
        seq = last.last_seq + 1 if last else 1
        batch = [["SET", b"key %d" % (seq + i), value] for i in range(entries)]
        records.append(encode(last.checksum if last else 0, seq, term, 1000 + seq, seq - 1, batch))
    return records


def open_memory(
    disk: MemoryDisk,
    *,
    segment_bytes: int = 400,
    preallocate_bytes: int = 1 << 20,
    seen: list[Record] | None = None,
    begin_state: BeginState | None = None,
) -> Recovered:
    """Open node A's log on an in-memory disk, and append the replayed records to `seen`."""
    return open_log(
        DIRECTORY,
        cluster_id=cluster_id(MEMBERS),
        node_id="A",
        members=MEMBERS,
        options=LogOptions(segment_bytes=segment_bytes, preallocate_bytes=preallocate_bytes),
        files=disk,
        on_record=None if seen is None else seen.append,
        begin_state=begin_state,
    )


def make_log(records: Sequence[Record], *, synced: int | None = None, segment_bytes: int = 400) -> MemoryDisk:
    """Return a disk with a closed log that holds `records`, appended one at a time.

    The durable marker covers the first `synced` records, or all of them by default.
    """
    disk = MemoryDisk()
    log = open_memory(disk, segment_bytes=segment_bytes).log
    log.save_hard_state(records[-1].term, None)
    marks = [bytes(disk.file(DIRECTORY / "mark").data)]
    for record in records:
        log.append([record])
        marks.append(bytes(disk.file(DIRECTORY / "mark").data))
    log.close()
    stopped = disk.copy()
    stopped.put(DIRECTORY / "mark", marks[len(records) if synced is None else synced])
    return stopped


def segment_paths(disk: MemoryDisk) -> list[Path]:
    return [DIRECTORY / name for name in disk.listdir(DIRECTORY) if name.endswith(".log")]


def end_of(record: Record) -> RecordEnd:
    return RecordEnd(record.last_seq, record.term, record.checksum)


def raws(records: Sequence[Record]) -> list[bytes]:
    return [record.raw for record in records]
