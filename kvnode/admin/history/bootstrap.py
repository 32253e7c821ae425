"""Creates the data directory of a member of a restored cluster.

1. Write `restore.unfinished`. A node refuses to start in a directory that has this file and no `identity` file, so an
   interrupted restore is never mistaken for a new, empty node.
2. Write the checkpoint, `mark`, `ballot` and the first segment.
3. Rename `restore.unfinished` to `identity`, which atomically makes the directory valid.

Safety: A restored member starts as a non-voter (node/cluster/voter_admission.py). It may have been restored before, and
have voted and acknowledged entries in the new cluster since.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from hashlib import blake2b
from pathlib import Path
from typing import Final

import msgpack

from kvnode.admin.history.build import Summary
from kvnode.log import hard_state as hard_states
from kvnode.log import identity as identities
from kvnode.log import mark as marks
from kvnode.log.checkpoint import DIRECTORY as CHECKPOINTS
from kvnode.log.directory import LOCK, UNFINISHED, is_ignored_file, is_kvnode_file, lock
from kvnode.log.discard import DISCARDED, discarded
from kvnode.log.errors import LogError
from kvnode.log.files import Files, make_directories, replace_durably
from kvnode.log.hard_state import HardState, encode_hard_state
from kvnode.log.identity import Identity, encode_identity, restored_origin
from kvnode.log.mark import encode_mark
from kvnode.log.record import encode_header
from kvnode.log.segment import header_after, segment_name
from kvnode.store.setting_names import USER

_PLACES: Final = (CHECKPOINTS, DISCARDED)


def origin_of(state: Summary) -> str:
    """Return the origin by which members recognize that they were restored from the same state.

    Safety: Two sources can have the same data up to a seq but different newest users, so the users count too."""
    users = [each for each in state.settings.items() if each[0].startswith(USER)]
    digest = blake2b(msgpack.packb([state.digest, users])).hexdigest() if users else state.digest
    return restored_origin(state.end, digest)


def create_member(files: Files, directory: Path, identity: Identity, write: Callable[[], Summary]) -> Summary:
    """Create the data directory. `write` must write the checkpoint into it, and its result is returned.

    Files left by an interrupted restore are replaced. Raises LogError if the directory holds anything else. OSError and
    exceptions from `write` propagate after the partial output has been removed.
    """
    require_empty_directory(files, directory)
    make_directories(files, directory)
    lock_fd = lock(files, directory)
    try:
        require_empty_directory(files, directory)  # Another process may have written to it before the lock was taken.
        _clear(files, directory)
        replace_durably(files, directory / UNFINISHED, encode_identity(identity))
        state = write()
        discarded(files, directory)
        replace_durably(files, directory / marks.NAME, encode_mark(state.end))
        replace_durably(files, directory / hard_states.NAME, encode_hard_state(HardState(state.end.term)))
        header = header_after(state.end, identity)
        replace_durably(files, directory / segment_name(header.first_seq), encode_header(header))
        identity = replace(identity, may_vote=False, origin=origin_of(state))
        replace_durably(files, directory / UNFINISHED, encode_identity(identity))
        files.rename(directory / UNFINISHED, directory / identities.NAME)
        files.fsync_dir(directory)
    except (Exception, KeyboardInterrupt, SystemExit):
        if files.kind(directory / identities.NAME) is None:
            _clear(files, directory)
        raise
    finally:
        files.unlock(lock_fd)
    return state


def require_empty_directory(files: Files, directory: Path) -> None:
    """Raise LogError unless the directory is missing, empty, or left over from an interrupted restore."""
    kind = files.kind(directory)
    if kind is None:
        return
    if kind not in ("directory", "link"):
        raise LogError(f"{directory} is not a directory.")
    names = files.listdir(directory)
    was_begun = identities.NAME not in names and any(name.startswith(UNFINISHED) for name in names)
    for name in names:
        if was_begun and (is_kvnode_file(name) or name.startswith(UNFINISHED)):
            continue
        is_empty = (
            name in _PLACES and files.kind(directory / name) == "directory" and not files.listdir(directory / name)
        )
        if not (is_empty or name == LOCK or is_ignored_file(name)):
            raise LogError(
                f"{directory} is not empty: it contains {name!r}. Nothing was changed. Use a new or empty directory, "
                "or move the existing files away."
            )


def _clear(files: Files, directory: Path) -> None:
    """Delete the files of an unfinished restore. `restore.unfinished` is deleted last, in case of a crash."""
    for place in _PLACES:
        if files.kind(directory / place) is not None:
            for name in files.listdir(directory / place):
                files.unlink(directory / place / name)
            files.fsync_dir(directory / place)
    names = [name for name in files.listdir(directory) if not (is_ignored_file(name) or name in (LOCK, *_PLACES))]
    for name in sorted(names, key=lambda name: name.startswith(UNFINISHED)):
        files.unlink(directory / name)
        files.fsync_dir(directory)
