"""Log segment files, their size limits, and the in-memory index of their records.

A segment is named after its first seq, as in 00000000000000000001.log. It holds a header and consecutive records:

    +--------+----------+----------+-   -+----------+
    | header | record   | record   | … | record   |      record.py defines the formats
    +--------+----------+----------+-   -+----------+
             first_seq …                   last_seq

The next segment starts at last_seq + 1. A segment that has only a header is valid: nothing has been appended to it yet.
"""

from __future__ import annotations

import re
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kvnode.invariant import invariant
from kvnode.log.errors import ForeignLogError
from kvnode.log.files import PAGE_BYTES, Files
from kvnode.log.identity import Identity
from kvnode.log.mark import RecordEnd
from kvnode.log.record import FORMAT_VERSION, HEADER_BYTES, PAYLOAD_BYTES_MAX, BadRecord, SegmentHeader, decode_header

HEADER_BYTES_MAX: Final = 64 * 1024
ZEROS_CHUNK_BYTES: Final = 256 * 1024
_NAME: Final = re.compile(r"(\d{20})\.log\Z")


@dataclass(frozen=True, slots=True)
class LogOptions:
    """Size limits and thresholds of the log.

    - `segment_bytes`: a segment is sealed when an append would grow it beyond this size.
    - `record_bytes_max`: the largest record that may be written.
    - `reserve_bytes`: the size of the `reserve` file, or 0 for none.
    - `fsync_warn_ms`: an fsync that takes longer than this is reported as slow.
    - `preallocate_bytes`: how much space is preallocated at a time, or 0 for none.
    """

    segment_bytes: int = 64 * 1024 * 1024
    record_bytes_max: int = HEADER_BYTES + PAYLOAD_BYTES_MAX
    reserve_bytes: int = 1024 * 1024
    fsync_warn_ms: int = 1_000
    preallocate_bytes: int = 1024 * 1024


def segment_name(first_seq: int) -> str:
    """Return the file name of the segment that starts at `first_seq`."""
    return f"{first_seq:020d}.log"


def first_seq_of(name: str) -> int | None:
    """Return the seq in a segment's file name, or None if `name` is not a segment name."""
    match = _NAME.match(name)
    return int(match[1]) if match else None


class Segment:
    """The index of the records in one segment file.

    `last_seqs[i]` is the last seq of record i, and `ends[i]` is the offset at which it ends. `start` is the offset at
    which the header ends and record 0 starts.
    """

    __slots__ = ("ends", "first_seq", "last_seqs", "path", "start")

    def __init__(self, path: Path, first_seq: int, start: int) -> None:
        self.path = path
        self.first_seq = first_seq
        self.start = start
        self.last_seqs = array("Q")
        self.ends = array("Q")

    def __repr__(self) -> str:
        return f"segment {self.path.name} last={self.last_seq} {self.end}B"

    @property
    def last_seq(self) -> int:
        """The seq of the last entry, or `first_seq` - 1 if the segment is empty."""
        return self.last_seqs[-1] if self.last_seqs else self.first_seq - 1

    @property
    def end(self) -> int:
        """The offset at which the next record will be written."""
        return self.ends[-1] if self.ends else self.start

    def has_end(self, seq: int) -> bool:
        """Whether `seq` is a record boundary: the last seq of a record, or the seq just before the segment."""
        if seq == self.first_seq - 1:
            return True
        position = bisect_left(self.last_seqs, seq)
        return position < len(self.last_seqs) and self.last_seqs[position] == seq

    def offset_after(self, seq: int) -> int:
        """Return the offset just after the record that ends at `seq`. Requires `has_end(seq)`."""
        invariant(self.has_end(seq), f"seq {seq} is not the end of a record in {self.path.name}")
        return self.start if seq == self.first_seq - 1 else self.ends[bisect_left(self.last_seqs, seq)]

    def piece_after(self, seq: int, bytes_max: int) -> tuple[int, int, int]:
        """Return (offset, size, last seq) of the records after `seq` that fit in `bytes_max`, and at least one."""
        start = self.offset_after(seq)
        position = max(bisect_right(self.ends, start + bytes_max) - 1, bisect_right(self.ends, start))
        return start, self.ends[position] - start, self.last_seqs[position]

    def truncate_index_after(self, seq: int) -> tuple[array[int], array[int]]:
        """Remove the records after `seq` from the index and return their rows. The file is not changed."""
        kept = bisect_right(self.last_seqs, seq)
        forgotten = self.last_seqs[kept:], self.ends[kept:]
        del self.last_seqs[kept:], self.ends[kept:]
        return forgotten


