"""Dramatiq: https://dramatiq.io"""

from __future__ import annotations

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend
from driver import RESULT_S, URL, equal, main, not_before, worker

WAIT = {"block": True, "timeout": 1000 * RESULT_S}

broker = RedisBroker(url=URL)
broker.add_middleware(Results(backend=RedisBackend(url=URL)))
dramatiq.set_broker(broker)


@dramatiq.actor(store_results=True)
def add(x: int, y: int) -> int:
    return x + y


@dramatiq.actor(store_results=True, min_backoff=100)
def succeed_on_retry(counter: str) -> int:
    attempt = broker.client.incr(counter)
    if attempt < 2:
        raise ValueError("this attempt fails on purpose")
    return attempt


def results(name: str) -> None:
    jobs = dramatiq.group([add.message(n, n) for n in range(50)]).run()
    equal(list(jobs.get_results(**WAIT)), list(range(0, 100, 2)))
    equal((add.message(1, 2) | add.message(3) | add.message(4)).run().get_result(**WAIT), 10)


def delayed(name: str) -> None:
    with not_before(0.5):
        equal(add.send_with_options(args=(1, 1), delay=500).get_result(**WAIT), 2)


def retries(name: str) -> None:
    equal(succeed_on_retry.send(name).get_result(**WAIT), 2)
    broker.join("default", timeout=1000 * RESULT_S)  # Every message has been acknowledged.


if __name__ == "__main__":
    with worker("dramatiq", "dramatiq_actors", "--processes", "1"):
        main(results, delayed, retries)
