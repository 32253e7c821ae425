"""A producer or worker of the Python library that LIBRARY names. space_drill.py describes the jobs."""

from __future__ import annotations

import os
import secrets
import threading
import time
from pathlib import Path

from job_driver import ROLE, URL, connect, produce, report

RETRIES = 100
TIMEOUT_S = 2
LIBRARY, PREFIX = os.environ["LIBRARY"], os.environ["PREFIX"]
application = connect(socket_timeout=TIMEOUT_S)


def run(number: int, payload: str) -> None:
    if number >= 0:
        time.sleep(float(os.environ["JOB_S"]))
        application.setrange(f"written:{number}", int(os.environ.get("RESULT_BYTES", 0)), "1")
        if number % 5 == 0 and not (marker := Path(os.environ["MARKERS"], str(number))).exists():
            marker.touch()
            raise ValueError("this attempt fails on purpose")
        enqueue(~number, payload)
    report(f"ran {number}")


if LIBRARY == "celery":
    from celery import Celery

    app = Celery("jobs", broker=URL, backend=URL)
    app.conf.update(task_acks_late=True, redis_socket_timeout=TIMEOUT_S)
    app.conf.result_backend_transport_options = {"global_keyprefix": PREFIX}
    app.conf.broker_transport_options = {
        "global_keyprefix": PREFIX,
        "socket_timeout": TIMEOUT_S,
        "visibility_timeout": 5,
        "unacked_mutex_expire": 5,
        "unacked_restore_interval": 1,
        "unacked_restore_throttle": 1,
    }
    enqueue = app.task(run, autoretry_for=[Exception], max_retries=RETRIES, default_retry_delay=1).delay

    def work() -> None:
        app.worker_main(["--quiet", "worker", "--concurrency", "2", "--without-mingle"])

elif LIBRARY == "rq":
    os.environ["RQ_KEY_PREFIX"] = PREFIX or "rq"
    from rq import Queue, Retry, Worker

    queue = Queue(connection=connect(socket_timeout=TIMEOUT_S))

    def enqueue(number: int, payload: str) -> None:
        queue.enqueue("__main__.run", number, payload, retry=Retry(RETRIES, 1), job_timeout=10, result_ttl=0)

    def work() -> None:
        # This worker_ttl makes a pop wait for 1 s.
        worker = Worker([queue], connection=queue.connection, maintenance_interval=1, worker_ttl=16)
        worker.work(with_scheduler=True, logging_level="WARNING")

elif LIBRARY == "dramatiq":
    import dramatiq
    from dramatiq.brokers.redis import RedisBroker

    # A message whose worker is gone returns after the heartbeat's timeout.
    options = {"namespace": PREFIX, "heartbeat_timeout": 5_000, "maintenance_chance": 200_000}
    dramatiq.set_broker(broker := RedisBroker(client=connect(socket_timeout=TIMEOUT_S), **options))
    enqueue = dramatiq.actor(run, max_retries=RETRIES, min_backoff=1000, max_backoff=1000).send

    def work() -> None:
        dramatiq.Worker(broker, worker_threads=2).start()
        threading.Event().wait()

elif LIBRARY == "arq":
    import asyncio

    from arq import ArqRedis, Retry, Worker, func

    async def run_or_retry(context: dict[str, object], number: int, payload: str) -> None:
        try:
            await asyncio.to_thread(run, number, payload)
        except Exception as error:
            raise Retry(defer=1) from error

    async def send(number: int, payload: str) -> None:
        async with ArqRedis.from_url(URL) as pool:
            assert await pool.enqueue_job("run", number, payload, _queue_name=PREFIX)

    def enqueue(number: int, payload: str) -> None:
        asyncio.run(send(number, payload))

    def work() -> None:
        # A job whose worker is gone starts again 10 s after its timeout.
        job, pool = func(run_or_retry, name="run", max_tries=RETRIES, timeout=5), ArqRedis.from_url(URL)
        Worker([job], queue_name=PREFIX, redis_pool=pool, max_jobs=2, poll_delay=0.05).run()

else:
    from huey import RedisExpireHuey, RedisHuey

    # RedisExpireHuey stores an error with SET before it retries the task. huey has no prefix but its name.
    kind = RedisExpireHuey if PREFIX else RedisHuey
    huey = kind(PREFIX or "jobs", connection_pool=connect(socket_timeout=TIMEOUT_S).connection_pool)
    enqueue = huey.task(retries=RETRIES, retry_delay=1)(run)
    work = huey.create_consumer(workers=2).run

if ROLE == "produce":
    produce(lambda number: enqueue(number, secrets.token_urlsafe(int(os.environ["PAYLOAD_BYTES"]))))
elif __name__ == "__main__":
    work()
