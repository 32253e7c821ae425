"""What may have happened to a data directory, and what a start does about it: one table for all tests of damage.

The log is that of damage_maker.py: twelve records in three segments, of a node that may vote.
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
from tests.crash.damage_maker import LOG, RECORDS, SEGMENTS, damaged_log, end_of, identity_of
from tests.crash.log_maker import DIRECTORY, MEMBERS
from tests.crash.memory_disk import MemoryDisk

Damage = Callable[[MemoryDisk], None]
FIRST, SECOND, LAST = SEGMENTS


@dataclass(frozen=True, slots=True)
class Case:
    """`good`: how many of the records there are in the end. `then`: what a start does when the holes are closed."""

    outcome: Outcome
    damages: tuple[Damage, ...]
    good: int = len(RECORDS)
    then: Outcome = Outcome.STARTS

    def make(self) -> MemoryDisk:
        return voting_log(*self.damages)


def voting_log(*damages: Damage) -> MemoryDisk:
    """The damaged log of a node that may vote."""
    disk = damaged_log()
    disk.put(DIRECTORY / "identity", encode_identity(replace(identity_of(disk), may_vote=True)))
    disk.put(DIRECTORY / "ballot", encode_hard_state(HardState(3, "B")))
    for damage in damages:
        damage(disk)
    return disk


def flip(number: int, byte: int = 20) -> Damage:
    """A byte of a record."""

    def damage(disk: MemoryDisk) -> None:
        raw = RECORDS[number].raw
        for path in SEGMENTS:
            data = bytes(disk.file(path).data)
            if raw in data:
                disk.put(path, data.replace(raw, raw[:byte] + bytes([raw[byte] ^ 1]) + raw[byte + 1 :]))

    return damage


def flip_header(position: int) -> Damage:
    def damage(disk: MemoryDisk) -> None:
        data = bytes(disk.file(SEGMENTS[position]).data)
        disk.put(SEGMENTS[position], data[:15] + bytes([data[15] ^ 1]) + data[16:])

    return damage


def zero(position: int, start: int, end: int) -> Damage:
    """A region of a segment; negative offsets count from its end."""

    def damage(disk: MemoryDisk) -> None:
        data = bytearray(disk.file(SEGMENTS[position]).data)
        data[start : end or len(data)] = bytes(len(data[start : end or len(data)]))
        disk.put(SEGMENTS[position], bytes(data))

    return damage


def remove(*names: str) -> Damage:
    def damage(disk: MemoryDisk) -> None:
        for name in names:
            disk.remove(DIRECTORY / name)

    return damage


def put(name: str, data: bytes) -> Damage:
    return lambda disk: disk.put(DIRECTORY / name, data)


def swap(disk: MemoryDisk) -> None:
    first, second = (bytes(disk.file(path).data) for path in (FIRST, SECOND))
    disk.put(FIRST, second)
    disk.put(SECOND, first)


def end_with_junk(disk: MemoryDisk) -> None:
    disk.put(FIRST, bytes(disk.file(FIRST).data) + b"junk")


def belong_to(cluster: str, node: str) -> Damage:
    """All segments are those of another node."""

    def damage(disk: MemoryDisk) -> None:
        for position, path in enumerate(SEGMENTS):
            before = end_of(RECORDS[: (0, 6, 11)[position]])
            header = SegmentHeader(cluster, node, before.seq + 1, before.checksum, before.term)
            data = bytes(disk.file(path).data)
            disk.put(path, encode_header(header) + data[data.index(RECORDS[(0, 6, 11)[position]].raw) :])

    return damage


def rows_of(outcome: Outcome) -> Callable[..., Case]:
    return lambda *damages, **more: Case(outcome, damages, **more)


starts, cuts, heals, rejoins, refuses = map(rows_of, Outcome)
TORN: Final = put("mark", encode_mark(end_of(RECORDS[:11])))
"""The mark that reached the disk is an older one, as after a power loss."""

DAMAGES: Final[dict[str, Case]] = {
    "nothing": starts(),
    "one copy of the ballot is bad": starts(put("ballot", b"x" + encode_hard_state(HardState(3, "B"))[1:])),
    "an older mark": starts(TORN),
    "a torn last record": cuts(TORN, flip(11), good=11),
    "a last record without its end": cuts(TORN, put(LAST.name, bytes(LOG.file(LAST).data)[:-5]), good=11),
    "garbage behind the last record": cuts(put(LAST.name, bytes(LOG.file(LAST).data) + b"junk")),
    "a record": heals(flip(2)),
    "the first record": heals(flip(0)),
    "the last record of a segment": heals(flip(5)),
    "several records": heals(flip(1), flip(3), flip(8)),
    "a header": heals(flip_header(1)),
    "the first header": heals(flip_header(0)),
    "the header of the last segment": heals(flip_header(2)),
    "a header and the record behind it": heals(flip_header(1), flip(6)),
    "across a boundary": heals(zero(0, -80, 0), zero(1, 0, 90)),
    "the first segment is missing": heals(remove(FIRST.name)),
    "a segment in the middle is missing": heals(remove(SECOND.name)),
    "two segments are missing": heals(remove(FIRST.name, SECOND.name)),
    "a segment is empty": heals(put(SECOND.name, b"")),
    "two segments are garbage": heals(put(FIRST.name, b"g" * 300), put(SECOND.name, b"g" * 300)),
    "two segments are exchanged": heals(swap),
    "junk behind a segment": heals(end_with_junk),
    "a file between": heals(put(segment_name(5), b"stray"), flip(1)),
    "a hole before a bad tail": heals(flip(2), flip(11), good=11, then=Outcome.REJOINS),
    "a hole before a header alone": heals(flip(10), flip(11), good=11, then=Outcome.REJOINS),
    "a hole and no ballot": heals(flip(2), remove("ballot"), then=Outcome.REJOINS),
    "a bad last record": rejoins(flip(11), good=11),
    "a bad end": rejoins(flip(10), flip_header(2), flip(11), good=10),
    "a short last segment": rejoins(put(LAST.name, bytes(LOG.file(LAST).data)[:-1]), good=11),
    "the last segment is missing": rejoins(remove(LAST.name), good=11),
    "the last two are missing": rejoins(remove(SECOND.name, LAST.name), good=6),
    "the last two are garbage": rejoins(put(SECOND.name, b"\x92" * 99), put(LAST.name, b""), good=6),
    "no segment": rejoins(remove(*(path.name for path in SEGMENTS)), good=0),
    "all segments are garbage": rejoins(*(put(path.name, b"*3\r\n$3\r\nSET") for path in SEGMENTS), good=0),
    "no ballot": rejoins(remove("ballot")),
    "a bad ballot": rejoins(put("ballot", bytes(9000))),
    "an old ballot": rejoins(put("ballot", encode_hard_state(HardState(0, None)))),
    "no mark": rejoins(remove("mark")),
    "a bad mark": rejoins(put("mark", b"junk")),
    "a mark of another log": rejoins(put("mark", encode_mark(RecordEnd(4, 1, 7)))),
    "a mark within a record": rejoins(put("mark", encode_mark(RecordEnd(5, 1, RECORDS[2].checksum)))),
    "no identity": rejoins(remove("identity")),
    "a bad identity": rejoins(put("identity", b"junk")),
    "a torn tail and no mark": rejoins(remove("mark"), put(LAST.name, bytes(LOG.file(LAST).data) + b"junk")),
    "a torn tail and no ballot": rejoins(
        put("mark", encode_mark(end_of(RECORDS[:11]))), flip(11), remove("ballot"), good=11
    ),
    "nothing but segments": rejoins(remove("identity", "ballot", "mark"), flip(11), good=11),
    "nothing but an identity": rejoins(remove("ballot", "mark", *(path.name for path in SEGMENTS)), good=0),
    "the log of another node": refuses(belong_to(cluster_id(MEMBERS), "B")),
    "the log of another cluster": refuses(belong_to("other", "A")),
    "nothing says whose it is": refuses(remove("identity", *(path.name for path in SEGMENTS))),
    "the identity of another node": refuses(put("identity", encode_identity(replace(identity_of(LOG), node_id="B")))),
}
