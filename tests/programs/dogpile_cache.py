"""dogpile.cache: https://dogpilecache.sqlalchemy.org"""

from __future__ import annotations

from collections import Counter

from dogpile.cache import make_region
from dogpile.cache.api import NO_VALUE
from driver import SOCKET_TIMEOUT_S, URL, Expiry, equal, main, run_concurrently

calls: Counter[str] = Counter()
arguments = {
    "url": URL,
    "socket_timeout": SOCKET_TIMEOUT_S,
    "redis_expiration_time": 7200,
    "distributed_lock": True,
    "thread_local_lock": False,
    "lock_timeout": 30,
    "lock_sleep": 0.01,
}
region = make_region().configure("dogpile.cache.redis", expiration_time=3600, arguments=arguments)
brief = make_region().configure("dogpile.cache.redis", arguments=arguments | {"redis_expiration_time": 1})


@region.cache_on_arguments()
def load(name: str, number: int) -> list[object]:
    calls[name] += 1
    return [name, number]


def functions(name: str) -> None:
    """The lock lets only one of several concurrent callers compute the value."""
    run_concurrently(5, lambda: equal(load(name, 1), [name, 1]))
    equal(calls[name], 1)
    for number in range(20):
        equal((load(name, number), load(name, number)), ([name, number],) * 2)
    equal(calls[name], 20)
    load.invalidate(name, 1)
    equal((load(name, 1), calls[name]), ([name, 1], 21))
    equal((load.refresh(name, 1), calls[name]), ([name, 1], 22))


def values(name: str) -> None:
    equal(region.get(name), NO_VALUE)
    region.set(name, {"a": (1, 2)})
    equal(region.get(name), {"a": (1, 2)})
    region.delete(name)
    equal(region.get_or_create(name, lambda: "computed"), "computed")
    many = {f"{name}:{number}": number for number in range(50)}
    region.set_multi(many)
    equal(region.get_multi([*many]), [*range(50)])
    region.delete_multi([*many])
    equal(region.get_multi([*many]), [NO_VALUE] * 50)


def expiry(name: str) -> None:
    expiry = Expiry(1)
    brief.set(name, "value")
    while expiry.is_pending(brief.get(name), "value", NO_VALUE):
        pass


main(functions, values, expiry)
