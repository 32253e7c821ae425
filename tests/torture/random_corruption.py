"""Corrupts durable data on a stopped or running node that belongs to the minority with unreliable disks.

Only data covered by the durable marker is corrupted. Beyond the marker, corruption is indistinguishable from a torn
write, so the node would silently drop writes that it had acknowledged as part of a quorum.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from random import Random

from kvnode.log.identity import decode_identity
from kvnode.log.mark import RecordEnd, decode_mark
from kvnode.log.record import BadRecord
from tests.support.faults import corruption

METADATA_FILES = ("mark", "ballot", "identity")
Segments = list[tuple[Path, int]]
"""Segment files, each with the offset up to which it is known to be durable."""


def may_vote(directory: Path) -> bool:
    """Whether the metadata on disk makes the node a voter."""
    try:
        return decode_identity((directory / "identity").read_bytes()).may_vote
    except (BadRecord, FileNotFoundError):
        return False


def mark_of(directory: Path) -> RecordEnd:
    """Return the durable marker, or an empty one if it is missing or invalid."""
    try:
        return decode_mark((directory / "mark").read_bytes())
    except (BadRecord, FileNotFoundError):
        return RecordEnd()


def durable(directory: Path) -> Segments:
    """Return the durable part of each segment, or an empty list if the log is already corrupt."""
    ends: dict[Path, int] = {}
    seq = mark_of(directory).seq
    try:
        for location in corruption.record_locations(directory):
            ends[location.path] = location.offset + location.size
            if location.record.last_seq >= seq:
                return list(ends.items()) if location.record.last_seq == seq else []
    except (BadRecord, FileNotFoundError):
        pass  # The log is already corrupt, or a running node has moved the file.
    return []


def _flip(segments: Segments, random: Random) -> str:
    path, end = random.choice(segments)
    count = min(random.choice((1, 1, 16, 600)), end)
    offset = random.randrange(end - count + 1)
    corruption.flip(path, offset, count)
    return f"{count} bytes of {path.name} at offset {offset} are flipped"


def _flip_metadata(segments: Segments, random: Random) -> str:
    path = segments[0][0].with_name(random.choice(METADATA_FILES))
    corruption.flip(path, random.randrange(path.stat().st_size))
    return f"a byte of {path.name} is flipped"


def _remove(segments: Segments, random: Random) -> str:
    path, _ = random.choice(segments)
    path.unlink()
    return f"{path.name} is deleted"


def _truncate(segments: Segments, random: Random) -> str:
    path, end = random.choice(segments)
    size = random.randrange(end)
    with path.open("r+b") as file:
        file.truncate(size)
    return f"{path.name} ends at {size}"


CORRUPTIONS: tuple[Callable[[Segments, Random], str], ...] = (_flip, _flip, _flip_metadata, _remove, _truncate)


def corrupt(directory: Path, random: Random, *, is_running: bool) -> str | None:
    """Apply a random corruption and describe it. Return None if nothing is durable or the log is already corrupt.

    On a running node, only flip bytes in the log, because the node has its files open and its metadata in memory.
    """
    segments = durable(directory)
    if not segments or not all((directory / name).exists() for name in METADATA_FILES):
        return None
    if not is_running:
        return random.choice(CORRUPTIONS)(segments, random)
    try:
        return _flip(segments, random)
    except FileNotFoundError:
        return None  # The node has just truncated its log.
