"""The `mark` file, which holds the durable marker: the last record that is known to be durable on this node.

    ["kvnode mark", 1, seq, term, checksum]    0, 0, 0 if the log is empty

The file has 128 bytes, so it fits in one disk sector and is overwritten in place. Recovery uses it to classify an
invalid record: above the marker it may be a torn write, and at or below the marker it is corruption.

The marker is written after the records it covers have been fsynced, so it is never ahead of the durable log. The file
itself is fsynced when the log becomes idle, once a second under load, when a segment is sealed, and when the marker is
lowered before a truncation.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from kvnode.log.metadata import decode_metadata, encode_metadata
from kvnode.log.record import BadRecord

KIND: Final = "kvnode mark"
NAME: Final = "mark"
MARK_BYTES: Final = 128


@dataclass(init=False, slots=True)
class RecordEnd:
    """A position in the log: the last seq, term and checksum of a record. Treat instances as immutable."""

    seq: int
    term: int
    checksum: int

    def __init__(self, seq: int = 0, term: int = 0, checksum: int = 0) -> None:
        self.seq = seq
        self.term = term
        self.checksum = checksum


BEGINNING: Final = RecordEnd()
"""The base of a log that starts at seq 1. A log's *base* is the position just before its first record."""


def encode_mark(mark: RecordEnd) -> bytes:
    """Return the contents of the `mark` file, which always has the same size."""
    return encode_metadata(KIND, [mark.seq, mark.term, mark.checksum]).ljust(MARK_BYTES, b"\0")


def decode_mark(data: bytes) -> RecordEnd:
    """Decode the contents of the `mark` file. Raises BadRecord."""
    seq, term, checksum = decode_metadata(data, KIND, (int, int, int))[:3]
    if min(seq, term, checksum) < 0:
        raise BadRecord("a durable marker field is out of range")
    return RecordEnd(seq, term, checksum)
