"""Decides whether a user may run a request."""

from __future__ import annotations

from typing import Final

from kvnode.access.denials import Denial
from kvnode.store.commands.spec import CommandSpec


class Permissions:
    """`text` is the canonical form of the rules, without the user's name, state and passwords."""

    def __init__(self, text: bytes, is_unrestricted: bool) -> None:
        self.text = text
        self.is_unrestricted = is_unrestricted

    def allows_quickly(self, args: list[bytes]) -> bool:
        """The hot path: return True if an unresolved request is certainly allowed, and False if `check` must decide."""
        raise NotImplementedError

    def check(self, spec: CommandSpec, args: list[bytes]) -> Denial | None:
        """Return why a request is denied, or None if it is allowed. `spec` is `resolve(args)`."""
        raise NotImplementedError


UNRESTRICTED: Final = Permissions(b"~* &* +@all", True)
