"""The access state of a process. It outlives each node, so it also covers clients while the log is read or repaired."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from kvnode.access.denials import DenialLog
from kvnode.access.throttle import Throttle
from kvnode.access.users import OPEN, User, Users
from kvnode.reply import CommandError

TOO_MANY_GUESSES: Final = "too many wrong passwords for this user from this address; try again later"


class Throttled(CommandError):
    """The password was not checked. A running node tries the command again until it times out."""


class Access:
    """The runtime replaces `users` when a file changes, and then posts USERS_CHANGED to the node."""

    def __init__(
        self,
        users: Users = OPEN,
        reload_users: Callable[[], None] = lambda: None,
        runtime_fields: Callable[[], Iterable[tuple[str, object]]] = tuple,
    ) -> None:
        self.users = users
        self.denials = DenialLog()
        self.throttle = Throttle()
        self.reload_users = reload_users
        """Reads the users' files at once, for ACL LOAD. Raises AclError."""
        self.runtime_fields = runtime_fields
        """Returns the INFO fields about TLS and reloads."""

    def authenticate(self, address: str, name: bytes, password_hash: str, now_ms: float) -> User | None:
        """Return the user, or None if the password is wrong. `address` is the client's. Raises Throttled.

        Safety: The client port and the HTTP port share the throttle, so a second port gives no further guesses."""
        source = address.rpartition(":")[0], name if name in self.users.by_name else b""
        if not self.throttle.allows(source, password_hash, now_ms):
            raise Throttled(f"ERR {TOO_MANY_GUESSES}")
        user = self.users.find(name, password_hash)
        if user is None:
            self.throttle.add_failure(source, password_hash, now_ms)
        return user

    def name_to_log(self, name: bytes, password: bytes) -> bytes:
        """Return the user name of a failed login for ACL LOG. It is hidden if it is probably the password."""
        are_swapped = name not in self.users.by_name and (not password or password in self.users.by_name)
        return b"(hidden)" if are_swapped else name
