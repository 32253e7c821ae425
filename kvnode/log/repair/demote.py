"""Local repair steps that prepare a node that may have lost data to resync from a leader.

Each step is durable when it returns.

Safety: The node must become a non-voter before any other step. If a crash interrupts a later step, the node restarts as
a non-voter and resumes the repair. Otherwise it could vote with a log that lacks entries it has acknowledged.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from kvnode.log import identity as identities
from kvnode.log import mark as marks
from kvnode.log.discard import Cut, copy_end, discarded, move_segments
from kvnode.log.files import Files, replace_durably
from kvnode.log.identity import Identity, encode_identity
from kvnode.log.mark import RecordEnd, encode_mark
from kvnode.log.record import encode_header
from kvnode.log.segment import header_after, segment_name, written_size


def revoke_vote(files: Files, directory: Path, identity: Identity, reason: str) -> Identity:
    """Durably make the node a non-voter. An earlier reason is kept until the node has resynced."""
    taken = replace(identity, may_vote=False, set_aside=identity.set_aside or reason)
    replace_durably(files, directory / identities.NAME, encode_identity(taken))
    return taken


def save_mark(files: Files, directory: Path, mark: RecordEnd) -> None:
    """Write the durable marker to a new file, because the sectors of the old `mark` file may be bad."""
    replace_durably(files, directory / marks.NAME, encode_mark(mark))


def truncate_log(
    files: Files,
    directory: Path,
    identity: Identity,
    kept: tuple[Path, int] | None,
    later: Sequence[Path],
    end: RecordEnd,
    reason: str,
    *,
    lowers_mark: bool,
) -> Cut | None:
    """Truncate the log after `end` and save the removed data in discarded/. Return None if nothing was removed.

    `kept` is the (file, offset) at which to truncate, and `later` lists the segments to remove entirely. If `kept` is
    None, no segment is usable and an empty one is created. log/discard.py explains the order of the steps.
    """
    discarded(files, directory)
    header = header_after(end, identity)
    path, offset = kept or (directory, 0)
    copies: list[Path] = []
    size = 0
    fd = None if kept is None else files.open_write(path)
    try:
        if fd is not None and (size := max(written_size(files, fd) - offset, 0)):
            copies.append(copy_end(files, path, offset, offset + size, header))
        if lowers_mark:
            save_mark(files, directory, end)
        moved, moved_size = move_segments(files, later)
        if fd is None:
            replace_durably(files, directory / segment_name(header.first_seq), encode_header(header))
        elif size:
            files.truncate(fd, offset)
            files.fsync(fd)
    finally:
        if fd is not None:
            files.close(fd)
    copies += moved
    if not copies:
        return None
    return Cut(later[0] if kept is None else path, offset, size + moved_size, end.seq + 1, reason, tuple(copies))
