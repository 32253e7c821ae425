"""A table of corrupt data directories and the expected result of starting a node on each.

Every case starts from the log in repairable_log.py, which has 12 records in 3 segments, on a node that is a voter.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final

from kvnode.log.hard_state import HardState, encode_hard_state
from kvnode.log.identity import cluster_id, encode_identity
from kvnode.log.mark import RecordEnd, encode_mark
from kvnode.log.record import SegmentHeader, encode_header
from kvnode.log.repair.survey import Outcome
from kvnode.log.segment import segment_name
from tests.support.log.memory_disk import MemoryDisk
from tests.support.log.memory_logs import DIRECTORY, MEMBERS
from tests.support.log.repairable_log import LOG, RECORDS, SEGMENTS, copy_of_log, end_of, identity_of

Corruption = Callable[[MemoryDisk], None]
FIRST, SECOND, LAST = SEGMENTS


@dataclass(frozen=True, slots=True)
class Case:
    """One way to corrupt the data directory, and the expected `outcome` of the next start.

    `good` is the number of records that remain after recovery and repair. If the log has gaps, `then` is the outcome of
    the start that follows their repair.
    """

    outcome: Outcome
    corruptions: tuple[Corruption, ...]
    good: int = len(RECORDS)
    then: Outcome = Outcome.STARTS

    def make(self) -> MemoryDisk:
        return voter_disk(*self.corruptions)


def voter_disk(*corruptions: Corruption) -> MemoryDisk:
    """Return a voter's disk with `corruptions` applied."""
    disk = copy_of_log()
    disk.put(DIRECTORY / "identity", encode_identity(replace(identity_of(disk), may_vote=True)))
    disk.put(DIRECTORY / "ballot", encode_hard_state(HardState(3, "B")))
    for corrupt in corruptions:
        corrupt(disk)
    return disk


def flip(number: int, byte: int = 20) -> Corruption:
    """Flip one bit of the record with index `number`."""

    def corrupt(disk: MemoryDisk) -> None:
        raw = RECORDS[number].raw
        for path in SEGMENTS:
            data = bytes(disk.file(path).data)
            if raw in data:
                disk.put(path, data.replace(raw, raw[:byte] + bytes([raw[byte] ^ 1]) + raw[byte + 1 :]))

    return corrupt


def flip_header(position: int) -> Corruption:
    def corrupt(disk: MemoryDisk) -> None:
        data = bytes(disk.file(SEGMENTS[position]).data)
        disk.put(SEGMENTS[position], data[:15] + bytes([data[15] ^ 1]) + data[16:])

    return corrupt


def zero(position: int, start: int, end: int) -> Corruption:
    """Overwrite a range of a segment with zeros. Negative offsets count from its end, and `end=0` is the end."""

    def corrupt(disk: MemoryDisk) -> None:
        data = bytearray(disk.file(SEGMENTS[position]).data)
        data[start : end or len(data)] = bytes(len(data[start : end or len(data)]))
        disk.put(SEGMENTS[position], bytes(data))

    return corrupt


def remove(*names: str) -> Corruption:
    def corrupt(disk: MemoryDisk) -> None:
        for name in names:
            disk.remove(DIRECTORY / name)

    return corrupt


def put(name: str, data: bytes) -> Corruption:
    return lambda disk: disk.put(DIRECTORY / name, data)


def swap(disk: MemoryDisk) -> None:
    first, second = (bytes(disk.file(path).data) for path in (FIRST, SECOND))
    disk.put(FIRST, second)
    disk.put(SECOND, first)


def append_garbage(disk: MemoryDisk) -> None:
    disk.put(FIRST, bytes(disk.file(FIRST).data) + b"junk")


def set_owner(cluster: str, node: str) -> Corruption:
    """Rewrite all segment headers so that they name the given cluster and node."""

    def corrupt(disk: MemoryDisk) -> None:
        for position, path in enumerate(SEGMENTS):
            before = end_of(RECORDS[: (0, 6, 11)[position]])
            header = SegmentHeader(cluster, node, before.seq + 1, before.checksum, before.term)
            data = bytes(disk.file(path).data)
            disk.put(path, encode_header(header) + data[data.index(RECORDS[(0, 6, 11)[position]].raw) :])

    return corrupt


def case_factory(outcome: Outcome) -> Callable[..., Case]:
    return lambda *corruptions, **more: Case(outcome, corruptions, **more)


starts, truncates, repairs, rejoins, refuses = map(case_factory, Outcome)
STALE_MARKER: Final = put("mark", encode_mark(end_of(RECORDS[:11])))
"""Leaves the durable marker one record behind the log, as a power failure can."""

