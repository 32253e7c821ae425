"""Flask-Caching: https://flask-caching.readthedocs.io"""

from __future__ import annotations

from collections import Counter

from driver import SOCKET_TIMEOUT_S, URL, Expiry, equal, main
from flask import Flask
from flask_caching import Cache

app = Flask(__name__)
app.debug = True  # errors of the cache are raised, not only logged
app.config.update(
    CACHE_TYPE="RedisCache",
    CACHE_REDIS_URL=URL,
    CACHE_DEFAULT_TIMEOUT=300,
    CACHE_OPTIONS={"socket_timeout": SOCKET_TIMEOUT_S},
)
cache = Cache(app)
calls: Counter[str] = Counter()


@app.get("/page/<name>")
@cache.cached(timeout=60)
def page(name: str) -> str:
    calls[name] += 1
    return f"{name} was shown {calls[name]} times"


@cache.memoize(timeout=60)
def product(name: str, a: int, b: int) -> int:
    calls[name] += 1
    return a * b


def views(name: str) -> None:
    browser = app.test_client()
    for _ in range(5):
        equal(browser.get(f"/page/{name}").text, f"{name} was shown 1 times")
    equal(browser.get(f"/page/{name}2").text, f"{name}2 was shown 1 times")


def functions(name: str) -> None:
    for number in range(10):
        equal([product(name, number, 2), product(name, number, 2)], [2 * number] * 2)
    equal(calls[name], 10)
    cache.delete_memoized(product, name, 3, 2)
    equal([product(name, number, 2) for number in range(10)], [*range(0, 20, 2)])
    equal(calls[name], 11)
    cache.delete_memoized(product)
    equal((product(name, 1, 2), calls[name]), (2, 12))


def values(name: str) -> None:
    equal(cache.set(name, {"a": [1, 2]}), True)
    equal(cache.get(name), {"a": [1, 2]})
    equal(cache.add(name, "other"), False)
    equal(cache.has(name), True)
    equal(cache.delete(name), True)
    equal(cache.get(name), None)
    many = {f"{name}:{number}": number for number in range(50)}
    cache.set_many(many, timeout=60)
    equal(cache.get_many(*many), [*range(50)])
    cache.delete_many(*many)
    equal(cache.get_many(*many), [None] * 50)


def expiry(name: str) -> None:
    expiry = Expiry(1)
    cache.set(name, "value", timeout=1)
    while expiry.is_pending(cache.get(name), "value", None):
        pass


def clear(name: str) -> None:
    cache.set(name, "value")
    equal(cache.clear(), True)
    equal(cache.get(name), None)


main(views, functions, values, expiry, clear)
