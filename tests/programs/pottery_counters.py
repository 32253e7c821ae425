"""pottery's HyperLogLog: https://github.com/brainix/pottery

The expected estimates are those of Redis 7.0.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

import redis
from driver import HOST, PORT, SOCKET_TIMEOUT_S, equal, main
from pottery import HyperLogLog

client = redis.Redis(host=HOST, port=PORT, socket_timeout=SOCKET_TIMEOUT_S)


def retried(call: Callable[..., Any], *args: object) -> Any:
    """pottery writes under WATCH and leaves retries to its caller. A leader change aborts such a transaction."""
    for _ in range(3):
        with suppress(redis.WatchError):
            return call(*args)
    return call(*args)


def new_counter(key: str, elements: Iterable[int] = ()) -> HyperLogLog:
    return retried(partial(HyperLogLog, elements, redis=client, key=key))


def visitors(name: str) -> None:
    counter = new_counter(name)
    for number in range(20):
        retried(counter.add, f"user {number}")
        equal(len(counter), number + 1)
    equal(retried(lambda: list(counter.contains_many("user 3", "stranger"))), [True, False])
    counter.clear()
    equal(len(counter), 0)


def union(name: str) -> None:
    """A sparse and a dense counter share some elements."""
    sparse = new_counter(f"{name}:sparse", range(500))
    dense = new_counter(f"{name}:dense", range(250, 3_000))
    both = retried(partial(sparse.union, dense, redis=client, key=name))
    equal([len(sparse), len(dense), len(both)], [503, 2747, 3004])
    for counter in (sparse, dense, both):
        counter.clear()


main(visitors, union)
