"""A data directory as a whole: what belongs into it, its lock, the small files beside the log, and whose it is."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

from kvnode.log import hard_state as hard_states
from kvnode.log import identity as identities
from kvnode.log import mark as marks
from kvnode.log import reserve
from kvnode.log.checkpoint import DIRECTORY as CHECKPOINTS
from kvnode.log.damage import FAILURE, Damage
from kvnode.log.discard import DISCARDED
from kvnode.log.errors import DamageError, DiskError, ForeignLogError, LockedError, LogError
from kvnode.log.files import Files, make_directories, read_file, settle_file
from kvnode.log.hard_state import HardState, decode_hard_state
from kvnode.log.identity import Identity, decode_identity, refuse_foreign
from kvnode.log.mark import RecordEnd, decode_mark
from kvnode.log.metadata import NOTE_BYTES_MAX, NewerNote
from kvnode.log.record import READ_ERRORS, BadRecord, SegmentHeader, damage_of
from kvnode.log.segment import first_seq_of, read_header, refuse_newer, written_size

UNFINISHED = "restore.unfinished"
LOCK = "lock"
_KINDS = {
    identities.NAME: "file",
    hard_states.NAME: "file",
    marks.NAME: "file",
    reserve.NAME: "file",
    LOCK: "file",
    DISCARDED: "directory",
    CHECKPOINTS: "directory",
}
_NOT_SETTLED = (LOCK, DISCARDED, CHECKPOINTS)

T = TypeVar("T")


def is_ours(name: str) -> bool:
    """Whether a file of that name in a data directory is one that kvnode makes."""
    plain = name.removesuffix(".tmp")
    return plain in _KINDS or first_seq_of(plain) is not None


def is_harmless(name: str) -> bool:
    """Whether it may stand in any directory, and says nothing of what that is."""
    return name.startswith(".") or name == "lost+found"


def is_strange(name: str) -> bool:
    """Whether somebody else put it there."""
    return not (is_ours(name) or is_harmless(name))


def refuse_strange_kinds(files: Files, directory: Path) -> None:
    """Raise LogError where something has a name of ours and is not what it should be: a link, a directory, a pipe."""
    for name in files.listdir(directory):
        wanted = _KINDS.get(name, "file")
        if not is_ours(name) or (kind := files.kind(directory / name)) in (wanted, None):
            continue
        if kind == "link":
            raise LogError(f"{directory / name} is a symbolic link; kvnode does not follow links in a data directory.")
        raise LogError(f"{directory / name} is not a {wanted}. Nothing was touched: move it away.")


def lock(files: Files, directory: Path) -> int:
    """Take the lock. Raises LockedError."""
    try:
        return files.lock(directory / LOCK)
    except BlockingIOError:
        holder = read_file(files, directory / LOCK, 20).decode("ascii", "replace").strip()
        raise LockedError(
            f"{directory} is in use by another process{f' (process id {holder})' if holder else ''}."
        ) from None


@contextmanager
def locking(files: Files, directory: Path, wanted: Identity, *, may_be_new: bool) -> Iterator[int]:
    """The lock of a directory that is this node's, which is free again where the block raises. What is read before it
    is taken is to be read once more: another process may have changed it. Raises LogError."""
    try:
        kind = files.kind(directory)
        if kind not in ("directory", "link") and (kind is not None or not may_be_new):
            raise LogError(f"{directory} is not a directory.")
        if kind is not None:
            refuse_strange_kinds(files, directory)
            if identify(files, directory, wanted) is None and not may_be_new:
                raise LogError(f"{directory} is not a kvnode data directory: nothing was recorded there.")
        make_directories(files, directory)
        lock_fd = lock(files, directory)
        try:
            yield lock_fd
        except BaseException:
            files.unlock(lock_fd)
            raise
    except OSError as error:
        failure = DiskError if error.errno in READ_ERRORS else LogError
        what = f"{error.filename or directory}: {error.strerror or error}"
        raise failure(f"The data directory can not be used: {what}.") from error


def settle(files: Files, directory: Path) -> None:
    """Let the disk hold, and the next reads show, the same bytes: a failed fsync may have left pages that look written
    and are not."""
    found = [directory / name for name in files.listdir(directory) if name not in _NOT_SETTLED and is_ours(name)]
    if files.kind(directory / CHECKPOINTS) is not None:
        found += [directory / CHECKPOINTS / name for name in files.listdir(directory / CHECKPOINTS)]
    for path in found:
        if path.suffix != ".tmp":
            settle_file(files, path)
    for place in dict.fromkeys((directory, *(path.parent for path in found))):
        files.fsync_dir(place)


def remove_temporary(files: Files, directory: Path) -> None:
    """What an interrupted write left under a temporary name."""
    for place in (directory, directory / DISCARDED, directory / CHECKPOINTS):
        if files.kind(place) is None:
            continue
        for name in files.listdir(place):
            if name.endswith(".tmp") and (is_ours(name) or place.name == CHECKPOINTS):
                files.unlink(place / name)


def segment_paths(files: Files, directory: Path) -> list[tuple[int, Path]]:
    """(first seq, path) of each segment, in order."""
    return [(seq, directory / name) for name in files.listdir(directory) if (seq := first_seq_of(name)) is not None]


def read_identity(files: Files, directory: Path) -> Identity:
    """Raises BadRecord, also when it is missing; ForeignLogError for a later format."""
    return _read_note(files, directory / identities.NAME, decode_identity)


def read_hard_state(files: Files, directory: Path) -> tuple[HardState, bool]:
    """The ballot, and whether both copies are good. Raises as read_identity does."""
    return _read_note(files, directory / hard_states.NAME, decode_hard_state)


def read_mark(files: Files, directory: Path) -> RecordEnd:
    """Raises as read_identity does."""
    return _read_note(files, directory / marks.NAME, decode_mark)


def _read_note(files: Files, path: Path, decode: Callable[[bytes], T]) -> T:
    try:
        return decode(read_file(files, path, NOTE_BYTES_MAX))
    except FileNotFoundError:
        raise BadRecord("the file is missing") from None
    except OSError as error:
        raise damage_of(error) from error
    except NewerNote as newer:
        raise ForeignLogError(
            f"{path}: {newer.reason}. Nothing was touched. Use the version of kvnode that wrote it, or a later one."
        ) from None


def identify(files: Files, directory: Path, wanted: Identity) -> Identity | None:
    """Whose the directory is; None: nobody's yet.

    Without `identity` the headers of the segments must say it, and must agree with `wanted`: the identity that was
    there is then taken to be that, without the right to vote. Writes nothing. Raises LogError when it belongs to
    somebody else, or when nothing says to whom.
    """
    names = files.listdir(directory)
    try:
        found = read_identity(files, directory)
    except BadRecord as bad:
        reason = f"the file identity can not be read ({bad.reason})"
    else:
        refuse_foreign(directory, found, wanted)
        return found
    if identities.NAME not in names:
        if UNFINISHED in names:
            raise ForeignLogError(f"{directory} holds {UNFINISHED}: `kvnode restore` was interrupted, run it again.")
        strangers = [name for name in names if is_strange(name)]
        if strangers:
            raise ForeignLogError(
                f"{directory} is not a kvnode data directory: it holds {strangers[0]!r} and no identity. Nothing was "
                "touched. Name an empty or a new directory."
            )
        if not has_remains(files, directory, names):
            return None
        reason = "the file identity is missing, though something was recorded in this directory"
    found_owners = sorted(set(owners(files, directory)))
    if not found_owners:
        no_header = f"{reason}, and no header of a segment says to which node it belongs"
        path = directory / identities.NAME
        raise DamageError(Damage(identities.NAME, FAILURE, path, None, None, None, no_header))
    for cluster_id, node_id in found_owners:
        refuse_foreign(directory, Identity(cluster_id, node_id, wanted.members, may_vote=False), wanted)
    return wanted


def has_remains(files: Files, directory: Path, names: Iterable[str]) -> bool:
    """Whether there is more than what an interrupted making of a new directory leaves behind: anything recorded."""
    if any(place in names and files.listdir(directory / place) for place in (DISCARDED, CHECKPOINTS)):
        return True
    try:
        if hard_states.NAME in names and read_hard_state(files, directory)[0] != HardState():
            return True
        if marks.NAME in names and read_mark(files, directory) != RecordEnd():
            return True
        return any(seq != 1 or _holds_records(files, path) for seq, path in segment_paths(files, directory))
    except BadRecord:
        return True


def _holds_records(files: Files, path: Path) -> bool:
    """Whether a segment is more than a header alone. Raises BadRecord."""
    fd = files.open_read(path)
    try:
        return written_size(files, fd) > read_header(files, fd)[1]
    finally:
        files.close(fd)


def owners(files: Files, directory: Path) -> Iterable[tuple[str, str]]:
    """(cluster id, node id) by each header that can be read."""
    for _, path in segment_paths(files, directory):
        header = _maybe_header(files, path)
        if header is not None:
            refuse_newer(path, header)
            yield header.cluster_id, header.node_id


def _maybe_header(files: Files, path: Path) -> SegmentHeader | None:
    """None where the header is bad, or the disk does not give it."""
    fd = files.open_read(path)
    try:
        return read_header(files, fd)[0]
    except BadRecord:
        return None
    except OSError as error:
        damage_of(error)
        return None
    finally:
        files.close(fd)
