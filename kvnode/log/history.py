"""Segments before those that a start has read: a checkpoint stands for what is in them.

Members that were away ask for it, and people do. So they are gone through when the node serves already, the newest
first, a piece at a time and without a look at their entries. What cannot be read, and all before it, is no loss but of
history: the log then begins after it.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from kvnode.log.directory import segment_paths
from kvnode.log.files import Files, read_piece
from kvnode.log.mark import RecordEnd
from kvnode.log.record import HEADER_BYTES, BadRecord, decode_head, decode_header
from kvnode.log.repair.runs import Run
from kvnode.log.segment import HEADER_BYTES_MAX, refuse_newer, why_header_is_wrong

PIECE_BYTES = 256 * 1024

Segment = tuple[Run, RecordEnd]
"""All that is in it, and what stands before it."""


def segments_before(files: Files, directory: Path, whose: tuple[str, str], base: RecordEnd) -> Iterator[Segment | None]:
    """Each segment that leads to `base`, the last one first; None after each piece of one. `whose`: (cluster id, node
    id).

    Raises BadRecord where one is bad, or does not lead to what follows it.
    """
    try:
        while paths := [found for found in segment_paths(files, directory) if found[0] <= base.seq]:
            run, before = _open(files, *paths[-1], whose)
            while _read_on(files, run):
                yield None
            if run.mark != base:
                raise BadRecord(f"{run.path.name} ends at seq {run.last_seq}, and does not lead to what follows it")
            yield run, before
            base = before
    except FileNotFoundError:
        return  # it was let go meanwhile
    except OSError as error:
        raise BadRecord(f"{error.filename or directory} can not be read ({error.strerror})") from error


def _open(files: Files, first_seq: int, path: Path, whose: tuple[str, str]) -> Segment:
    header, end = decode_header(read_piece(files, path, 0, HEADER_BYTES_MAX))
    refuse_newer(path, header)
    if (reason := why_header_is_wrong(header, *whose, first_seq)) is not None:
        raise BadRecord(reason)
    run = Run(path, first_seq, 0, end, header.prev_checksum, header.prev_term, has_header=True)
    return run, RecordEnd(first_seq - 1, header.prev_term, header.prev_checksum)


def _read_on(files: Files, run: Run) -> bool:
    """Add the next piece to what was read. False: there is nothing more."""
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
                raise BadRecord("the record does not continue the one before it", at, may_be_torn=False)
            at += head.size
            run.add_head(head, start + at)
    except BadRecord as bad:
        goes_on = bad.is_short or not data[at:].strip(b"\0")
        if at == 0 or not goes_on:
            raise
    return True
