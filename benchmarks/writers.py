"""The redis-py clients of the failover benchmark, and the threads that write with them.

redis-py's own retries are off, so that every failure is counted and no backoff adds to the time without writes.
"""

from __future__ import annotations

import secrets
import threading
import time
from collections.abc import Sequence
from itertools import count, pairwise
from typing import Any, Self

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from benchmarks.keys import value_length
from benchmarks.systems.processes import HOST
from benchmarks.systems.sentinel import SERVICE

PAUSE_SECONDS = 0.005
SENTINEL_TIMEOUT_SECONDS = 0.25
"""A Sentinel client looks for a new primary only when its connection fails, so it needs a short timeout."""
DIRECT_TIMEOUT_SECONDS = 5.0
"""This is redis-py's default. A client with one address gains nothing from giving up early."""


def sentinel_client(ports: Sequence[int]) -> redis.Redis:
    """Create a client that asks the Sentinels at `ports`, in order, for the primary. It bypasses the proxies."""
    options = _options(SENTINEL_TIMEOUT_SECONDS)
    addresses = [(HOST, port) for port in ports]
    sentinel = redis.Sentinel(  # type: ignore[no-untyped-call]
        addresses, sentinel_kwargs=options, force_master_ip=HOST, **options
    )
    client: redis.Redis = sentinel.master_for(SERVICE)  # type: ignore[no-untyped-call]
    return client


def direct_client(port: int) -> redis.Redis:
    """Create a client that knows only one server."""
    return redis.Redis(HOST, port, **_options(DIRECT_TIMEOUT_SECONDS))


def _options(timeout_seconds: float) -> dict[str, Any]:
    timeouts = {"socket_timeout": timeout_seconds, "socket_connect_timeout": timeout_seconds}
    return {**timeouts, "retry": Retry(NoBackoff(), 0)}


class Writer:
    """A thread that sets one new key at a time until the context exits. It never repeats a failed write.

    If `waits` is true, a write counts as acknowledged only once `WAIT 1` has confirmed that a replica has it.
    """

    def __init__(self, client: redis.Redis, *, waits: bool = False) -> None:
        self.run = secrets.token_hex(8)
        self.acknowledged: dict[int, float] = {}
        """The time of each acknowledgment, by the number of the write."""
        self.errors = 0
        self._last_sent_at = 0.0
        """When the latest acknowledged write was sent."""
        self._client = client
        self._waits = waits
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._write)

    def key(self, number: int) -> str:
        return f"{self.run}:{number:012d}"

    def value(self, number: int) -> bytes:
        """Return a value in the format that proof.py searches for."""
        return f"{self.key(number)}:".ljust(value_length(number), "x").encode()

    def has_written(self, since: float) -> bool:
        """Return whether a write that was sent after `since` has been acknowledged."""
        return self._last_sent_at > since

    def longest_gap_seconds(self) -> float:
        """Return the longest time between two acknowledgments."""
        return max(later - earlier for earlier, later in pairwise(self.acknowledged.values()))

    def count_lost(self, primary: redis.Redis) -> int:
        """Return the number of acknowledged writes whose value `primary` does not have."""
        found = primary.mget([self.key(number) for number in self.acknowledged])
        return sum(value != self.value(number) for number, value in zip(self.acknowledged, found, strict=True))

    def _write(self) -> None:
        for number in count():
            if self._is_over.wait(PAUSE_SECONDS):
                return
            sent_at = time.monotonic()
            try:
                self._set(number)
            except redis.RedisError:
                self.errors += 1
            else:
                self.acknowledged[number] = time.monotonic()
                self._last_sent_at = sent_at

    def _set(self, number: int) -> None:
        if not self._waits:
            self._client.set(self.key(number), self.value(number))
            return
        pipeline = self._client.pipeline(transaction=False)
        pipeline.set(self.key(number), self.value(number))
        pipeline.wait(1, 0)
        _, replicas = pipeline.execute()
        if not replicas:
            raise redis.RedisError("no replica confirmed the write")

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self._thread.join()
        self._client.close()


def summarize(writers: Sequence[Writer], primary: redis.Redis) -> dict[str, float]:
    """Return the figures of writers that have stopped. The time without writes is that of the worst affected one."""
    return {
        "gap_seconds": max(writer.longest_gap_seconds() for writer in writers),
        "writes": sum(len(writer.acknowledged) for writer in writers),
        "lost": sum(writer.count_lost(primary) for writer in writers),
        "errors": sum(writer.errors for writer in writers),
    }
