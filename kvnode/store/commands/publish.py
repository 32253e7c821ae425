"""PUBLISH and SPUBLISH. A message is a log entry, so it commits or rolls back with its transaction or script."""

from __future__ import annotations

from typing import Final

from kvnode.reply import CommandError, Reply
from kvnode.store import events
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.spec import command

SENTINEL_CHANNELS: Final = frozenset(
    b"""+switch-master switch-master +slave +replica +sentinel +sdown -sdown +odown -odown +tilt -tilt +reboot +set
    +monitor -monitor +reset-master +new-epoch +vote-for-leader +try-failover +elected-leader +selected-slave
    +promoted-slave +convert-to-slave +fix-slave-config +role-change -role-change +config-update-from -dup-sentinel
    +redirect-to-master +sentinel-address-switch +sentinel-address-update +sentinel-invalid-addr +slave-reconf-sent
    +slave-reconf-sent-be -slave-reconf-sent-timeout +slave-reconf-inprog +slave-reconf-done +replica-reconf-done
    +failover-state-select-slave +failover-state-send-slaveof-noone +failover-state-wait-promotion
    +failover-state-reconf-slaves +failover-end +failover-end-for-timeout -failover-abort-not-elected
    -failover-abort-no-good-slave -failover-abort-slave-timeout""".split()
)
"""The channels of Redis Sentinel's events, and the other spellings that its clients subscribe to.

Safety: Only the node publishes on these. A client would log in at any server that a forged event names."""


@command(
    "PUBLISH channel message", "write fast", "Send a message to the subscribers on all nodes, and return their number"
)
def publish(store: Evaluation, args: list[bytes]) -> Reply:
    if args[1] in SENTINEL_CHANNELS:
        raise CommandError(f"ERR the channel '{args[1].decode()}' is reserved for Sentinel's events")
    if args[1] == events.DROPPED:  # Safety: A client could otherwise disconnect the subscribers of other users.
        raise CommandError(f"ERR the channel '{args[1].decode()}' is reserved for keyspace notifications")
    return _log(store, "PUBLISH", args[1], args[2])


@command(
    "SPUBLISH shardchannel message", "write fast", "Send a message to the subscribers of a shard channel on all nodes"
)
def spublish(store: Evaluation, args: list[bytes]) -> Reply:
    return _log(store, "SPUBLISH", args[1], args[2])


def _log(store: Evaluation, verb: str, channel: bytes, message: bytes) -> int:
    """Safety: A message is logged even if no subscriber is known, because the counts lag behind the subscriptions."""
    store.limits.check_channel(channel)
    store.limits.check_value_bytes(len(message))
    store.apply((verb, channel, message))
    return store.host.count_subscribers(channel, verb == "SPUBLISH")
