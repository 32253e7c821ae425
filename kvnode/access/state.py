"""The access state of a process. It outlives each node, so it also covers clients while the log is read or repaired."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from kvnode.access.denials import DenialLog
from kvnode.access.throttle import Source, Throttle
from kvnode.access.users import OPEN, User, Users
from kvnode.reply import CommandError

TOO_MANY_GUESSES: Final = "too many wrong passwords for this user from this address; try again later"


class Throttled(CommandError):
    """The password was not checked. A running node tries the command again until it times out."""


class Access:
    """The users of a process, with its recent denials and failed logins.

    The runtime replaces the local `users` when a file changes, and then posts USERS_CHANGED to the node.

    The node replaces `cluster_users`, which is None while it does not know them (node/cluster/cluster_users.py)."""

    def __init__(
        self,
        users: Users = OPEN,
        reload_users: Callable[[], None] = lambda: None,
        runtime_fields: Callable[[], Iterable[tuple[str, object]]] = tuple,
    ) -> None:
        self.users = users
        self.cluster_users: dict[bytes, User] | None = None
        self.denials = DenialLog()
        self.throttle = Throttle()
        self.reload_users = reload_users
        """Reads the users' files at once, for ACL LOAD. Raises AclError."""
        self.runtime_fields = runtime_fields
        """Returns the INFO fields about TLS and reloads."""

    def get(self, name: bytes) -> User | None:
        """Safety: A local user hides a cluster user of the same name, so nothing in the log can lock out the admin."""
        return self.users.by_name.get(name) or (self.cluster_users or {}).get(name)

    def all_users(self) -> dict[bytes, User]:
        return (self.cluster_users or {}) | self.users.by_name

    def find(self, name: bytes, password_hash: str) -> User | None:
        """Return the user that these credentials identify."""
        user = self.get(name)
        return user if user is not None and user.accepts(password_hash) else None

    def is_throttled(self, address: str, name: bytes, password_hash: str, now_ms: float) -> bool:
        return not self.throttle.allows(self._source(address, name), password_hash, now_ms)

    def _source(self, address: str, name: bytes) -> Source:
        return address.rpartition(":")[0], b"" if self.get(name) is None else name

    def authenticate(self, address: str, name: bytes, password_hash: str, now_ms: float) -> User | None:
        """Return the user, or None if the password is wrong. `address` is the client's. Raises Throttled.

        Safety: The client port and the HTTP port share the throttle, so a second port gives no further guesses."""
        if self.is_throttled(address, name, password_hash, now_ms):
            raise Throttled(f"ERR {TOO_MANY_GUESSES}")
        user = self.find(name, password_hash)
        if user is None:
            self.throttle.add_failure(self._source(address, name), password_hash, now_ms)
        return user

    def name_to_log(self, name: bytes, password: bytes) -> bytes:
        """Return the user name of a failed login for ACL LOG. It is hidden if it is probably the password."""
        are_swapped = self.get(name) is None and (not password or self.get(password) is not None)
        return b"(hidden)" if are_swapped else name
