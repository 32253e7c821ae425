"""Finds the point at which two logs diverge, without reading them in full. The nodes may be running.

Checksums are chained, so two logs with the same checksum at the end of a record are identical up to that record,
barring a 32-bit collision. Each segment header stores the checksum of the preceding record. A binary search finds the
last segment boundary at which the logs agree, and from there they are compared record by record.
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

CUT = "one of the logs was truncated during the comparison. Try again."
Report = Callable[[int], None]
End = tuple[int, int]
"""(seq, checksum) of the last record before a position in the log."""


@dataclass(frozen=True, slots=True)
class Comparison:
    """The result of comparing two logs.

    `equal_seq` and `equal_checksum` identify the last record that the logs share. Both are 0 if the logs differ from
    the first entry on. Both are None if the logs diverge in a range that only one of them still retains.

    `parted` holds the next record of each log, or None for a log that ends there. If both are None, the logs are equal.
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
    """Compare two logs. `report` is called with the number of bytes of each read.

    Raises LogError if a log is too corrupt to compare or is truncated concurrently, or if the logs do not overlap.
    """
    first_seq = max(one.segments[0].first_seq, other.segments[0].first_seq)
    if first_seq > 1 and min(map(find_last_seq, (one, other))) < first_seq - 1:
        raise LogError(f"{one.path} and {other.path} have no entries in common.")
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
    """Return the checksum of the record that ends at `seq`, or None. Uses the next segment's header if possible."""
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
    """Yield (end of the previous record, record) for each record after `after_seq`, and finally (end of the log, None).

    A torn or in-flight write at the end of the log is ignored. Raises LogError if an entry is corrupt or missing.
    """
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
            raise LogError(f"cannot compare the logs: corrupt or missing data in {item}.{so_far}")
    yield (reader.end.seq, reader.end.checksum), None
