"""The kvnode client: a library for synchronous and asyncio programs, a shell, and one-shot commands.

    with KVClient(["127.0.0.1:3000", "127.0.0.1:3001"]) as client:
        client.set("greeting", "hello")
        client.get("greeting")          # b"hello"

The client sends commands to any node over the Redis protocol. If a node fails, the client retries on another node, but
only when a retry cannot apply a write twice.

PYTEST_DONT_REWRITE keeps pytest from warning if a program imports this package first.
"""

from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING

from kvclient import moved_modules  # noqa: F401 - importing it registers the old module names

if TYPE_CHECKING:
    from kvclient.calls import NodeStatus
    from kvclient.client import AsyncKVClient, KVClient
    from kvclient.errors import (
        AuthenticationError,
        CommandError,
        Compacted,
        Diverged,
        KVError,
        NoSuchKey,
        NotApplied,
        PermissionDenied,
        SubscriptionLost,
        TLSError,
        Unknown,
        WrongCluster,
    )
    from kvclient.feed import AsyncChangeFeed, Change, ChangeFeed, ChangePage
    from kvclient.subscription import AsyncSubscription, Message, Subscription
    from kvclient.tls import TLS
    from kvclient.wire import Timeouts

__all__ = [
    "TLS",
    "AsyncChangeFeed",
    "AsyncKVClient",
    "AsyncSubscription",
    "AuthenticationError",
    "Change",
    "ChangeFeed",
    "ChangePage",
    "CommandError",
    "Compacted",
    "Diverged",
    "KVClient",
    "KVError",
    "Message",
    "NoSuchKey",
    "NodeStatus",
    "NotApplied",
    "PermissionDenied",
    "Subscription",
    "SubscriptionLost",
    "TLSError",
    "Timeouts",
    "Unknown",
    "WrongCluster",
]

if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """Import the public names and the modules on first use, because a node needs only the tables of key names."""
        if name in __all__:
            for module in ("errors", "tls", "wire", "calls", "feed", "subscription", "client"):
                if name in (names := vars(import_module(f"kvclient.{module}"))):
                    return globals().setdefault(name, names[name])
        if name.isidentifier() and not name.startswith("_") and find_spec(f"kvclient.{name}"):
            return import_module(f"kvclient.{name}")
        raise AttributeError(f"module 'kvclient' has no attribute {name!r}")

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})
