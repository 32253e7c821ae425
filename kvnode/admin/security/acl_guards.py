"""Keeps `kvnode user` from erasing the only copy of a password, or removing the last admin by accident."""

from __future__ import annotations

import os
import shlex
from contextlib import suppress
from pathlib import Path

from kvnode.access.users import DEFAULT, OPEN, User, hash_password
from kvnode.admin.errors import Refusal
from kvnode.admin.security.acl_file import AclFile
from kvnode.admin.security.secret_files import write_files
from kvnode.config.parsing import PASSWORD_BYTES_MAX, decode_file, parse_password
from kvnode.store.command_table import resolve

ADMIN_REQUESTS = {
    "BGSAVE": [b"BGSAVE"],
    "CONFIG SET": [b"CONFIG", b"SET", b"name", b"value"],
    "FAILOVER": [b"FAILOVER"],
}
"""The commands with which the `kvnode` tools administer a cluster."""


class PasswordFile:
    """The file of --save-password. `new` is the user after the change.

    Raises Refusal if the file has anything but a password of this user, or if saving would erase a valid password."""

    def __init__(self, name: str, acl: AclFile, new: User) -> None:
        if name.strip() in ("", "-"):
            raise Refusal("--save-password needs the name of a file; without the option, the password is printed")
        self._path, self._previous = Path(name), Path(f"{name}.previous")
        if os.path.realpath(acl.path) in map(os.path.realpath, (self._path, self._previous)):
            raise Refusal(f"{acl.path} is the ACL file; save the password under another name")
        user = acl.users.get(new.name)
        self._old = _read(self._path)
        if self._old and not _is_password_of(user, self._old):  # Safety: It may be the only copy of another password.
            raise Refusal(
                f"{name} exists and does not hold a password of this user in {acl.path}, so nothing was changed. "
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
        """The old password is kept, because a node accepts no other until it has the new ACL file. Raises Failure."""
        if self._old == b"":  # A shell's redirection leaves an empty file that anyone may read.
            with suppress(OSError):
                self._path.chmod(0o600)
        files = ({self._previous: self._old} if self._old else {}) | {self._path: password + b"\n"}
        write_files(files, replace=() if self._old is None else files)

    def describe(self) -> str:
        kept = f", and the old one in {self._previous}" if self._old else ""
        return f"Saved the password in {self._path}{kept}."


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


def why_last_admin(acl: AclFile, name: bytes, new: User | None) -> str:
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
        f"the user {os.fsdecode(name)} is the last admin: after this change, no user in {acl.path} may run "
        f"{' or '.join(lost)}"
    )


def _may_run(user: User | None, *requests: list[bytes]) -> bool:
    if user is None or not user.is_on or (user.needs_password and not user.hashes):
        return False
    return all(user.permissions.check(resolve(request), request) is None for request in requests)
