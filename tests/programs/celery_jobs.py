"""A Celery producer or worker. test_job_queues.py describes the arguments and the output."""

from __future__ import annotations

import json
import os
import sys
import time

from celery import Celery

ROLE, NODES = sys.argv[1], json.loads(sys.argv[2])

if len(NODES) == 1:
    URL = "redis://{}:{}/1".format(*NODES[0])
    app = Celery("jobs", broker=URL, backend=URL)
else:
    URL = ";".join(f"sentinel://{host}:{port}/1" for host, port in NODES)
    app = Celery("jobs", broker=URL, backend=URL)
    app.conf.update(
        broker_transport_options={"master_name": "mymaster", "visibility_timeout": 30},
        result_backend_transport_options={"master_name": "mymaster"},
        result_backend_always_retry=True,
        task_acks_late=True,
    )


def report(line: str) -> None:
    os.write(1, f"{line}\n".encode())  # A worker redirects sys.stdout to its log.


@app.task
def double(number: int) -> int:
    report(f"ran {number}")
    return 2 * number


def send(number: int) -> None:
    while True:
        try:
            double.apply_async([number], task_id=f"job-{number}")
            return
        except Exception as error:
            report(f"error {error!r}")
            time.sleep(0.1)


def produce() -> None:
    numbers = []
    for number in map(int, sys.stdin):
        send(number)
        report(f"sent {number}")
        numbers.append(number)
    for number in numbers:
        if app.AsyncResult(f"job-{number}").result == 2 * number:
            report(f"result {number}")


if ROLE == "produce":
    produce()
else:
    app.worker_main(["--quiet", "worker", "--concurrency", "2", "--hostname", f"{os.getpid()}@test"])
