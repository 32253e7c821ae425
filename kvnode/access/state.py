"""The access state of a process. It outlives each node, so it also covers clients while the log is read or repaired."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from kvnode.access.denials import DenialLog
from kvnode.access.throttle import Throttle
from kvnode.access.users import OPEN, Users


class Access:
    """The runtime replaces `users` when a file changes, and then posts `on_client_users_changed` to the node."""

    def __init__(self, users: Users = OPEN) -> None:
        self.users = users
        self.denials = DenialLog()
        self.throttle = Throttle()
        self.reload_users: Callable[[], None] = lambda: None
        """Reads the users' files at once, for ACL LOAD. Raises AclError."""
        self.runtime_fields: Callable[[], Iterable[tuple[str, object]]] = tuple
        """Returns the INFO fields about TLS and reloads."""
