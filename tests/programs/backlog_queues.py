"""The largest step of each Python job queue, on a backlog of jobs of 1 KB. test_backlogs.py runs these."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable
from datetime import datetime, timedelta

import redis
from driver import URL, equal, main

JOBS = int(os.environ["BACKLOG_JOBS"])
PAYLOAD = "x" * 1000
connection = redis.Redis.from_url(URL)


def for_each(items: Iterable, add: Callable) -> None:
    """Call `add(pipeline, item)` for each item, in pipelines of moderate size."""
    with connection.pipeline(transaction=False) as pipeline:
        for item in items:
            add(pipeline, item)
            if len(pipeline) >= 500:
                pipeline.execute()
        pipeline.execute()


def huey_schedule(name: str) -> None:
    """One script returns all due jobs. They differ only in their id and time, so Lua gives most the same hash."""
    from huey import RedisHuey

    huey = RedisHuey(name, url=URL, utc=False)
    task = huey.task(name="task")(len)
    jobs = [task.s(PAYLOAD, eta=datetime.now() - timedelta(hours=1)) for _ in range(JOBS)]
    for_each(jobs, lambda to, job: to.zadd(huey.storage.schedule_key, {huey.serialize_task(job): job.eta.timestamp()}))
    equal(sorted(job.id for job in huey.read_schedule()) == sorted(job.id for job in jobs), True)
    equal(huey.scheduled_count(), 0)


def _rq_jobs(queue, place: Callable) -> None:
    fields = queue.create_job("builtins.len", (os.urandom(1000),)).to_dict()  # RQ compresses a job.
    for_each(range(JOBS), lambda to, n: (to.hset(queue.job_class.key_for(f"j{n}"), mapping=fields), place(to, f"j{n}")))


def rq_empty(name: str) -> None:
    from rq import Queue

    queue = Queue(name, connection=connection)
    _rq_jobs(queue, lambda to, id: to.rpush(queue.key, id))
    equal(queue.empty(), JOBS)
    equal(queue.fetch_job("j0"), None)


def rq_schedule(name: str) -> None:
    """The scheduler moves 1,000 due jobs in a transaction. The registry of finished jobs is cleaned at once."""
    from rq import Queue
    from rq.scheduler import RQScheduler

    queue = Queue(name, connection=connection)
    scheduled, finished = queue.scheduled_job_registry, queue.finished_job_registry
    _rq_jobs(queue, lambda to, id: (to.zadd(scheduled.key, {id: 1}), to.zadd(finished.key, {id: 1})))
    finished.cleanup()
    equal(connection.zcard(finished.key), 0)
    scheduler = RQScheduler([queue], connection)
    scheduler.acquire_locks()
    scheduler.enqueue_scheduled_jobs()
    equal(queue.count, min(JOBS, 1000))


def dramatiq_maintenance(name: str) -> None:
    """One script returns a dead worker's messages to the queue, and drops the dead letters that have expired."""
    from dramatiq.brokers.redis import MAINTENANCE_SCALE, RedisBroker

    def add(to, n: int) -> None:
        to.hset(f"{name}:q.msgs", f"{n:036}", PAYLOAD).sadd(f"{name}:__acks__.dead.q", f"{n:036}")
        to.hset(f"{name}:q.XQ.msgs", f"{n:036}", PAYLOAD).zadd(f"{name}:q.XQ", {f"{n:036}": 1})

    for_each(range(JOBS), add)
    connection.zadd(f"{name}:__heartbeats__", {"dead": 1})
    broker = RedisBroker(url=URL, namespace=name, maintenance_chance=MAINTENANCE_SCALE)
    broker.do_enqueue("q", "new", PAYLOAD)
    equal((connection.llen(f"{name}:q"), connection.exists(f"{name}:q.XQ.msgs")), (JOBS + 1, 0))


def dramatiq_requeue(name: str) -> None:
    """A worker holds all delayed messages in memory, and returns them with one script when it stops."""
    from dramatiq.brokers.redis import RedisBroker

    broker = RedisBroker(url=URL, namespace=name)
    ids, held = [f"{n:036}" for n in range(JOBS)], f"{name}:__acks__.{broker.broker_id}.q"
    for_each(ids, lambda to, id: to.hset(f"{name}:q.msgs", id, PAYLOAD).sadd(held, id))
    broker.do_requeue("q", *ids)
    equal(connection.llen(f"{name}:q"), JOBS)


def celery_purge(name: str) -> None:
    from kombu import Connection

    for_each(range(JOBS), lambda to, n: to.lpush(name, f"{n}{PAYLOAD}"))
    with Connection(URL) as broker:
        equal(broker.default_channel.queue_purge(name), JOBS)


async def saq_schedule_and_sweep(name: str) -> None:
    """One script queues all due jobs. Another reads all active jobs, one by one, and returns them."""
    from saq import Job, Queue, Status

    queue = Queue.from_url(URL, name=name)
    active = {"kwargs": {"data": PAYLOAD}, "queue": queue, "status": Status.ACTIVE, "timeout": 0}
    jobs = [Job("task", key=f"{n:08}", started=int(time.time() * 1000), **active) for n in range(JOBS)]

    def add(to, job: Job) -> None:
        to.set(job.id, queue.serialize(job)).zadd(queue.namespace("incomplete"), {job.id: 1})
        to.rpush(queue.namespace("active"), job.id)

    for_each(jobs, add)
    equal(len(await queue.schedule()), JOBS)
    equal(await queue.sweep(), [])
    await queue.disconnect()


main(huey_schedule, rq_empty, rq_schedule, dramatiq_maintenance, dramatiq_requeue, celery_purge, saq_schedule_and_sweep)
