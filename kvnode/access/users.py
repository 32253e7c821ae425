"""A node's users, and how they authenticate."""

from __future__ import annotations

from dataclasses import dataclass
from hashlib import sha256
from hmac import compare_digest
from typing import Final

from kvnode.access.permissions import UNRESTRICTED, Permissions

DEFAULT: Final = b"default"


def hash_password(password: bytes) -> str:
    """Return the SHA-256 in hex, as Redis's ACL files hold it. A slow hash would block the event loop."""
    return sha256(password).hexdigest()


@dataclass(frozen=True, slots=True)
class User:
    """A user's name, passwords and permissions.

    A *local user* comes from a node's files, and a *cluster user* from the log.

    `fingerprint` is empty for a local user. Otherwise it changes with the user's passwords and rules."""

    name: bytes
    is_on: bool
    needs_password: bool
    hashes: tuple[str, ...]
    permissions: Permissions
    fingerprint: bytes = b""

    def accepts(self, password_hash: str) -> bool:
        """Whether the user may log in with this password. The hash is "" for a connection that gave none."""
        matches = [compare_digest(each, password_hash) for each in self.hashes]
        return self.is_on and (not self.needs_password or any(matches))


@dataclass(frozen=True, slots=True)
class Users:
    """The local users, who include `default`. `is_default_implicit`: no file or password defines it, so it is open."""

    by_name: dict[bytes, User]
    is_default_implicit: bool = False

    @property
    def anonymous(self) -> User | None:
        """The user of a connection that has not authenticated, or None if it must do so."""
        user = self.by_name[DEFAULT]
        return user if user.accepts("") else None


OPEN: Final = Users({DEFAULT: User(DEFAULT, True, False, (), UNRESTRICTED)}, is_default_implicit=True)
"""The users of a node without a password or an ACL file."""
