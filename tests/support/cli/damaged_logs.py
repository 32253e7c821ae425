"""A small log on the real file system, and helpers that corrupt it, for the `verify` and `repair` tests.

The log belongs to node A of A, B, C. It has 40 records of 2 entries each, in 5 segments:

    ….001.log  1-18     ….019.log  19-36     ….037.log  37-54     ….055.log  55-72     ….073.log  73-80
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from kvnode.log.identity import cluster_id
from kvnode.log.mark import RecordEnd, encode_mark
from kvnode.log.record import Record, encode
from kvnode.log.recovery import open_log
from kvnode.log.segment import segment_name
from kvnode.log.wal import LogOptions, WriteAheadLog

MEMBERS = ("A", "B", "C")
CLUSTER = cluster_id(MEMBERS)
OPTIONS = LogOptions(segment_bytes=1024, reserve_bytes=0)


def records(count: int = 40, after: Record | None = None) -> list[Record]:
    """Return records of two entries each that follow `after`."""
    made: list[Record] = []
    for _ in range(count):
        last = made[-1] if made else after
        seq = last.last_seq + 1 if last else 1
        entries = [["SET", b"key %04d" % seq, b"v" * 40], ["DEL", b"key %04d" % (seq + 1)]]
        made.append(encode(last.checksum if last else 0, seq, 1, 1000 + seq, seq - 1, entries))
    return made


def open_one(directory: Path, members: Sequence[str] = MEMBERS, node: str = "A") -> WriteAheadLog:
    return open_log(directory, cluster_id=cluster_id(members), node_id=node, members=members, options=OPTIONS).log


def make(directory: Path, members: Sequence[str] = MEMBERS, node: str = "A") -> Path:
    """Write the log described above, for a node that is a voter."""
    log = open_one(directory, members, node)
    log.save_identity(replace(log.identity, may_vote=True))
    log.save_hard_state(2, "B")
    for record in records():
        log.append([record])
    log.close()
    return directory


def segment(directory: Path, first_seq: int) -> Path:
    return directory / segment_name(first_seq)


def flip(path: Path, offset: int) -> None:
    data = bytearray(path.read_bytes())
    data[offset] ^= 0xFF
    path.write_bytes(data)


def truncate_by(path: Path, count: int) -> None:
    path.write_bytes(path.read_bytes()[:-count])


def add(path: Path, data: bytes) -> None:
    path.write_bytes(path.read_bytes() + data)


def lower_mark(directory: Path, seq: int) -> None:
    """Write an older mark, as a power failure may leave behind."""
    record = next(record for record in records() if record.last_seq == seq)
    (directory / "mark").write_bytes(encode_mark(RecordEnd(seq, record.term, record.checksum)))


def corrupt_a_record(data: Path) -> None:
    flip(segment(data, 19), 300)


def corrupt_two_ranges(data: Path) -> None:
    flip(segment(data, 19), 300)
    segment(data, 55).unlink()


def lose_the_first_segment(data: Path) -> None:
    segment(data, 1).unlink()


def corrupt_a_header(data: Path) -> None:
    flip(segment(data, 37), 20)
