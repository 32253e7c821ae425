"""Checks the collection workloads and the subscribers after a round. Each check raises Violation, as in checks.py."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import redis

from tests.checker import collection_log, collection_models, subscribers
from tests.checker.collection_models import PUBLISHES, evaluate, key_in, name_of, normalize, words
from tests.checker.collection_workloads import PREFIX, WHOLE
from tests.checker.history import OK, History, Operation
from tests.support.cluster.harness import Cluster, eventually
from tests.torture.checks import FAULTS_SHOWN, Entries, require
from tests.torture.collection_clients import DATABASES, Collected

DELIVERY_S = 20.0
READ_BY_WORKLOAD = {b"queues": "LRANGE", b"sets": "SMEMBERS", b"sortedsets": "ZRANGE", b"streams": "XRANGE"}


def check_history(history: History, new_from: int, entries: Entries) -> None:
    """Run C1 on the whole history, and C2 on the operations from `new_from` on, which have keys of their own."""
    check_against_log(history, entries)
    verdict = collection_models.check(history[new_from:])
    require(verdict.is_linearizable, f"C2 of collections: {verdict}")


def check_against_log(history: History, entries: Entries) -> None:
    verdict = collection_log.check(history, entries)
    require(verdict.is_linearizable, f"C1 of collections: {verdict}")


def check_subscribers(collected: Collected, entries: Entries, timeout_s: float = DELIVERY_S) -> None:
    """Nobody publishes any more, but messages may still be in flight."""
    order, history = collection_log.messages_in(entries), collected.recorder.history()

    def faults() -> list[str]:
        return subscribers.faults(list(collected.subscriptions), order, history)

    with suppress(AssertionError):
        eventually(lambda: not faults(), "the subscribers have all messages", timeout_s)
    found = faults()
    require(not found, f"subscribers: {found[:FAULTS_SHOWN]}")


def check_values(cluster: Cluster, entries: Entries) -> None:
    """Each node's own copy of each database has the keys and values that replaying the log gives."""
    state = collection_log.state_after(entries)
    for database in DATABASES:
        keys = sorted(key for key in state if key.startswith(key_in(database, b"")))
        reads = [*map(_whole_read, keys)]
        for id in cluster.ids:
            with _plain_client(cluster, id, database) as client:
                client.execute_command("READONLY")
                different = set(client.execute_command("KEYS", PREFIX + b"*")) ^ set(map(name_of, keys))
                require(not different, f"{id} and the log differ in the keys {different} of database {database}")
                for read in reads:
                    found = normalize(read.kind, client.execute_command(*words(read.kind, read.key, read.argument)))
                    expected, _ = evaluate(state.get, read)
                    require(found == expected, f"{id} has {found} in {read.key!r}, but the log gives {expected}")


def _whole_read(key: bytes) -> Operation:
    kind = READ_BY_WORKLOAD[key.split(b":")[-2]]
    return Operation("checker", kind, key, WHOLE[kind], 0, 0, OK)


def _plain_client(cluster: Cluster, id: str, database: int) -> Any:
    """Return a client with one connection, which does not convert replies."""
    client = cluster.client(id, db=database, single_connection_client=True)
    client.response_callbacks.clear()
    return client


def flush_last_database(cluster: Cluster, collected: Collected) -> None:
    """Run FLUSHDB while the clients are paused. The next round's checks expect the other database to keep its keys."""
    start = key_in(DATABASES[-1], b"")
    used = (operation.keys for operation in collected.recorder.history() if operation.kind not in PUBLISHES)
    keys = tuple(sorted({key for each in used for key in each if key.startswith(start)}))
    if not keys:
        return
    with suppress(redis.RedisError), _plain_client(cluster, cluster.ids[0], DATABASES[-1]) as client:
        client.execute_command("CLIENT", "REPLYSEQ", "ON")
        ticket = collected.recorder.invoke(f"flush of {len(keys)} keys", "FLUSHDB", keys, ())
        seq, reply = client.execute_command("FLUSHDB")
        if not isinstance(reply, redis.RedisError):
            collected.recorder.answer(ticket, reply, seq)
