"""The data directory of a member of a new cluster, which begins with a state instead of nothing.

    restore.unfinished     first of all: no start takes a directory with a strange file and no identity for a new one
    checkpoints/…, mark, ballot, the first segment
    restore.unfinished     becomes `identity`, and with it all of this a data directory

Safety: The members that begin so have neither voted in the new cluster nor acknowledged anything: they may vote from
the beginning. Those that begin with an empty directory get the right from a leader.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Final, Protocol, TypeVar

from kvnode.log import hard_state as hard_states
from kvnode.log import identity as identities
from kvnode.log import mark as marks
from kvnode.log.checkpoint import DIRECTORY as CHECKPOINTS
from kvnode.log.directory import LOCK, UNFINISHED, is_harmless, is_ours, lock
from kvnode.log.discard import DISCARDED, discarded
from kvnode.log.errors import LogError
from kvnode.log.files import Files, make_directories, replace_durably
from kvnode.log.hard_state import HardState, encode_hard_state
from kvnode.log.identity import Identity, encode_identity, restored_origin
from kvnode.log.mark import RecordEnd, encode_mark
from kvnode.log.record import encode_header
from kvnode.log.segment import header_after, segment_name

_PLACES: Final = (CHECKPOINTS, DISCARDED)


class Written(Protocol):
    """Something that knows where the state stands."""

    @property
    def end(self) -> RecordEnd: ...

    @property
    def digest(self) -> str: ...


T = TypeVar("T", bound=Written)


def found_member(files: Files, directory: Path, identity: Identity, write: Callable[[], T]) -> T:
    """Make the directory. `write` puts the checkpoint of the state into it; what it returns is returned.

    Raises LogError where there is something already, and what `write` raises, OSError; then nothing stays. What an
    interrupted call has left behind is made anew.
    """
    refuse_filled(files, directory)
    make_directories(files, directory)
    lock_fd = lock(files, directory)
    try:
        refuse_filled(files, directory)  # once more: before the lock was taken another process may have filled it
        _clear(files, directory)
        replace_durably(files, directory / UNFINISHED, encode_identity(identity))
        state = write()
        discarded(files, directory)
        replace_durably(files, directory / marks.NAME, encode_mark(state.end))
        replace_durably(files, directory / hard_states.NAME, encode_hard_state(HardState(state.end.term)))
        header = header_after(state.end, identity)
        replace_durably(files, directory / segment_name(header.first_seq), encode_header(header))
        identity = replace(identity, origin=restored_origin(state.end, state.digest))
        replace_durably(files, directory / UNFINISHED, encode_identity(identity))
        files.rename(directory / UNFINISHED, directory / identities.NAME)
        files.fsync_dir(directory)
    except (Exception, KeyboardInterrupt):
        if files.kind(directory / identities.NAME) is None:
            _clear(files, directory)
        raise
    finally:
        files.unlock(lock_fd)
    return state


def refuse_filled(files: Files, directory: Path) -> None:
    """Raise LogError unless the directory is empty, or missing, or was left behind by an interrupted call."""
    kind = files.kind(directory)
    if kind is None:
        return
    if kind not in ("directory", "link"):
        raise LogError(f"{directory} is not a directory.")
    names = files.listdir(directory)
    was_begun = identities.NAME not in names and any(name.startswith(UNFINISHED) for name in names)
    for name in names:
        if was_begun and (is_ours(name) or name.startswith(UNFINISHED)):
            continue
        is_empty = (
            name in _PLACES and files.kind(directory / name) == "directory" and not files.listdir(directory / name)
        )
        if not (is_empty or name == LOCK or is_harmless(name)):
            raise LogError(
                f"{directory} is not empty: it holds {name!r}. Nothing was touched. Name a new or an empty directory, "
                "or move away what is there."
            )


def _clear(files: Files, directory: Path) -> None:
    """Remove what was begun; last what tells that it was."""
    for place in _PLACES:
        if files.kind(directory / place) is not None:
            for name in files.listdir(directory / place):
                files.unlink(directory / place / name)
            files.fsync_dir(directory / place)
    names = [name for name in files.listdir(directory) if not (is_harmless(name) or name in (LOCK, *_PLACES))]
    for name in sorted(names, key=lambda name: name.startswith(UNFINISHED)):
        files.unlink(directory / name)
        files.fsync_dir(directory)
