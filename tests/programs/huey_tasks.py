"""huey: https://huey.readthedocs.io"""

from __future__ import annotations

from driver import RESULT_S, URL, equal, main, not_before, wait_until, worker
from huey import PriorityRedisHuey, RedisHuey

WAIT = {"blocking": True, "timeout": RESULT_S}

huey = RedisHuey("plain", url=URL)  # The queue is a list.
priority_huey = PriorityRedisHuey("priority", url=URL)  # The queue is a sorted set.


@huey.task()
def add(x: int, y: int) -> int:
    return x + y


@priority_huey.task()
def negate(x: int) -> int:
    return -x


@huey.task(retries=2)
def succeed_on_retry(counter: str) -> None:
    if huey.storage.conn.incr(counter) < 3:
        raise ValueError("this attempt fails on purpose")


def results(name: str) -> None:
    equal([result.get(**WAIT) for result in [add(n, n) for n in range(50)]], list(range(0, 100, 2)))
    equal(huey.enqueue(add.s(1, 2).then(add, 3)).get(**WAIT), [3, 6])


def priorities(name: str) -> None:
    equal([result.get(**WAIT) for result in [negate(n, priority=n) for n in range(20)]], list(range(0, -20, -1)))


def scheduled(name: str) -> None:
    with not_before(0.5):
        equal(add.schedule((1, 1), delay=0.5).get(**WAIT), 2)


def retries(name: str) -> None:
    succeed_on_retry(name)
    wait_until(lambda: huey.storage.conn.get(name) == b"3")
    equal((huey.pending_count(), huey.scheduled_count()), (0, 0))


def run() -> None:
    with worker("huey_consumer", "huey_tasks.huey"), worker("huey_consumer", "huey_tasks.priority_huey"):
        main(results, priorities, scheduled, retries)


if __name__ == "__main__":
    import huey_tasks  # A task's name includes its module, which must be the same as in the consumer.

    huey_tasks.run()
