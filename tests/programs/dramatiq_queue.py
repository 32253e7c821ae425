"""A Dramatiq producer or worker. job_application.py describes the arguments and the output."""

from __future__ import annotations

import signal

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from job_driver import PREFIX, ROLE, connect, produce, run

dramatiq.set_broker(broker := RedisBroker(client=connect(), namespace=PREFIX or "dramatiq"))
job = dramatiq.actor(run)

if ROLE == "produce":
    produce(lambda number, delay_s=0: job.send_with_options(args=(number,), delay=1000 * delay_s or None))
elif ROLE == "purge":
    broker.flush_all()
else:
    dramatiq.Worker(broker, worker_threads=2).start()
    signal.pause()
