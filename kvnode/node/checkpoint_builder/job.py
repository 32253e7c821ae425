"""One run of the checkpoint process: verify the kept checkpoints, and make or repair the requested one."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

from kvnode.log.checkpoint import Checkpoint, checkpoint_path, checkpoint_seqs, verify_checkpoint
from kvnode.log.errors import LogError, NoSpaceError
from kvnode.log.files import Files, file_size
from kvnode.log.record import BadRecord
from kvnode.log.segment import segment_name
from kvnode.log.timed_files import ADVICE
from kvnode.node import events as ev
from kvnode.node.checkpoint_builder.fold import FoldError, Rest, make_checkpoint, measure_checkpoint, read_from_disk

# Why a job failed.
UNSEALED: Final = "unsealed"
CORRUPT: Final = "corrupt"
NO_SPACE: Final = "no space"
PACKAGE_REPLACED: Final = "package replaced"
OTHER: Final = "other"


class DoesNotFitError(LogError):
    """The disk has no space for a checkpoint.

    `size` is the size of the checkpoint, or 0 if there was too little space even to compute it."""

    def __init__(self, size: int) -> None:
        super().__init__("there is not enough disk space for the checkpoint" + (f" of {size:,} bytes" if size else ""))
        self.size = size


def run_job(files: Files, directory: Path, seq: int, rest: Rest = lambda: None) -> ev.Event:
    """Return the event that tells the node the result. `rest` is called regularly."""
    repaired: list[str] = []
    lost: list[str] = []
    try:
        # Safety: startup reads only the segments that begin after the checkpoint, so one must begin exactly there.
        if files.kind(directory / segment_name(seq + 1)) is None:
            return failure(seq, "the log segment was not sealed after the CHECKPOINT entry", UNSEALED)
        older = [each for each in checkpoint_seqs(files, directory) if each < seq]
        verified = [each for each in older if _scrub(files, directory, each, rest, repaired, lost)]
        made = _verify_or_make(files, directory, seq, rest, repaired)
    except DoesNotFitError as error:
        return failure(seq, str(error), NO_SPACE, error.size)
    except FoldError as error:
        return failure(seq, str(error), CORRUPT, unreadable_after_seq=error.unreadable_after_seq)
    except (LogError, OSError) as error:
        return failure(seq, str(error))
    return ev.CHECKPOINT_MADE(made, [*verified, seq], repaired, lost)


def failure(
    seq: int, reason: str, cause: str = OTHER, size: int = 0, unreadable_after_seq: int | None = None
) -> ev.Event:
    return ev.CHECKPOINT_FAILED(seq, reason, cause, size, unreadable_after_seq)


def _scrub(files: Files, directory: Path, seq: int, rest: Rest, repaired: list[str], lost: list[str]) -> bool:
    """Verify an older checkpoint and rebuild it if it is corrupt. Return whether it is intact now."""
    path = checkpoint_path(directory, seq)
    try:
        verify_checkpoint(files, path, rest)
    except (BadRecord, OSError) as error:
        with suppress(FoldError, DoesNotFitError):
            _verify_or_make(files, directory, seq, rest, repaired)
            return True
        lost.append(f"{path.name}: {error}")
        return False
    return True


def _verify_or_make(files: Files, directory: Path, seq: int, rest: Rest, repaired: list[str]) -> Checkpoint:
    path = checkpoint_path(directory, seq)
    if files.kind(path) is None:
        return _make(files, directory, seq, rest)
    try:
        return read_from_disk(files, path, rest)
    except (BadRecord, OSError) as error:
        reason = f"{path.name}: {error}"
    try:
        made = _make(files, directory, seq, rest)
    except DoesNotFitError as error:
        if not 0 < error.size <= files.disk_space(directory)[0] + file_size(files, path):
            raise
        # Computing the size has verified everything that the corrupt file is rebuilt from.
        files.unlink(path)
        files.fsync_dir(path.parent)
        made = _make(files, directory, seq, rest)
    repaired.append(reason)
    return made


def _make(files: Files, directory: Path, seq: int, rest: Rest) -> Checkpoint:
    try:
        return make_checkpoint(files, directory, seq, rest)
    except (NoSpaceError, OSError) as error:
        if isinstance(error, OSError) and error.errno not in ADVICE:
            raise
    size = 0
    with suppress(NoSpaceError, OSError):
        size = measure_checkpoint(files, directory, seq, rest)
    raise DoesNotFitError(size)
