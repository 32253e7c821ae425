"""Records of an open log that were good once: whether the disk still has them, and where they belong if it has not.

Each must be where it was, with the checksum that it had: then it is the same, whatever it says. So nothing is decoded,
and who writes records anew has compared them with these checksums before.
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
"""(after_seq, last_seq, reason): records that cannot be read; the header of a segment where the seqs are the same."""
Patch = tuple[Segment, int, bytes]
"""A segment, an offset in its file, and the bytes that belong there."""
GONE = {errno.ENOENT, errno.EIO}
"""What opening a file that was there may say when it is damage. Anything else is a fault of this machine's state."""


@dataclass(frozen=True, slots=True)
class Piece:
    """Records side by side in one segment file: what `records` says of each is (last seq, end in the file, checksum).

    The first begins at `start`, and continues the record that `after_seq` and `after_checksum` describe. `is_first`: it
    begins the segment, so that the header is looked at too.
    """

    path: Path
    after_seq: int
    after_checksum: int
    start: int
    records: Sequence[tuple[int, int, int]]
    is_first: bool


def find_bad(files: Files, piece: Piece, identity: Identity) -> tuple[list[BadRange], int]:
    """What of the piece is bad, and the number of bytes read. Raises OSError for what is no damage."""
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
    """The bytes as read_past_errors gives them."""
    try:
        fd = files.open_read(path)
    except OSError as error:
        if error.errno not in GONE:
            raise
        return [(start, bytes(end - start), f"the file can not be opened ({error.strerror})")]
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
        return f"the segment's header can not be read: {bad.reason}"
    reason = why_header_is_wrong(header, identity.cluster_id, identity.node_id, piece.after_seq + 1)
    if reason is None and (end, header.version) != (piece.start, FORMAT_VERSION):
        reason = "the segment's header is another one"
    if reason is None and header.prev_checksum != piece.after_checksum:
        reason = "the segment's header does not continue the segment before"
    return reason


def _why_bad(data: bytes, start: int, end: int, checksum: int) -> str | None:
    try:
        found, payload = unframe(data, start)
    except BadRecord as bad:
        return bad.reason
    if found != checksum or HEADER_BYTES + len(payload) != end - start:
        return "another record is in its place"
    return None


def place_records(segments: Sequence[Segment], after_seq: int, to_seq: int, data: bytes) -> list[Patch]:
    """Where the records (after_seq, to_seq] of a log belong: a patch for each segment concerned. Raises DoesNotFit."""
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
        raise DoesNotFit("within", f"the records had {placed} bytes, these are {len(data)}")
    return patches


def place_header(segments: Sequence[Segment], before: RecordEnd, identity: Identity) -> Patch:
    """The header of the segment that begins after `before`. Raises DoesNotFit."""
    if before.seq + 1 < segments[0].first_seq:  # retention was quicker
        raise DoesNotFit("within", f"the log begins later than after seq {before.seq}")
    segment = segment_to_follow(segments, before.seq)
    header = encode_header(header_after(before, identity))
    if (segment.first_seq, segment.start) != (before.seq + 1, len(header)):
        raise DoesNotFit("within", f"no segment begins after seq {before.seq} with such a header")
    return segment, 0, header
