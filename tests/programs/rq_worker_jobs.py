"""An RQ producer or worker. job_application.py describes the arguments and the output."""

from __future__ import annotations

import os

from job_driver import ROLE, connect, produce
from rq import Queue, Retry, Worker
from rq.cli import main

if IS_GENERATED := "CLIENT_CONFIG" in os.environ:
    from rq_config import connection
else:
    # The short worker_ttl below makes an idle worker look for abandoned jobs sooner. This is RQ's default timeout.
    connection = connect(socket_timeout=415)
queue = Queue(connection=connection)

if ROLE == "produce":
    # A worker that loses its connection after it has started a job leaves it behind. RQ retries such a job on request.
    produce(lambda number: queue.enqueue("job_driver.report", f"ran {number}", retry=Retry(max=10), job_timeout=10))
elif IS_GENERATED:
    main(
        ["worker", "--config=rq_config", "--with-scheduler", "--maintenance-interval=10", "--worker-ttl=45", "--quiet"]
    )
else:
    Worker([queue], connection=queue.connection, maintenance_interval=10, worker_ttl=25).work(logging_level="WARNING")
