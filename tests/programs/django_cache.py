"""Django's Redis cache backend and cached sessions: https://docs.djangoproject.com/en/stable/topics/cache/"""

from __future__ import annotations

from django.conf import settings
from driver import SOCKET_TIMEOUT_S, URL, Expiry, equal, main

settings.configure(
    CACHES={
        "default": {
            "BACKEND": "django.core.cache.backends.redis.RedisCache",
            "LOCATION": URL,
            "OPTIONS": {"socket_timeout": SOCKET_TIMEOUT_S},
        }
    },
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
)

from django.contrib.sessions.backends.cache import SessionStore  # noqa: E402 - needs the settings
from django.core.cache import cache  # noqa: E402


def values(name: str) -> None:
    equal(cache.get(name, "default"), "default")
    for value in ("text", 7, 1.5, None, ["a", {"list": (1, 2)}]):
        cache.set(name, value, timeout=60)
        equal(cache.get(name, "default"), value)
    equal(cache.add(name, "other"), False)
    equal(cache.touch(name, 120), True)
    equal(cache.delete(name), True)
    equal((cache.delete(name), cache.touch(name), name in cache), (False, False, False))
    equal(cache.add(name, "first", timeout=60), True)
    equal(cache.get_or_set(name, lambda: "second"), "first")
    cache.set(name, "gone at once", timeout=0)
    equal(cache.get(name), None)
    equal(cache.get_or_set(name, lambda: "computed", timeout=None), "computed")


def many(name: str) -> None:
    values = {f"{name}:{number}": number for number in range(100)}
    equal(cache.set_many(values, timeout=60), [])
    equal(cache.get_many([*values, "none"]), values)
    cache.delete_many(values)
    equal(cache.get_many(values), {})


def counter(name: str) -> None:
    cache.set(name, 0)
    for number in range(1, 51):
        equal(cache.incr(name), number)
    equal(cache.decr(name, 20), 30)
    try:
        cache.incr(f"{name}:none")
    except ValueError:
        equal(cache.get(name), 30)
    else:
        raise AssertionError("a key that is not there was incremented")


def expiry(name: str) -> None:
    expiry = Expiry(1)
    cache.set(name, "value", timeout=1)
    while expiry.is_pending(cache.get(name), "value", None):
        pass


def session(name: str) -> None:
    session = SessionStore()
    session["user"] = name
    session.save()
    again = SessionStore(session.session_key)
    equal(again["user"], name)
    again.cycle_key()
    equal(session.exists(session.session_key), False)
    expiry = Expiry(1)
    again.set_expiry(1)
    again.save()
    while expiry.is_pending(SessionStore(again.session_key).get("user"), name, None):
        pass


def clear(name: str) -> None:
    cache.set(name, "value")
    cache.clear()
    equal(cache.get(name), None)


main(values, many, counter, expiry, session, clear)
