"""redis-py's `pipeline()` and `transaction()`: https://redis.readthedocs.io/en/stable/advanced_features.html"""

from __future__ import annotations

import redis
from driver import HOST, PORT, SOCKET_TIMEOUT_S, equal, main, run_concurrently
from redis.client import Pipeline

client = redis.Redis(host=HOST, port=PORT, socket_timeout=SOCKET_TIMEOUT_S, decode_responses=True)


def pipeline(name: str) -> None:
    """`pipeline()` uses MULTI and EXEC by default."""
    keys = [f"{name}:{number}" for number in range(50)]
    with client.pipeline() as pipe:
        for key in keys:
            pipe.set(key, key).incr(name)
        equal(pipe.execute(), [answer for number in range(50) for answer in (True, number + 1)])
    with client.pipeline(transaction=False) as pipe:
        equal(pipe.mget(keys).get(name).delete(*keys).exists(*keys).execute(), [keys, "50", 50, 0])


def error(name: str) -> None:
    """A command that fails undoes none of the others."""
    answers = client.pipeline().set(name, "text").incr(name).get(name).execute(raise_on_error=False)
    equal((answers[0], type(answers[1]), answers[2]), (True, redis.ResponseError, "text"))


def check_and_set(name: str) -> None:
    """The documentation's example implements INCR with WATCH, and retries after a conflict."""

    def increment(pipe: Pipeline) -> None:
        current = int(pipe.get(name) or 0)
        pipe.multi()
        pipe.set(name, current + 1)

    def increments() -> None:
        for _ in range(10):
            equal(client.transaction(increment, name), [True])

    run_concurrently(3, increments)
    equal(client.get(name), "30")


def overtaken(name: str) -> None:
    with client.pipeline() as pipe:
        pipe.watch(name)
        client.set(name, "another's")
        pipe.multi()
        pipe.set(name, "mine")
        try:
            pipe.execute()
        except redis.WatchError:
            equal(client.get(name), "another's")
        else:
            raise AssertionError("what was watched has changed, and EXEC did not fail")


def transfer(name: str) -> None:
    """Concurrent transfers between two accounts preserve the total."""
    accounts = f"{name}:a", f"{name}:b"
    client.mset({accounts[0]: 100, accounts[1]: 0})

    def move(pipe: Pipeline) -> None:
        rich, poor = map(int, pipe.mget(accounts))
        pipe.multi()
        pipe.mset({accounts[0]: rich - 5, accounts[1]: poor + 5})

    run_concurrently(4, lambda: client.transaction(move, *accounts))
    equal(client.mget(accounts), ["80", "20"])


main(pipeline, error, check_and_set, overtaken, transfer)
