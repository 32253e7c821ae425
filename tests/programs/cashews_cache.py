"""cashews: https://github.com/Krukov/cashews"""

from __future__ import annotations

import asyncio
from collections import Counter

from cashews import RateLimitError, cache
from driver import SOCKET_TIMEOUT_S, URL, Expiry, equal, main

cache.setup(URL, suppress=False, socket_timeout=SOCKET_TIMEOUT_S)
calls: Counter[str] = Counter()


@cache(ttl="10m", key="load:{name}:{number}")
async def load(name: str, number: int) -> tuple[str, int]:
    calls[name] += 1
    return name, number


@cache.locked(ttl="30s", key="load_once:{name}")
@cache(ttl="10m", key="once:{name}")
async def load_once(name: str) -> str:
    calls[name] += 1
    return name


@cache.rate_limit(limit=5, period="10m", key="ask:{name}")
async def ask(name: str) -> str:
    return name


@cache.rate_limit(limit=2, period="1s", key="ask_again:{name}")
async def ask_again(name: str) -> str:
    return name


async def functions(name: str) -> None:
    for number in range(20):
        equal((await load(name, number), await load(name, number)), ((name, number),) * 2)
    equal(calls[name], 20)
    await cache.delete_match(f"load:{name}:*")
    equal((await load(name, 1), calls[name]), ((name, 1), 21))
    other = f"{name}:once"
    equal(await asyncio.gather(*(load_once(other) for _ in range(5))), [other] * 5)
    equal(calls[other], 1)


async def values(name: str) -> None:
    equal(await cache.set(name, {"a": [1, 2]}, expire="10m"), True)
    equal(await cache.get(name), {"a": [1, 2]})
    equal(await cache.set(name, "other", exist=False), False)
    equal(await cache.exists(name), True)
    assert 300 < await cache.get_expire(name) <= 600
    equal(await cache.delete(name), True)
    equal(await cache.get_or_set(name, "computed", expire=60), "computed")
    for number in range(1, 31):
        equal(await cache.incr(f"{name}:counter", expire=60), number)


async def many(name: str) -> None:
    pairs = {f"{name}:{number}": number for number in range(50)}
    await cache.set_many(pairs, expire=60)
    equal(await cache.get_many(*pairs), tuple(range(50)))
    equal({key: value async for key, value in cache.get_match(f"{name}:*")}, pairs)
    await cache.delete_many(f"{name}:1", f"{name}:2")
    equal(len([key async for key in cache.scan(f"{name}:*")]), 48)


async def lock(name: str) -> None:
    """The lock protects a read-modify-write counter."""
    await cache.set(name, 0)

    async def count() -> None:
        async with cache.lock(f"{name}:lock", expire="10s"):
            await cache.set(name, await cache.get(name) + 1)

    await asyncio.gather(*(count() for _ in range(5)))
    equal(await cache.get(name), 5)


async def is_allowed(name: str) -> bool:
    try:
        return await ask_again(name) == name
    except RateLimitError:
        return False


async def limits(name: str) -> None:
    for _ in range(5):
        equal(await ask(name), name)
    try:
        await ask(name)
    except RateLimitError:
        equal(await ask(f"{name}:other"), f"{name}:other")
    else:
        raise AssertionError("it was asked too often")
    expiry = Expiry(1)
    equal([await is_allowed(name), await is_allowed(name)], [True, True])
    while expiry.is_pending(await is_allowed(name), False, True):
        pass


async def expiry(name: str) -> None:
    expiry = Expiry(0.5)
    await cache.set(name, "value", expire=0.5)
    while expiry.is_pending(await cache.get(name), "value", None):
        pass


async def clear(name: str) -> None:
    await cache.set(name, "value")
    await cache.clear()
    equal(await cache.get(name), None)


main(functions, values, many, lock, limits, expiry, clear)
