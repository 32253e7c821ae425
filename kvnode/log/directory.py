"""Operations on a whole data directory: recognizing its files, locking it, and reading its metadata and owner."""

from __future__ import annotations

import errno
import os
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
from kvnode.log.files import Files, make_directories, read_file, sync_and_evict
from kvnode.log.hard_state import HardState, decode_hard_state
from kvnode.log.identity import Identity, decode_identity, refuse_foreign
from kvnode.log.mark import RecordEnd, decode_mark
from kvnode.log.metadata import METADATA_BYTES_MAX, NewerMetadataFormat
from kvnode.log.record import READ_ERRORS, BadRecord, SegmentHeader, read_error_to_bad_record
from kvnode.log.segment import first_seq_of, read_header, refuse_newer, written_size

UNFINISHED = "restore.unfinished"
LOCK = "lock"
ADDRESSES = "addresses"
OUTDATED = "outdated"
CLUSTER_NAME = "cluster_name"
"""The file beside the data directories of a local cluster that has the name and id which `kvnode restore` chose."""
_KINDS = {
    identities.NAME: "file",
    hard_states.NAME: "file",
    marks.NAME: "file",
    reserve.NAME: "file",
    LOCK: "file",
    ADDRESSES: "file",
    OUTDATED: "file",
    DISCARDED: "directory",
    CHECKPOINTS: "directory",
}
_NOT_SETTLED = (LOCK, DISCARDED, CHECKPOINTS)

T = TypeVar("T")


def replacement_of(directory: Path) -> Path:
    """Return where `kvnode restore` builds the data directory that replaces this one."""
    return Path(f"{os.path.realpath(directory)}.restoring")


def is_kvnode_file(name: str) -> bool:
    """Whether kvnode creates files with this name in a data directory."""
    plain = name.removesuffix(".tmp")
    return plain in _KINDS or first_seq_of(plain) is not None


def is_ignored_file(name: str) -> bool:
    """Whether this name can appear in any directory and should be ignored."""
    return name.startswith(".") or name == "lost+found"


def is_unexpected_file(name: str) -> bool:
    """Whether this name is unexpected in a data directory."""
    return not (is_kvnode_file(name) or is_ignored_file(name))


def check_file_types(files: Files, directory: Path) -> None:
    """Raise LogError if one of kvnode's files has the wrong type, such as a symbolic link or a pipe."""
    for name in files.listdir(directory):
        wanted = _KINDS.get(name, "file")
        if not is_kvnode_file(name) or (kind := files.kind(directory / name)) in (wanted, None):
            continue
        if kind == "link":
            raise LogError(
                f"{directory / name} is a symbolic link, which is not allowed in a data directory. "
                f"Replace it with the {wanted} that it points to."
            )
        raise LogError(f"{directory / name} is not a {wanted}. Nothing was changed. Move it out of the data directory.")


def lock(files: Files, directory: Path) -> int:
    """Lock the data directory and return the lock's file descriptor. Raises LockedError."""
    try:
        return files.lock(directory / LOCK)
    except BlockingIOError:
        holder = read_file(files, directory / LOCK, 20).decode("ascii", "replace").strip()
        raise LockedError(
            f"{directory} is in use by another process{f' (process id {holder})' if holder else ''}. "
            "Stop that process or use a different data directory."
        ) from None


@contextmanager
def locking(files: Files, directory: Path, wanted: Identity, *, may_be_new: bool) -> Iterator[int]:
    """Check that the directory belongs to this node, lock it, and yield the lock's file descriptor. Raises LogError.

    The lock is released only if the block raises. Anything that was read before locking must be read again, because
    another process may have changed it.
    """
    try:
        kind = files.kind(directory)
        if kind not in ("directory", "link") and (kind is not None or not may_be_new):
            raise LogError(f"{directory} is not a directory.")
        if kind is not None:
            check_file_types(files, directory)
            if identify(files, directory, wanted) is None and not may_be_new:
                raise LogError(f"{directory} is not a kvnode data directory: it contains no data.")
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
        advice = " Run kvnode as its owner, or correct the owner with chown -R." if error.errno == errno.EACCES else ""
        raise failure(f"Cannot use the data directory: {what}.{advice}") from error


def sync_and_evict_directory(files: Files, directory: Path) -> None:
    """Fsync the data files and evict them from the page cache, so that later reads return what is on disk.

    After a failed fsync, the cache may hold pages that are marked clean but were never written.
    """
    found = [directory / name for name in files.listdir(directory) if name not in _NOT_SETTLED and is_kvnode_file(name)]
    if files.kind(directory / CHECKPOINTS) is not None:
        found += [directory / CHECKPOINTS / name for name in files.listdir(directory / CHECKPOINTS)]
    for path in found:
        if path.suffix != ".tmp":
            sync_and_evict(files, path)
    for place in dict.fromkeys((directory, *(path.parent for path in found))):
        files.fsync_dir(place)


def remove_temporary(files: Files, directory: Path) -> None:
    """Delete the temporary files left by interrupted writes."""
    for place in (directory, directory / DISCARDED, directory / CHECKPOINTS):
        if files.kind(place) is None:
            continue
        for name in files.listdir(place):
            if name.endswith(".tmp") and (is_kvnode_file(name) or place.name == CHECKPOINTS):
                files.unlink(place / name)