def segment_to_follow(segments: Sequence[Segment], seq: int) -> Segment:
    """Return the segment that holds, or will hold, the record after `seq`. It may be an empty last segment."""
    position = _position(segments, seq)
    invariant(position >= 0, f"seq {seq} is before the start of the log")
    return segments[position]


def _position(segments: Sequence[Segment], seq: int) -> int:
    return bisect_right(segments, seq, key=lambda segment: segment.first_seq - 1) - 1


def segment_after(segments: Sequence[Segment], seq: int) -> Segment | None:
    """Return the segment with the record after `seq`, or None if `seq` is not a record boundary or is the last seq."""
    position = _position(segments, seq)
    if position < 0:
        return None
    segment = segments[position]
    return segment if seq < segment.last_seq and segment.has_end(seq) else None


def read_header(files: Files, fd: int) -> tuple[SegmentHeader, int]:
    """Return the header of an open segment file and the offset at which it ends. Raises BadRecord or OSError."""
    size = min(files.size(fd), HEADER_BYTES_MAX)
    try:
        return decode_header(files.pread(fd, size, 0))
    except OSError:
        # The unreadable page may be after the header, so retry with only the first page.
        return decode_header(files.pread(fd, min(size, PAGE_BYTES), 0))


def written_size(files: Files, fd: int) -> int:
    """Return the size of an open segment file without its trailing zeros.

    The zeros are preallocated space (wal.py) or the remains of a torn write, since no record ends with a zero byte.
    Unreadable bytes count as written.
    """
    end = files.size(fd)
    while end:
        start = max(0, end - ZEROS_CHUNK_BYTES)
        try:
            written = files.pread(fd, end - start, start).rstrip(b"\0")
        except OSError:
            return end
        end = start + len(written)
        if written:
            break
    if end < HEADER_BYTES_MAX:
        with suppress(BadRecord, OSError):
            end = max(end, read_header(files, fd)[1])  # Unlike a record, the header may end with zeros.
    return end


def header_after(end: RecordEnd, identity: Identity) -> SegmentHeader:
    """Return the header for a segment that starts right after `end`."""
    return SegmentHeader(identity.cluster_id, identity.node_id, end.seq + 1, end.checksum, end.term)


def why_header_is_wrong(header: SegmentHeader, cluster_id: str, node_id: str, first_seq: int) -> str | None:
    """Return None if this is the header of this node's segment at `first_seq`. Otherwise return the reason."""
    if header.cluster_id != cluster_id:
        return f"the segment belongs to another cluster (id {header.cluster_id})"
    if header.node_id != node_id:
        return f"the segment belongs to node {header.node_id}"
    if header.first_seq != first_seq:
        return f"the segment header has first seq {header.first_seq}, but the file name has {first_seq}"
    return None


def refuse_newer(path: Path, header: SegmentHeader) -> None:
    """Raise ForeignLogError if this release does not support the segment's format version."""
    if header.version != FORMAT_VERSION:
        raise ForeignLogError(
            f"{path} has format version {header.version}, but this release supports only version {FORMAT_VERSION}. "
            "Nothing was changed. Use the release of kvnode that wrote it, or a newer one."
        )
