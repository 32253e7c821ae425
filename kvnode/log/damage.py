"""What is wrong with a data directory, as values."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from kvnode.log.mark import RecordEnd

WARNING = "WARNING"
FAILURE = "FAILURE"


@dataclass(frozen=True, slots=True)
class Damage:
    """One thing that is not as it should be, under the name of the check of `verify` that found it.

    `severity`: WARNING for what a crash may leave behind and a start mends alone, FAILURE for the rest. `offset` is in
    bytes, None when it is not about a place in the file; `first_seq` to `last_seq` are the entries concerned, None
    where they are not known.
    """

    check: str
    severity: str
    path: Path
    offset: int | None
    first_seq: int | None
    last_seq: int | None
    reason: str

    def __str__(self) -> str:
        place = f"{self.path}" if self.offset is None else f"{self.path} at offset {self.offset}"
        if self.first_seq is not None:
            place += f": {entries(self.first_seq, self.last_seq)}"
        return f"{place}: {self.reason}."


@dataclass(frozen=True, slots=True)
class Hole(Damage):
    """Records are missing, bad or of another history, with good records after them: other members can fill it.

    `before` is the end of the last good record before it, RecordEnd() at the log's beginning. The first good record
    after it continues a record with `next_prev_checksum`, whose term is not above `next_term`; or there is no record,
    but the header of a segment says so. It may hold no entry at all, and `last_seq` is then first_seq - 1: where a
    segment's header alone is bad, or bad bytes stand between good records.
    """

    first_seq: int
    last_seq: int
    before: RecordEnd
    next_prev_checksum: int
    next_term: int

    @property
    def next_seq(self) -> int:
        return self.last_seq + 1


def entries(first_seq: int, last_seq: int | None) -> str:
    """The range in words."""
    if last_seq is None:
        return f"entries from seq {first_seq} on"
    if last_seq < first_seq:
        return f"no entry, before seq {first_seq}"
    return f"entry {first_seq}" if first_seq == last_seq else f"entries {first_seq} to {last_seq}"
