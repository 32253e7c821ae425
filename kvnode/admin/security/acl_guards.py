"""Keeps `kvnode user` from erasing the only copy of a password, or removing the last admin by accident."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from kvnode.access.users import DEFAULT, OPEN, User, hash_password
from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.installation.layout import Layout
from kvnode.admin.installation.secret_files import write_files
from kvnode.admin.security.acl_file import AclFile
from kvnode.admin.security.cluster_acl import ClusterAcl
from kvnode.config.parsing import PASSWORD_BYTES_MAX, decode_file, parse_password
from kvnode.store.command_table import resolve

Acl = AclFile | ClusterAcl
ADMIN_REQUESTS = {
    "BGSAVE": [b"BGSAVE"],
    "CONFIG SET": [b"CONFIG", b"SET", b"name", b"value"],
    "FAILOVER": [b"FAILOVER"],
}
"""The commands with which the `kvnode` tools administer a cluster."""


class PasswordFile:
    """The file of --save-password. `new` is the user after the change.

    Raises Refusal if the file has anything but a password of this user, or if saving would erase a valid password."""

    def __init__(self, name: str, acl: Acl, new: User) -> None:
        if name.strip() in ("", "-"):
            raise Refusal("--save-password needs the name of a file; without the option, the password is printed")
        self._path, self._previous = Path(name), Path(f"{name}.previous")
        written = map(os.path.realpath, (self._path, self._previous))
        if isinstance(acl, AclFile) and os.path.realpath(acl.path) in written:
            raise Refusal(f"{acl} is the ACL file; save the password under another name")
        user = acl.users.get(new.name)
        self._old = _read(self._path)
        # An interrupted --replace has already revoked the password in the file.
        is_resumed = _is_password_of(user, _read(_pending_path(name)) or b"")
        # Safety: It may be the only copy of another password.
        if self._old and not (is_resumed or _is_password_of(user, self._old)):
            raise Refusal(
                f"{name} exists and does not hold a password of this user in {acl}, so nothing was changed. "
                "Choose another name, or delete the file if you no longer need it"
            )
        erased = _read(self._previous) if self._old else None
        if erased and erased != self._old:
            for owner in {**acl.users, new.name: new}.values():
                if _is_password_of(owner, erased):
                    who = shlex.quote(os.fsdecode(owner.name))
                    raise Refusal(
                        f"saving would erase {self._previous}, whose password is still valid for the user {who}, so "
                        "nothing was changed. When all clients use the newest password, run "
                        f"`kvnode user rotate {who} --finish` and try again, or save under another name"
                    )

    def write(self, password: bytes) -> None:
        """Save the password.

        The old password is kept, because a node accepts no other until it has the new ACL file. Raises Failure."""
        if self._old == b"":  # A shell's redirection leaves an empty file that anyone may read.
            with suppress(OSError):
                self._path.chmod(0o600)
        files = ({self._previous: self._old} if self._old else {}) | {self._path: password + b"\n"}
        write_files(files, replace=() if self._old is None else files)

    @contextmanager
    def pending(self, password: bytes) -> Iterator[None]:
        """Save the password once the block has given it to the user.

        Safety: An interrupted change can take effect later. The password therefore waits in FILE.pending, where the
        repeated command finds it."""
        path = _pending_path(self._path)
        is_new = not path.exists()
        write_files({path: password + b"\n"}, replace=[path])
        try:
            yield
        except Refusal:
            if is_new:
                path.unlink()
            raise
        except Failure as error:
            raise Failure(f"{error}. Until then, the new password is only in {path}") from None
        self.write(password)
        path.unlink()

    def describe(self) -> str:
        kept = f", and the old one in {self._previous}" if self._old else ""
        return f"Saved the password in {self._path}{kept}."


def pending_password(file: str | None, acl: Acl, name: bytes) -> bytes:
    """Return the password that an unfinished command generated for --save-password, or b"". Raises Refusal."""
    if file is None:
        return b""
    path = _pending_path(file)
    data = _read(path) or b""
    is_taken = any(_is_password_of(user, data) for user in acl.users.values() if user.name != name)
    if is_taken or not re.fullmatch(rb"([0-9a-f]{64}\n)?", data):
        raise Refusal(f"{path} is not from an unfinished change of this user; save the password under another name")
    return data.strip()


def refuse_unsaved_password(user: User) -> None:
    """Keep `rotate --finish` from leaving only the password of an unfinished command, which no client has yet."""
    for path in (*Path().glob("*.pending"), *Layout(Path()).operator.path.glob("*.pending")):
        if path.is_file() and _is_password_of(user, _read(path) or b""):
            raise Refusal(
                f"the last change of this password did not finish, so the new one is only in {path}. Repeat that "
                "command, and move the clients first"
            )


def _pending_path(file: str | Path) -> Path:
    return Path(f"{file}.pending")


def _read(path: Path) -> bytes | None:
    try:
        if not path.exists():
            return None
        if not path.is_file():
            raise Refusal(f"cannot save the password in {path}: it is not a regular file")
        with path.open("rb") as file:
            return file.read(16 * PASSWORD_BYTES_MAX)
    except OSError as error:
        raise Refusal(f"cannot read {path}: {error.strerror}") from None


def _is_password_of(user: User | None, data: bytes) -> bool:
    try:
        return user is not None and hash_password(parse_password(decode_file(data))) in user.hashes
    except ValueError:
        return False


def why_last_admin(acl: Acl, name: bytes, new: User | None) -> str:
    """Describe the admin commands that no user may run after a change, or return "". `new` is None for a removal.

    A default user that the file omits is an admin that can be lost, but it does not make up for another one, because
    a protected node refuses it. A file without users is new, and has no admin to lose."""
    old = acl.users.get(name, OPEN.by_name[DEFAULT] if name == DEFAULT and acl.users else None)
    remaining = {**acl.users, name: new}.values()

    def is_lost(*requests: list[bytes]) -> bool:
        return _may_run(old, *requests) and not any(_may_run(each, *requests) for each in remaining)

    lost = [command for command, request in ADMIN_REQUESTS.items() if is_lost(request)]
    if not lost and any(is_lost(request, [b"INFO"]) for request in ADMIN_REQUESTS.values()):
        lost = ["INFO together with the admin commands"]  # A tool sends both as one user.
    if not lost:
        return ""
    return (
        f"the user {os.fsdecode(name)} is the last admin: after this change, no user in {acl} may run "
        f"{' or '.join(lost)}"
    )


def is_admin(user: User) -> bool:
    return _may_run(user, [b"INFO"], *ADMIN_REQUESTS.values())


def _may_run(user: User | None, *requests: list[bytes]) -> bool:
    if user is None or not user.is_on or (user.needs_password and not user.hashes):
        return False
    return all(user.permissions.check(resolve(request), request) is None for request in requests)
