"""The disk side of scrubbing: verifies the records of an open log, and locates the bytes to rewrite in a repair.

A record is intact if it is still at its known offset with its known checksum, so its contents are never decoded. The
caller must check replacement records against the same checksums before it writes them.
"""

from __future__ import annotations

import errno
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from kvnode.log.errors import DoesNotFit
from kvnode.log.files import CHUNK_BYTES, Files
from kvnode.log.identity import Identity
from kvnode.log.mark import RecordEnd
from kvnode.log.record import FORMAT_VERSION, HEADER_BYTES, BadRecord, decode_header, encode_header, unframe
from kvnode.log.segment import Segment, header_after, segment_after, segment_to_follow, why_header_is_wrong
from kvnode.log.window import read_past_errors

BadRange = tuple[int, int, str]
"""A corrupt range of records: (after_seq, last_seq, reason). Equal seqs mean that a segment header is corrupt."""
Patch = tuple[Segment, int, bytes]
"""A segment, an offset in its file, and the bytes to write there."""
GONE = {errno.ENOENT, errno.EIO}
"""Errors from opening a segment that indicate data loss. Other errors say nothing about the file's contents."""


@dataclass(frozen=True, slots=True)
class Piece:
    """Consecutive records of one segment file, to be verified together.

    `records` has (last seq, end offset, checksum) for each record. The first record starts at offset `start` and
    follows the record that ends at `after_seq` with `after_checksum`. If `is_first` is set, the piece starts the
    segment and the segment header is verified too.
    """

    path: Path
    after_seq: int
    after_checksum: int
    start: int
    records: Sequence[tuple[int, int, int]]
    is_first: bool


def find_bad(files: Files, piece: Piece, identity: Identity) -> tuple[list[BadRange], int]:
    """Return (corrupt ranges, bytes read). Raises OSError for errors that do not indicate data loss."""
    begin = 0 if piece.is_first else piece.start
    read = _read(files, piece.path, begin, piece.records[-1][1])
    data = b"".join([part for _, part, _ in read])
    unread = [(at, at + len(part), reason) for at, part, reason in read if reason is not None]

    def why_unread(start: int, end: int) -> str | None:
        return next((reason for at, at_end, reason in unread if at < end and start < at_end), None)

    bad: list[BadRange] = []
    if piece.is_first:
        why = why_unread(0, piece.start) or _why_header_is_bad(data, piece, identity)
        if why is not None:
            bad.append((piece.after_seq, piece.after_seq, why))
    start, after_seq = piece.start, piece.after_seq
    for last_seq, end, checksum in piece.records:
        why = why_unread(start, end) or _why_bad(data, start - begin, end - begin, checksum)
        if why is not None:
            if bad and bad[-1][0] < bad[-1][1] == after_seq:
                after_seq, _, why = bad.pop()
            bad.append((after_seq, last_seq, why))
        start, after_seq = end, last_seq
    return bad, len(data)


def _read(files: Files, path: Path, start: int, end: int) -> list[tuple[int, bytes, str | None]]:
    """Read [start, end) from disk rather than the page cache, in the format of `read_past_errors`."""
    try:
        fd = files.open_read(path)
    except OSError as error:
        if error.errno not in GONE:
            raise
        return [(start, bytes(end - start), f"the file cannot be opened ({error.strerror})")]
    try:
        files.drop_cache(fd)
        found = []
        for at in range(start, end, CHUNK_BYTES):
            found += read_past_errors(files, fd, min(CHUNK_BYTES, end - at), at)
        return [(at, data, reason and f"the disk reports a read error ({reason})") for at, data, reason in found]
    finally:
        files.close(fd)


def _why_header_is_bad(data: bytes, piece: Piece, identity: Identity) -> str | None:
    try:
        header, end = decode_header(data[: piece.start])
    except BadRecord as bad:
        return f"the segment header is corrupt: {bad.reason}"
    reason = why_header_is_wrong(header, identity.cluster_id, identity.node_id, piece.after_seq + 1)
    if reason is None and (end, header.version) != (piece.start, FORMAT_VERSION):
        reason = "the segment header has an unexpected size or version"
    if reason is None and header.prev_checksum != piece.after_checksum:
        reason = "the segment header does not chain to the previous segment"
    return reason


def _why_bad(data: bytes, start: int, end: int, checksum: int) -> str | None:
    try:
        found, payload = unframe(data, start)
    except BadRecord as bad:
        return bad.reason
    if found != checksum or HEADER_BYTES + len(payload) != end - start:
        return "a different record was found at this offset"
    return None


def place_records(segments: Sequence[Segment], after_seq: int, to_seq: int, data: bytes) -> list[Patch]:
    """Split `data`, the records in (after_seq, to_seq], into one patch per segment. Raises DoesNotFit."""
    patches: list[Patch] = []
    placed = 0
    while after_seq < to_seq:
        segment = segment_after(segments, after_seq)
        last_seq = to_seq if segment is None else min(to_seq, segment.last_seq)
        if segment is None or not segment.has_end(last_seq):
            raise DoesNotFit("within", f"the log has no records {after_seq + 1}-{to_seq}")
        offset = segment.offset_after(after_seq)
        size = segment.offset_after(last_seq) - offset
        patches.append((segment, offset, data[placed : placed + size]))
        placed += size
        after_seq = last_seq
    if placed != len(data):
        raise DoesNotFit("within", f"expected {placed} bytes of records, got {len(data)}")
    return patches


def place_header(segments: Sequence[Segment], before: RecordEnd, identity: Identity) -> Patch:
    """Return a patch that rewrites the header of the segment that starts after `before`. Raises DoesNotFit."""
    if before.seq + 1 < segments[0].first_seq:  # Compaction has already deleted the segment.
        raise DoesNotFit("within", f"the segment after seq {before.seq} has been removed by compaction")
    segment = segment_to_follow(segments, before.seq)
    header = encode_header(header_after(before, identity))
    if (segment.first_seq, segment.start) != (before.seq + 1, len(header)):
        raise DoesNotFit("within", f"no segment with a matching header starts after seq {before.seq}")
    return segment, 0, header
