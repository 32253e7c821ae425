"""django-redis: https://github.com/jazzband/django-redis"""

from __future__ import annotations

from django.conf import settings
from driver import SOCKET_TIMEOUT_S, URL, Expiry, equal, main, run_concurrently

settings.configure(
    CACHES={
        "default": {
            "BACKEND": "django_redis.cache.RedisCache",
            "LOCATION": URL,
            "OPTIONS": {
                "SOCKET_CONNECT_TIMEOUT": SOCKET_TIMEOUT_S,
                "SOCKET_TIMEOUT": SOCKET_TIMEOUT_S,
            },
        }
    }
)

from django.core.cache import cache  # noqa: E402 - needs the settings


def values(name: str) -> None:
    for value in ("text", 7, 1.5, ["a", {"list": (1, 2)}]):
        cache.set(name, value, timeout=60)
        equal(cache.get(name), value)
    equal(cache.set(name, "other", nx=True), False)
    equal(cache.add(name, "other"), False)
    equal(cache.has_key(name), True)
    equal(cache.delete(name), 1)
    equal(cache.get_or_set(name, lambda: "computed", timeout=60), "computed")


def times_to_live(name: str) -> None:
    cache.set(name, "value", timeout=60)
    assert 30 < cache.ttl(name) <= 60
    equal(cache.persist(name), True)
    equal(cache.ttl(name), None)
    equal(cache.expire(name, timeout=60), True)
    equal(cache.touch(name, 120), True)
    assert 90 < cache.ttl(name) <= 120
    assert 90_000 < cache.pttl(name) <= 120_000
    equal(cache.ttl(f"{name}:none"), 0)
    expiry = Expiry(0.5)
    equal(cache.pexpire(name, timeout=500), True)
    while expiry.is_pending(cache.get(name), "value", None):
        pass


def many(name: str) -> None:
    values = {f"{name}:{number}": number for number in range(100)}
    cache.set_many(values, timeout=60)
    equal(cache.get_many(values), values)
    equal(sorted(cache.keys(f"{name}:*")), sorted(values))
    equal(sorted(cache.iter_keys(f"{name}:1?")), [f"{name}:{number}" for number in range(10, 20)])
    equal(cache.delete_pattern(f"{name}:1*"), 11)
    equal(cache.delete_many(values), 89)
    equal(cache.get_many(values), {})


def counter(name: str) -> None:
    cache.set(name, 0, timeout=60)
    for number in range(1, 51):
        equal(cache.incr(name), number)
    equal(cache.decr(name, 20), 30)
    assert cache.ttl(name)


def hashes(name: str) -> None:
    equal(cache.hset(name, mapping={"a": 1, "b": "text"}), 2)
    equal((cache.hset(name, "a", 2), cache.hset(name, "c", [3])), (0, 1))
    equal((sorted(cache.hkeys(name)), cache.hlen(name)), (["a", "b", "c"], 3))
    equal((cache.hdel(name, "b"), cache.hexists(name, "b"), cache.hexists(name, "c")), (1, False, True))


def lock(name: str) -> None:
    cache.set(name, 0)

    def count() -> None:
        for _ in range(5):
            with cache.lock(f"{name}:lock", timeout=10, sleep=0.002, blocking_timeout=60):
                cache.set(name, cache.get(name) + 1)

    run_concurrently(3, count)
    equal(cache.get(name), 15)


def clear(name: str) -> None:
    cache.set(name, "value")
    cache.clear()
    equal(cache.get(name), None)


main(values, times_to_live, many, counter, hashes, lock, clear)
