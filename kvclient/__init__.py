"""The kvnode client: a library for synchronous and asyncio programs, a shell, and one-shot commands.

    with KVClient(["127.0.0.1:3000", "127.0.0.1:3001"]) as client:
        client.set("greeting", "hello")
        client.get("greeting")          # b"hello"

The client sends commands to any node over the Redis protocol. If a node fails, the client retries on another node, but
only when a retry cannot apply a write twice.
"""

from kvclient.calls import NodeStatus
from kvclient.client import AsyncKVClient, KVClient
from kvclient.errors import CommandError, KVError, NoSuchKey, NotApplied, SubscriptionLost, Unknown
from kvclient.subscription import AsyncSubscription, Message, Subscription
from kvclient.wire import Timeouts

__all__ = [
    "AsyncKVClient",
    "AsyncSubscription",
    "CommandError",
    "KVClient",
    "KVError",
    "Message",
    "NoSuchKey",
    "NodeStatus",
    "NotApplied",
    "Subscription",
    "SubscriptionLost",
    "Timeouts",
    "Unknown",
]