def segment_paths(files: Files, directory: Path) -> list[tuple[int, Path]]:
    """Return (first seq, path) for each segment, in ascending order."""
    return [(seq, directory / name) for name in files.listdir(directory) if (seq := first_seq_of(name)) is not None]


def read_identity(files: Files, directory: Path) -> Identity:
    """Read the node metadata. Raises BadRecord if it is corrupt or missing, ForeignLogError if its format is newer."""
    return _read_metadata(files, directory / identities.NAME, decode_identity)


def read_hard_state(files: Files, directory: Path) -> tuple[HardState, bool]:
    """Return the hard state and whether both of its copies are valid. Raises the same errors as `read_identity`."""
    return _read_metadata(files, directory / hard_states.NAME, decode_hard_state)


def read_mark(files: Files, directory: Path) -> RecordEnd:
    """Read the durable marker. Raises the same errors as `read_identity`."""
    return _read_metadata(files, directory / marks.NAME, decode_mark)


def _read_metadata(files: Files, path: Path, decode: Callable[[bytes], T]) -> T:
    try:
        return decode(read_file(files, path, METADATA_BYTES_MAX))
    except FileNotFoundError:
        raise BadRecord("the file is missing") from None
    except OSError as error:
        raise read_error_to_bad_record(error) from error
    except NewerMetadataFormat as newer:
        raise ForeignLogError(
            f"{path}: {newer.reason}. Nothing was changed. Use the release of kvnode that wrote it, or a newer one."
        ) from None


def owner_of(files: Files, directory: Path, node_id: str, members: Iterable[str], name: str, join: str) -> Identity:
    """Return the owner that a node with these settings expects its directory to have. `identify` checks it."""
    founders = tuple(sorted(members))
    try:
        found = read_identity(files, directory) if files.kind(directory / identities.NAME) == "file" else None
    except (BadRecord, LogError, OSError):  # Opening the directory reports it.
        found = None
    if found is not None and (join or found.has_joined):
        founders = found.members
        if not founders or identities.cluster_id(founders, name) == found.cluster_id:
            join = join or found.cluster_id
    elif join and join != identities.cluster_id(founders, name):
        founders = ()
    return Identity(join or identities.cluster_id(founders, name), node_id, founders, False, has_joined=bool(join))


def identify(files: Files, directory: Path, wanted: Identity) -> Identity | None:
    """Return the node metadata of the directory's owner, or None if the directory is new. Writes nothing.

    If the `identity` file is missing or corrupt, the segment headers must match `wanted`. The result is then `wanted`,
    which is a non-voter. Raises LogError if the directory belongs to another node or its owner cannot be determined.
    """
    names = files.listdir(directory)
    try:
        found = read_identity(files, directory)
    except BadRecord as bad:
        reason = f"the identity file cannot be read ({bad.reason})"
    else:
        refuse_foreign(directory, found, wanted)
        return found
    if identities.NAME not in names:
        if UNFINISHED in names:
            raise ForeignLogError(
                f"{directory} contains {UNFINISHED}, so `kvnode restore` was interrupted. Run it again."
            )
        strangers = [name for name in names if is_unexpected_file(name)]
        if strangers:
            raise ForeignLogError(
                f"{directory} is not a kvnode data directory: it contains {strangers[0]!r} and no identity file. "
                "Nothing was changed. Use an empty or new directory."
            )
        if not contains_data(files, directory, names):
            return None
        reason = "the identity file is missing although the directory contains data"
    found_owners = sorted(set(owners(files, directory)))
    if not found_owners:
        no_header = f"{reason}, and no segment header identifies the node that owns the directory"
        path = directory / identities.NAME
        raise DamageError(Damage(identities.NAME, FAILURE, path, None, None, None, no_header))
    for cluster_id, node_id in found_owners:
        refuse_foreign(directory, Identity(cluster_id, node_id, wanted.members, may_vote=False), wanted)
    return wanted


def contains_data(files: Files, directory: Path, names: Iterable[str]) -> bool:
    """Whether the directory holds any data beyond the initial files that an interrupted creation can leave."""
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
    """Whether a segment contains anything after its header. Raises BadRecord."""
    fd = files.open_read(path)
    try:
        return written_size(files, fd) > read_header(files, fd)[1]
    finally:
        files.close(fd)


def owners(files: Files, directory: Path) -> Iterable[tuple[str, str]]:
    """Yield (cluster id, node id) from each readable segment header."""
    for _, path in segment_paths(files, directory):
        header = _maybe_header(files, path)
        if header is not None:
            refuse_newer(path, header)
            yield header.cluster_id, header.node_id


def _maybe_header(files: Files, path: Path) -> SegmentHeader | None:
    """Return a segment's header, or None if it is corrupt or unreadable."""
    fd = files.open_read(path)
    try:
        return read_header(files, fd)[0]
    except BadRecord:
        return None
    except OSError as error:
        read_error_to_bad_record(error)
        return None
    finally:
        files.close(fd)
