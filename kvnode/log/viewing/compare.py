"""Where two logs part, without reading all of them. Read-only, without the lock, live or stopped.

Checksums are chained: where two logs have the same one at the end of a record, they are, as far as 32 bits can tell,
the same up to there. The header of a segment says the checksum before it. So the last segment that begins where
both are equal is searched for, and from there on both are read, record by record, until they part.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from kvnode.log.errors import LogError
from kvnode.log.files import REAL
from kvnode.log.record import BadRecord
from kvnode.log.segment import read_header
from kvnode.log.viewing.listing import Listing
from kvnode.log.viewing.reader import Found, Reader, Replaced, find_last_seq

CUT = "one of the logs was cut while they were compared: try it again."
Report = Callable[[int], None]
End = tuple[int, int]
"""(seq, checksum) of the last record before a place."""


@dataclass(frozen=True, slots=True)
class Comparison:
    """`equal_seq`, `equal_checksum`: of the last record that both logs have; 0, 0 where they differ from the first
    entry on, None, None where they differ already in what only one of them still holds.

    `parted`: the record that follows it in each, None where the log ends there. Both None: the logs are equal.
    """

    logs: tuple[Listing, Listing]
    equal_seq: int | None
    equal_checksum: int | None
    parted: tuple[Found | None, Found | None]

    @property
    def result(self) -> str:
        one, other = self.parted
        if one is None:
            return "equal" if other is None else "a is a prefix"
        return "b is a prefix" if other is None else "parted"


def compare(one: Listing, other: Listing, report: Report | None = None) -> Comparison:
    """`report` is told of each number of bytes read.

    Raises LogError where one of the logs is too damaged or is cut meanwhile, or where they have no entry in common.
    """
    first_seq = max(one.segments[0].first_seq, other.segments[0].first_seq)
    if first_seq > 1 and min(map(find_last_seq, (one, other))) < first_seq - 1:
        raise LogError(f"{one.path} and {other.path} have no entry in common.")
    starts = [segment.first_seq - 1 for segment in one.segments if segment.first_seq > first_seq]

    def part_before(seq: int) -> bool:
        checksum = _checksum_at(one, seq, report)
        return checksum is None or checksum != _checksum_at(other, seq, report)

    count = bisect_left(starts, True, key=part_before)
    after_seq = starts[count - 1] if count else first_seq - 1
    for left, right in zip(_records(one, after_seq, report), _records(other, after_seq, report), strict=False):
        parted = left[1], right[1]
        is_equal = left[0] == right[0]
        if None in parted and not is_equal:
            if one.backup or other.backup:
                raise LogError(f"{one.path} and {other.path} differ at seq {after_seq}, where one of them ends.")
            raise LogError(CUT)
        if parted[0] is None or parted[1] is None or parted[0].record.raw != parted[1].record.raw:
            break
    equal = left[0] if is_equal else (None, None)
    return Comparison((one, other), equal[0], equal[1], parted)


def _checksum_at(log: Listing, seq: int, report: Report | None) -> int | None:
    """Of the record that ends at `seq`, by the header that follows it or by itself; None where none ends there."""
    segment = log.segments[log.position_of(seq + 1)]
    if segment.first_seq != seq + 1:
        records = [item.record for item in Reader(log, seq, seq).read(report) if isinstance(item, Found)]
        return next((record.checksum for record in records if record.last_seq == seq), None)
    fd = REAL.open_read(segment.path)
    try:
        return read_header(REAL, fd)[0].prev_checksum
    except BadRecord:
        return None
    finally:
        REAL.close(fd)


def _records(log: Listing, after_seq: int, report: Report | None) -> Iterator[tuple[End, Found | None]]:
    """Each record with the end of the one before it; None at the log's end: what may be torn there, or is just being
    written, is not looked at. Raises LogError where damage costs an entry."""
    reader = Reader(log, after_seq + 1)
    for item in reader.read(report):
        if isinstance(item, Replaced):
            raise LogError(CUT)
        if isinstance(item, Found):
            yield (item.record.first_seq - 1, item.record.prev_checksum), item
        elif item.is_torn:
            break
        elif item.first_seq is not None:
            so_far = f" They are equal up to seq {reader.end.seq}." if reader.end.seq > after_seq else ""
            raise LogError(f"can not compare the logs, there is damage in {item}.{so_far}")
    yield (reader.end.seq, reader.end.checksum), None
