"""An RQ producer or worker. job_application.py describes the arguments and the output."""

from __future__ import annotations

from job_driver import ROLE, connect, produce
from rq import Queue, Retry, Worker

queue = Queue(connection=connect())

if ROLE == "produce":
    # A worker that loses its connection after it has started a job leaves it behind. RQ retries such a job on request.
    produce(lambda number: queue.enqueue("job_driver.report", f"ran {number}", retry=Retry(max=10), job_timeout=10))
else:
    Worker([queue], connection=queue.connection, maintenance_interval=10, worker_ttl=25).work(logging_level="WARNING")
