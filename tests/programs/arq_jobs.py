"""arq: https://arq-docs.helpmanual.io"""

from __future__ import annotations

from contextlib import aclosing
from typing import Any

from arq import Retry, create_pool
from arq.connections import ArqRedis, RedisSettings
from arq.jobs import Job
from driver import HOST, PORT, RESULT_S, equal, main, not_before, worker

SETTINGS = RedisSettings(HOST, PORT)


async def add(context: dict[str, Any], x: int, y: int) -> int:
    return x + y


async def succeed_on_retry(context: dict[str, Any]) -> int:
    if context["job_try"] < 2:
        raise Retry(defer=0.1)
    return context["job_try"]


class WorkerSettings:
    functions = (add, succeed_on_retry)
    redis_settings = SETTINGS


async def enqueue(pool: ArqRedis, function: str, *args: Any, **options: Any) -> Job:
    """Enqueue a new job. A leader change aborts arq's WATCH, and arq then returns None (see docs/guide/QUEUES.md)."""
    for _ in range(3):
        if job := await pool.enqueue_job(function, *args, **options):
            return job
    raise AssertionError(f"{function} was refused three times")


async def results(name: str) -> None:
    async with aclosing(await create_pool(SETTINGS)) as pool:
        jobs = [await enqueue(pool, "add", n, n) for n in range(30)]
        equal([await job.result(RESULT_S) for job in jobs], list(range(0, 60, 2)))


async def deferred(name: str) -> None:
    async with aclosing(await create_pool(SETTINGS)) as pool:
        with not_before(1):
            job = await enqueue(pool, "add", 1, 1, _job_id=name, _defer_by=1)
            equal(await pool.enqueue_job("add", 2, 2, _job_id=name), None)  # The ID is taken.
            equal(await job.result(RESULT_S), 2)


async def retries(name: str) -> None:
    async with aclosing(await create_pool(SETTINGS)) as pool:
        job = await enqueue(pool, "succeed_on_retry")
        equal(await job.result(RESULT_S), 2)


if __name__ == "__main__":
    with worker("arq", "arq_jobs.WorkerSettings"):
        main(results, deferred, retries)
