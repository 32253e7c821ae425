"""An RQ producer or worker. job_application.py describes the arguments and the output."""

from __future__ import annotations

import os
from datetime import timedelta

from job_driver import ROLE, URL, connect, produce
from rq import Queue, Retry, Worker
from rq.cli import main

if IS_GENERATED := "CLIENT_CONFIG" in os.environ:
    from rq_config import connection
else:
    # The short worker_ttl below makes an idle worker look for abandoned jobs sooner. This is RQ's default timeout.
    connection = connect(socket_timeout=415)
queue = Queue(connection=connection)


def send(number: int, delay_s: int = 0) -> None:
    # A worker that loses its connection after it has started a job leaves it behind. RQ retries such a job on request.
    options = {"retry": Retry(max=10), "job_timeout": 10}
    if delay_s:
        queue.enqueue_in(timedelta(seconds=delay_s), "job_driver.run", number, **options)
    else:
        queue.enqueue("job_driver.run", number, **options)


if ROLE == "produce":
    produce(send)
elif ROLE == "purge":
    main(["empty", f"--url={URL}", queue.name])
elif ROLE == "delete":
    for job in queue.jobs:
        job.delete()
elif IS_GENERATED:
    main(
        ["worker", "--config=rq_config", "--with-scheduler", "--maintenance-interval=10", "--worker-ttl=45", "--quiet"]
    )
else:
    worker = Worker([queue], connection=queue.connection, maintenance_interval=10, worker_ttl=25)
    worker.work(logging_level="WARNING", with_scheduler="WITH_SCHEDULER" in os.environ)
