"""Value types that describe corrupt or missing data in a data directory."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from kvnode.log.mark import RecordEnd

WARNING = "WARNING"
FAILURE = "FAILURE"


@dataclass(frozen=True, slots=True)
class Damage:
    """One problem found in a data directory.

    - `check`: the name of the `kvnode verify` check that reports it.
    - `severity`: WARNING if the node fixes it automatically at startup, such as a torn write. Otherwise FAILURE.
    - `offset`: the byte offset in `path`, or None if the problem has no particular position.
    - `first_seq`, `last_seq`: the affected entries, or None if unknown.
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
class Gap(Damage):
    """A gap in the log that peers can fill: missing, corrupt or diverged records that are followed by valid ones.

    `before` identifies the last valid record before the gap, and is RecordEnd() at the start of the log. The last
    record that fills the gap must have the checksum `next_prev_checksum` and a term of at most `next_term`. Both values
    come from the first valid record after the gap, or from a segment header if no record follows.

    A gap contains no entries if only a segment header is corrupt, or if there is garbage between two consecutive
    records. In that case `last_seq` is `first_seq` - 1.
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
    """Format a range of entries for a message."""
    if last_seq is None:
        return f"entries from seq {first_seq} on"
    if last_seq < first_seq:
        return f"no entries (before seq {first_seq})"
    return f"entry {first_seq}" if first_seq == last_seq else f"entries {first_seq} to {last_seq}"
