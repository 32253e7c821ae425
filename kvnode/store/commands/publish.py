"""PUBLISH and SPUBLISH. A message is a log entry, so it commits or rolls back with its transaction or script."""

from __future__ import annotations

from kvnode.reply import Reply
from kvnode.store.commands.spec import WRITE, command
from kvnode.store.evaluation import Evaluation


@command("PUBLISH channel message", WRITE, "Send a message to the subscribers on all nodes, and return their number")
def publish(store: Evaluation, args: list[bytes]) -> Reply:
    return _log(store, "PUBLISH", args[1], args[2])


@command("SPUBLISH shardchannel message", WRITE, "Send a message to the subscribers of a shard channel on all nodes")
def spublish(store: Evaluation, args: list[bytes]) -> Reply:
    return _log(store, "SPUBLISH", args[1], args[2])


def _log(store: Evaluation, verb: str, channel: bytes, message: bytes) -> int:
    """Safety: A message is logged even if no subscriber is known, because the counts lag behind the subscriptions."""
    store.limits.check_channel(channel)
    store.limits.check_value_bytes(len(message))
    store.take((verb, channel, message))
    return store.count_subscribers(channel, verb == "SPUBLISH")
