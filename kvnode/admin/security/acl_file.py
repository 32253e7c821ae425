"""Reads an ACL file, and changes the lines of single users in it.

Safety: The file is replaced atomically, and only by text that a node would load. An edit holds a lock on the directory,
because each edit replaces the file itself.
"""

from __future__ import annotations

import fcntl
import os
import re
import stat
import tempfile
import time
from codecs import BOM_UTF8
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import kvnode.node.commands.table  # noqa: F401 - Rules may name the session commands, which this registers.
from kvnode import portability
from kvnode.access.rules import FILE_BYTES_MAX, AclError, as_utf8, describe, parse_users, words_of
from kvnode.access.users import User
from kvnode.admin.errors import Failure, Refusal

LOCK_TIMEOUT_S = 10.0
LOCK_POLL_S = 0.02


class AclFile:
    """An ACL file that has been read, and whose users can be changed.

    `users` are those that the file defines. Raises Refusal if it is unreadable or invalid."""

    def __init__(self, path: Path, *, may_be_missing: bool = False) -> None:
        self.path = path
        try:
            self._data = self._original = _read(path)
            if self._data is None and not may_be_missing:
                raise Refusal(f"the ACL file {path} does not exist; check the path")
            self.users = parse_users(self._data) if self._data else {}
        except OSError as error:
            raise Refusal(f"cannot read the ACL file {path}: {error.strerror}") from None
        except AclError as error:
            raise Refusal(f"cannot use the ACL file {path}: {error}") from None

    def __str__(self) -> str:
        return str(self.path)

    @property
    def is_new(self) -> bool:
        """Whether the file did not exist before this edit."""
        return self._original is None

    def write(self, name: bytes, new: User | None) -> None:
        """Add or replace the user's line, or remove it if `new` is None. Call this inside `editing`."""
        self._save(self._changed({name: None if new is None else describe(new)}))

    def remove(self, names: Iterable[bytes]) -> None:
        self._save(self._changed(dict.fromkeys(names)))

    def _save(self, data: bytes) -> None:
        try:
            users = parse_users(data)
        except AclError as error:
            raise Failure(f"{self.path} is unchanged, because the result would be invalid: {error}") from None
        try:
            self._replace(data)
        except OSError as error:
            raise Failure(f"cannot write the ACL file {self.path}: {error.strerror}") from None
        self._data, self.users = data, users

    def revert(self) -> None:
        """Put the file back as it was before `write`. This must be the last call inside `editing`."""
        try:
            if self._original is None:
                self.path.resolve().unlink()
            else:
                self._replace(self._original)
        except OSError as error:
            raise Failure(f"cannot roll back the change to the ACL file {self.path}: {error.strerror}") from None

    def _changed(self, changes: Mapping[bytes, bytes | None]) -> bytes:
        data = self._data or b""
        mark = BOM_UTF8 if data.startswith(BOM_UTF8) else b""
        data = as_utf8(data)
        lines = data.splitlines(keepends=True)
        added = dict(changes)
        for index, old in enumerate(lines):
            if (words := words_of(old)) and words[1] in added:
                line = added.pop(words[1])
                indent, ending = old[: len(old) - len(old.lstrip())], old[len(old.rstrip(b"\r\n")) :]
                lines[index] = b"" if line is None else indent + line + ending
        for line in filter(None, added.values()):
            newline = found[0] if (found := re.search(rb"\r\n?|\n", data)) else b"\n"
            if lines and not lines[-1].endswith((b"\r", b"\n")):
                lines.append(newline)
            lines.append(line + newline)
        return mark + b"".join(lines)

    def _replace(self, data: bytes) -> None:
        target = Path(os.path.realpath(self.path))
        descriptor, name = tempfile.mkstemp(prefix=f".{target.name}.", dir=target.parent)  # Its mode is 0600.
        try:
            with os.fdopen(descriptor, "wb") as file:
                if self._data is not None:
                    _copy_permissions(target, descriptor)
                file.write(data)
                file.flush()
                portability.fsync(descriptor)
            if _read(target) != self._data:  # Editors do not take the lock.
                raise Failure(f"another program changed {self.path} meanwhile, so this edit was not saved; try again")
            Path(name).replace(target)
        finally:
            Path(name).unlink(missing_ok=True)
        with _directory_of(target) as directory:
            portability.fsync(directory)


@contextmanager
def editing(path: Path, *, may_be_missing: bool = False) -> Iterator[AclFile]:
    """Read the file, and keep other `kvnode user` commands from changing it until the block ends."""
    with ExitStack() as stack:
        try:
            _lock(stack.enter_context(_directory_of(path)), path)
        except OSError as error:
            raise Refusal(f"cannot open the directory of the ACL file {path}: {error.strerror}") from None
        yield AclFile(path, may_be_missing=may_be_missing)


@contextmanager
def _directory_of(path: Path) -> Iterator[int]:
    descriptor = os.open(Path(os.path.realpath(path)).parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _lock(directory: int, path: Path) -> None:
    deadline = time.monotonic() + LOCK_TIMEOUT_S
    while time.monotonic() < deadline:
        with suppress(BlockingIOError):
            return fcntl.flock(directory, fcntl.LOCK_EX | fcntl.LOCK_NB)
        time.sleep(LOCK_POLL_S)
    raise Failure(f"another process has locked the directory of {path} for {LOCK_TIMEOUT_S:g} s; nothing was changed")


def _read(path: Path) -> bytes | None:
    """Return None if the file does not exist."""
    try:
        if not stat.S_ISREG(path.stat().st_mode):
            raise Refusal(f"the ACL file {path} is not a regular file")
        with path.open("rb") as file:
            return file.read(FILE_BYTES_MAX + 1)
    except FileNotFoundError:
        return None


def _copy_permissions(source: Path, descriptor: int) -> None:
    """Give a new file the owner and permissions of `source`.

    The node may run as another user, and must still be able to read the file."""
    old, new = source.stat(), os.fstat(descriptor)
    if (old.st_uid, old.st_gid) != (new.st_uid, new.st_gid):
        try:
            os.fchown(descriptor, old.st_uid, old.st_gid)
        except PermissionError:
            raise Failure(f"cannot keep the owner and group of {source}; run this as its owner or as root") from None
    os.fchmod(descriptor, stat.S_IMODE(old.st_mode))
    portability.copy_extended_attributes(source, descriptor)
