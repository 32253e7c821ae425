"""A Celery, RQ or huey producer or worker, as LIBRARY says. test_refused_writes.py describes the jobs."""

from __future__ import annotations

import os
import secrets
import time
from pathlib import Path

from job_driver import NODES, ROLE, connect, produce, report

RETRIES = 100
TIMEOUT_S = 2
application = connect(socket_timeout=TIMEOUT_S)


def run(number: int, payload: str) -> None:
    if number >= 0:
        time.sleep(float(os.environ["JOB_S"]))
        application.set(f"written:{number}", 1)
        if number % 5 == 0 and not (marker := Path(os.environ["MARKERS"], str(number))).exists():
            marker.touch()
            raise ValueError("this attempt fails on purpose")
        enqueue(~number, payload)
    report(f"ran {number}")


if os.environ["LIBRARY"] == "celery":
    from celery import Celery

    URL = "redis://{}:{}".format(*NODES[0])
    app = Celery("jobs", broker=URL, backend=URL)
    app.conf.update(task_acks_late=True, redis_socket_timeout=TIMEOUT_S)
    app.conf.broker_transport_options = {
        "socket_timeout": TIMEOUT_S,
        "visibility_timeout": 5,
        "unacked_mutex_expire": 5,
        "unacked_restore_interval": 1,
        "unacked_restore_throttle": 1,
    }
    enqueue = app.task(run, autoretry_for=[Exception], max_retries=RETRIES, default_retry_delay=1).delay

    def work() -> None:
        app.worker_main(["--quiet", "worker", "--concurrency", "2", "--without-mingle"])

elif os.environ["LIBRARY"] == "rq":
    from rq import Queue, Retry, Worker

    queue = Queue(connection=connect(socket_timeout=TIMEOUT_S))

    def enqueue(number: int, payload: str) -> None:
        queue.enqueue("__main__.run", number, payload, retry=Retry(RETRIES, 1), job_timeout=10, result_ttl=0)

    def work() -> None:
        # This worker_ttl makes a pop wait for 1 s.
        worker = Worker([queue], connection=queue.connection, maintenance_interval=1, worker_ttl=16)
        worker.work(with_scheduler=True, logging_level="WARNING")

else:
    from huey import RedisHuey

    huey = RedisHuey("jobs", connection_pool=connect(socket_timeout=TIMEOUT_S).connection_pool)
    enqueue = huey.task(retries=RETRIES, retry_delay=1)(run)
    work = huey.create_consumer(workers=2).run

if ROLE == "produce":
    produce(lambda number: enqueue(number, secrets.token_urlsafe(int(os.environ["PAYLOAD_BYTES"]))))
elif __name__ == "__main__":
    work()
