"""redis-py's Lock: https://redis.readthedocs.io/en/stable/lock.html"""

from __future__ import annotations

import redis
from driver import HOST, PORT, SOCKET_TIMEOUT_S, Expiry, equal, main, run_concurrently
from redis.exceptions import LockError, LockNotOwnedError

client = redis.Redis(host=HOST, port=PORT, socket_timeout=SOCKET_TIMEOUT_S, decode_responses=True)


def exclusion(name: str) -> None:
    """The lock protects a read-modify-write counter."""

    def count() -> None:
        for _ in range(5):
            with client.lock(f"{name}:lock", timeout=10, sleep=0.002, blocking_timeout=60):
                client.set(name, int(client.get(name) or 0) + 1)

    run_concurrently(4, count)
    equal(client.get(name), "20")
    equal(client.exists(f"{name}:lock"), 0)


def ownership(name: str) -> None:
    mine, other = client.lock(name, timeout=60), client.lock(name, timeout=60)
    equal(mine.acquire(), True)
    equal(other.acquire(blocking=False), False)
    equal((mine.locked(), mine.owned(), other.owned()), (True, True, False))
    equal(mine.extend(60), True)
    assert 60 < client.ttl(name) <= 120
    equal(mine.reacquire(), True)
    assert client.ttl(name) <= 60
    mine.release()
    equal(other.acquire(blocking=False), True)
    other.release()
    try:
        other.release()
    except LockError:
        equal(client.exists(name), 0)
    else:
        raise AssertionError("a lock was released twice")


def expiry(name: str) -> None:
    """Another client can acquire a lock once it has expired."""
    lost, other = client.lock(name, timeout=0.5), client.lock(name, timeout=60)
    expiry = Expiry(0.5)
    equal(lost.acquire(), True)
    while expiry.is_pending(other.acquire(blocking=False), False, True):
        pass
    try:
        lost.release()
    except LockNotOwnedError:
        equal(other.owned(), True)
    else:
        raise AssertionError("another's lock was released")
    other.release()


main(exclusion, ownership, expiry)
