"""Reads and writes Redis's ACL syntax."""

from __future__ import annotations

from typing import Final

from kvnode.access.permissions import Permissions
from kvnode.access.users import User

FILE_BYTES_MAX: Final = 1024 * 1024


class AclError(ValueError):
    """The users cannot be loaded. The message names the cause and never contains a password."""


def parse_users(data: bytes) -> dict[bytes, User]:
    """Parse an ACL file, which need not define the default user. Raises AclError with the number of the line."""
    raise NotImplementedError


def parse_permissions(text: bytes) -> Permissions:
    """Parse `Permissions.text`. Raises AclError."""
    raise NotImplementedError


def describe(user: User) -> bytes:
    """Return the user's line as ACL LIST shows it."""
    raise NotImplementedError
