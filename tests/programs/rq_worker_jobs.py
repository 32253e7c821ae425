"""An RQ producer or worker. job_application.py describes the arguments and the output."""

from __future__ import annotations

from job_driver import ROLE, connect, produce
from rq import Queue, Retry, Worker

# The short worker_ttl below makes an idle worker look for abandoned jobs sooner. The socket keeps RQ's default timeout.
queue = Queue(connection=connect(socket_timeout=415))

if ROLE == "produce":
    # A worker that loses its connection after it has started a job leaves it behind. RQ retries such a job on request.
    produce(lambda number: queue.enqueue("job_driver.report", f"ran {number}", retry=Retry(max=10), job_timeout=10))
else:
    Worker([queue], connection=queue.connection, maintenance_interval=10, worker_ttl=25).work(logging_level="WARNING")