CASES: Final[dict[str, Case]] = {
    "no corruption": starts(),
    "one copy of the hard state is corrupt": starts(put("ballot", b"x" + encode_hard_state(HardState(3, "B"))[1:])),
    "a stale marker": starts(STALE_MARKER),
    "a torn last record": truncates(STALE_MARKER, flip(11), good=11),
    "an incomplete last record": truncates(STALE_MARKER, put(LAST.name, bytes(LOG.file(LAST).data)[:-5]), good=11),
    "garbage after the last record": truncates(put(LAST.name, bytes(LOG.file(LAST).data) + b"junk")),
    "a corrupt record": repairs(flip(2)),
    "a corrupt first record": repairs(flip(0)),
    "a corrupt record at the end of a segment": repairs(flip(5)),
    "several corrupt records": repairs(flip(1), flip(3), flip(8)),
    "a corrupt header": repairs(flip_header(1)),
    "a corrupt first header": repairs(flip_header(0)),
    "a corrupt last header": repairs(flip_header(2)),
    "a corrupt header and the record after it": repairs(flip_header(1), flip(6)),
    "zeros across a segment boundary": repairs(zero(0, -80, 0), zero(1, 0, 90)),
    "the first segment is missing": repairs(remove(FIRST.name)),
    "a segment in the middle is missing": repairs(remove(SECOND.name)),
    "two segments are missing": repairs(remove(FIRST.name, SECOND.name)),
    "a segment is empty": repairs(put(SECOND.name, b"")),
    "two segments are garbage": repairs(put(FIRST.name, b"g" * 300), put(SECOND.name, b"g" * 300)),
    "two segments are swapped": repairs(swap),
    "garbage after the first segment": repairs(append_garbage),
    "a stray segment and a corrupt record": repairs(put(segment_name(5), b"stray"), flip(1)),
    "a gap and a corrupt tail": repairs(flip(2), flip(11), good=11, then=Outcome.REJOINS),
    "a gap followed only by a header": repairs(flip(10), flip(11), good=11, then=Outcome.REJOINS),
    "a gap and no hard state": repairs(flip(2), remove("ballot"), then=Outcome.REJOINS),
    "a corrupt last record": rejoins(flip(11), good=11),
    "a corrupt tail across two segments": rejoins(flip(10), flip_header(2), flip(11), good=10),
    "a truncated last segment": rejoins(put(LAST.name, bytes(LOG.file(LAST).data)[:-1]), good=11),
    "the last segment is missing": rejoins(remove(LAST.name), good=11),
    "the last two segments are missing": rejoins(remove(SECOND.name, LAST.name), good=6),
    "the last two segments are garbage": rejoins(put(SECOND.name, b"\x92" * 99), put(LAST.name, b""), good=6),
    "no segments": rejoins(remove(*(path.name for path in SEGMENTS)), good=0),
    "all segments are garbage": rejoins(*(put(path.name, b"*3\r\n$3\r\nSET") for path in SEGMENTS), good=0),
    "no hard state": rejoins(remove("ballot")),
    "a corrupt hard state": rejoins(put("ballot", bytes(9000))),
    "a stale hard state": rejoins(put("ballot", encode_hard_state(HardState(0, None)))),
    "no marker": rejoins(remove("mark")),
    "a corrupt marker": rejoins(put("mark", b"junk")),
    "a marker from another log": rejoins(put("mark", encode_mark(RecordEnd(4, 1, 7)))),
    "a marker inside a record": rejoins(put("mark", encode_mark(RecordEnd(5, 1, RECORDS[2].checksum)))),
    "no node metadata": rejoins(remove("identity")),
    "corrupt node metadata": rejoins(put("identity", b"junk")),
    "a torn tail and no marker": rejoins(remove("mark"), put(LAST.name, bytes(LOG.file(LAST).data) + b"junk")),
    "a torn tail and no hard state": rejoins(
        put("mark", encode_mark(end_of(RECORDS[:11]))), flip(11), remove("ballot"), good=11
    ),
    "only segments are left": rejoins(remove("identity", "ballot", "mark"), flip(11), good=11),
    "only node metadata is left": rejoins(remove("ballot", "mark", *(path.name for path in SEGMENTS)), good=0),
    "the log of another node": refuses(set_owner(cluster_id(MEMBERS), "B")),
    "the log of another cluster": refuses(set_owner("other", "A")),
    "no node metadata and no segments": refuses(remove("identity", *(path.name for path in SEGMENTS))),
    "the metadata of another node": refuses(put("identity", encode_identity(replace(identity_of(LOG), node_id="B")))),
}
