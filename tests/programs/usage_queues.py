"""Fills or serves a queue of a Python library for test_usage.py: `usage_queues.py URL LIBRARY fill|work`.

There are 12 jobs, each of which runs until the key `go` exists.
"""

import os
import signal
import sys
import time
from functools import partial

import redis

URL, LIBRARY, ACTION = sys.argv[1:]
JOBS = 12
LONG = "x" * 5000


def job():
    with redis.Redis.from_url(URL) as connection:
        connection.set("started", 1)
        while not connection.exists("go"):
            time.sleep(0.1)


def celery(queue="mail", **options):
    from celery import Celery

    app = Celery(broker=URL, broker_transport_options=options, worker_prefetch_multiplier=1)
    task = app.task(name="job")(job)
    if ACTION == "work":
        app.worker_main(["-q", "worker", "-Q", queue, "-c", "1", "--without-mingle"])
    for number in range(JOBS):
        task.apply_async(queue=queue, priority=number % 10, reply_to=LONG, headers={"trace": LONG})


def rq(prefix="rq", others=()):
    os.environ["RQ_KEY_PREFIX"] = prefix
    from rq import Queue, Worker

    queue = Queue("mail", connection=redis.Redis.from_url(URL))
    if ACTION == "work":
        Worker([queue, *others], connection=queue.connection).work()
    for _ in range(JOBS):
        queue.enqueue("usage_queues.job")


def huey(kind, **options):
    import huey

    app = getattr(huey, kind)("mail", url=URL, **options)
    task = app.task()(job)
    if ACTION == "work":
        app.create_consumer().run()
    for _ in range(JOBS):
        task()


def dramatiq():
    import dramatiq
    from dramatiq.brokers.redis import RedisBroker

    broker = RedisBroker(url=URL)
    actor = dramatiq.actor(job, queue_name="mail", broker=broker)
    if ACTION == "work":
        dramatiq.Worker(broker, worker_threads=1).start()
        signal.pause()
    for _ in range(JOBS):
        actor.send()


if __name__ == "__main__":
    {
        "celery": celery,
        "celery-prefix": partial(celery, global_keyprefix="shop:"),
        "celery-separator": partial(celery, sep=":", priority_steps=list(range(10))),
        "celery-no-priorities": partial(celery, priority_steps=[0]),
        "celery-hash-tag": partial(celery, "{celery}"),
        "dramatiq": dramatiq,
        "rq": rq,
        "rq-prefix": partial(rq, "{shop}"),
        "rq-shop": partial(rq, "shop"),
        "rq-shop-two-queues": partial(rq, "shop", ["other"]),
        "huey": partial(huey, "RedisHuey"),
        "huey-acks": partial(huey, "RedisHuey", acks=True),
        "huey-priorities": partial(huey, "PriorityRedisHuey"),
    }[LIBRARY]()
