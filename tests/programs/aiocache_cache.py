"""aiocache: https://aiocache.aio-libs.org"""

from __future__ import annotations

import logging
from collections import Counter

from aiocache import Cache, cached, cached_stampede
from aiocache.lock import OptimisticLock, OptimisticLockError
from aiocache.serializers import PickleSerializer
from driver import HOST, PORT, SOCKET_TIMEOUT_S, Expiry, equal, logged_errors, main

where = {"endpoint": HOST, "port": PORT, "timeout": SOCKET_TIMEOUT_S}
cache = Cache(Cache.REDIS, namespace="main", **where)
calls: Counter[str] = Counter()


class ErrorCollector(logging.Handler):
    """The decorators only log the cache's errors, and then call the function."""

    def emit(self, record: logging.LogRecord) -> None:
        if record.exc_info and record.exc_info[1]:
            logged_errors.append(record.exc_info[1])


logging.getLogger("aiocache").addHandler(ErrorCollector())


@cached(ttl=60, cache=Cache.REDIS, serializer=PickleSerializer(), namespace="functions", **where)
async def load(name: str, number: int) -> tuple[str, int]:
    calls[name] += 1
    return name, number


@cached_stampede(lease=30, ttl=60, cache=Cache.REDIS, namespace="functions", **where)
async def load_once(name: str) -> str:
    calls[name] += 1
    return name


async def functions(name: str) -> None:
    for number in range(20):
        equal((await load(name, number), await load(name, number)), ((name, number),) * 2)
    equal(calls[name], 20)
    # Call sequentially, because concurrent callers in one process break aiocache's lock table with any server.
    for _ in range(5):
        equal(await load_once(f"{name}:once"), f"{name}:once")
    equal(calls[f"{name}:once"], 1)


async def values(name: str) -> None:
    equal(await cache.set(name, {"a": [1, 2]}, ttl=60), True)
    equal(await cache.get(name), {"a": [1, 2]})
    try:
        await cache.add(name, "other")
    except ValueError:
        equal(await cache.exists(name), True)
    else:
        raise AssertionError("a key that is there was added")
    equal(await cache.delete(name), 1)
    equal(await cache.add(name, "first", ttl=60), True)
    equal(await cache.expire(name, 0), True)
    for number in range(1, 31):
        equal(await cache.increment(f"{name}:counter"), number)


async def many(name: str) -> None:
    pairs = [(f"{name}:{number}", number) for number in range(50)]
    equal(await cache.multi_set(pairs), True)
    equal(await cache.multi_set(pairs, ttl=60), True)
    equal(await cache.multi_get([key for key, _ in pairs]), [*range(50)])
    equal(await cache.clear(namespace="main"), True)
    equal(await cache.multi_get([key for key, _ in pairs]), [None] * 50)


async def lock(name: str) -> None:
    await cache.set(name, 10)
    async with OptimisticLock(cache, name) as lock:
        await lock.cas(11)
    equal(await cache.get(name), 11)
    try:
        async with OptimisticLock(cache, name) as lock:
            await cache.set(name, "another's")
            await lock.cas("mine")
    except OptimisticLockError:
        equal(await cache.get(name), "another's")
    else:
        raise AssertionError("what another has changed was overwritten")


async def expiry(name: str) -> None:
    for ttl in (1, 0.5):
        expiry = Expiry(ttl)
        await cache.set(name, "value", ttl=ttl)
        while expiry.is_pending(await cache.get(name), "value", None):
            pass


main(functions, values, many, lock, expiry)
