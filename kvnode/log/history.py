"""Background indexing of the retained log: the segments before the checkpoint that was loaded at startup.

Recovery does not need these segments, but lagging followers and operators do. They are therefore scanned while the node
is already serving: newest first, one chunk at a time, and without decoding their entries. If a segment is unreadable,
the retained log starts after it. No state is lost, because the checkpoint covers it.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from kvnode.log.checkpoint import checkpoint_path, read_checkpoint
from kvnode.log.directory import segment_paths
from kvnode.log.files import Files, read_piece
from kvnode.log.mark import BEGINNING, RecordEnd
from kvnode.log.record import HEADER_BYTES, BadRecord, decode_head, decode_header
from kvnode.log.repair.runs import Run
from kvnode.log.segment import HEADER_BYTES_MAX, refuse_newer, segment_name, why_header_is_wrong

PIECE_BYTES = 256 * 1024

Segment = tuple[Run, RecordEnd]
"""The records of one segment, and the end of the record that precedes them."""


def segments_before(files: Files, directory: Path, whose: tuple[str, str], base: RecordEnd) -> Iterator[Segment | None]:
    """Yield the segments that precede `base`, newest first. Yield None after each chunk so that the caller can pause.

    `whose` is (cluster id, node id). Raises BadRecord if a segment is corrupt or the next one does not continue it.
    """
    try:
        while paths := [found for found in segment_paths(files, directory) if found[0] <= base.seq]:
            run, before = _open(files, *paths[-1], whose)
            while _read_on(files, run):
                yield None
            if run.mark != base:
                raise BadRecord(f"{run.path.name} ends at seq {run.last_seq} and does not match the next segment")
            yield run, before
            base = before
    except FileNotFoundError:
        return  # Compaction has just deleted the segment.
    except OSError as error:
        raise BadRecord(f"{error.filename or directory} cannot be read ({error.strerror})") from error


def start_of_segment(files: Files, directory: Path, whose: tuple[str, str], first_seq: int) -> RecordEnd | None:
    """Return the end of the record before a segment, or None if the segment is missing or its header is corrupt."""
    try:
        return _open(files, first_seq, directory / segment_name(first_seq), whose)[1]
    except (BadRecord, OSError):
        return None


def start_of_corrupt_history(
    files: Files, directory: Path, whose: tuple[str, str], base: RecordEnd
) -> RecordEnd | None:
    """Return the earliest known position from which the log before `base` can be repaired, or None if it is intact."""
    with suppress(BadRecord):
        for _ in segments_before(files, directory, whose, base):
            pass
        return None
    for first_seq in [seq for seq, _ in segment_paths(files, directory) if seq <= base.seq]:
        if start := BEGINNING if first_seq == 1 else start_of_segment(files, directory, whose, first_seq):
            return start
        with suppress(BadRecord, OSError):
            return read_checkpoint(files, checkpoint_path(directory, first_seq - 1)).end
    return base


def _open(files: Files, first_seq: int, path: Path, whose: tuple[str, str]) -> Segment:
    header, end = decode_header(read_piece(files, path, 0, HEADER_BYTES_MAX))
    refuse_newer(path, header)
    if (reason := why_header_is_wrong(header, *whose, first_seq)) is not None:
        raise BadRecord(reason)
    run = Run(path, first_seq, 0, end, header.prev_checksum, header.prev_term, has_header=True)
    return run, RecordEnd(first_seq - 1, header.prev_term, header.prev_checksum)


def _read_on(files: Files, run: Run) -> bool:
    """Add the records in the segment's next chunk to `run`. Return False at the end of the segment."""
    start = run.end
    data = read_piece(files, run.path, start, PIECE_BYTES)
    if not data.strip(b"\0"):
        return False
    if len(data) >= HEADER_BYTES and (size := HEADER_BYTES + int.from_bytes(data[7:HEADER_BYTES])) > len(data):
        data = read_piece(files, run.path, start, size)
    at = 0
    try:
        while at < len(data):
            head = decode_head(data, at)
            if (head.first_seq, head.prev_checksum) != (run.last_seq + 1, run.last_checksum):
                raise BadRecord("the record does not chain to the previous record", at, may_be_torn=False)
            at += head.size
            run.add_head(head, start + at)
    except BadRecord as bad:
        goes_on = bad.is_short or not data[at:].strip(b"\0")
        if at == 0 or not goes_on:
            raise
    return True
