"""Celery, with its broker in database 1 and its results in database 2: https://docs.celeryq.dev"""

from __future__ import annotations

from celery import Celery, Task, chord, group
from driver import HOST, PORT, RESULT_S, equal, main, not_before, worker

app = Celery("celery_tasks", broker=f"redis://{HOST}:{PORT}/1", backend=f"redis://{HOST}:{PORT}/2")


@app.task
def add(x: int, y: int) -> int:
    return x + y


@app.task
def total(numbers: list[int]) -> int:
    return sum(numbers)


@app.task(bind=True)
def succeed_on_retry(task: Task) -> int:
    if task.request.retries < 2:
        raise task.retry(countdown=0.1)
    return task.request.retries


def results(name: str) -> None:
    equal(add.delay(2, 3).get(RESULT_S), 5)
    equal(group(add.s(n, n) for n in range(50))().get(RESULT_S), list(range(0, 100, 2)))
    equal((add.s(1, 2) | add.s(3) | add.s(4))().get(RESULT_S), 10)


def chords(name: str) -> None:
    equal(chord(add.s(n, 1) for n in range(50))(total.s()).get(RESULT_S), sum(range(1, 51)))


def countdown(name: str) -> None:
    with not_before(0.5):
        equal(add.apply_async((1, 1), countdown=0.5).get(RESULT_S), 2)


def failures(name: str) -> None:
    equal(succeed_on_retry.delay().get(RESULT_S), 2)
    failed = add.delay(1, None)
    equal((type(failed.get(RESULT_S, propagate=False)), failed.state), (TypeError, "FAILURE"))


def remote_control(name: str) -> None:
    """The request is published on a channel, and the reply comes through a list."""
    equal(app.control.ping(["worker@test"], timeout=RESULT_S), [{"worker@test": {"ok": "pong"}}])


if __name__ == "__main__":
    with worker("celery", "--app", "celery_tasks", "worker", "--concurrency", "2", "--hostname", "worker@test"):
        main(results, chords, countdown, failures, remote_control)
