"""A Dramatiq producer or worker. job_application.py describes the arguments and the output."""

from __future__ import annotations

import signal

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from job_driver import ROLE, connect, produce, run

dramatiq.set_broker(broker := RedisBroker(client=connect()))
job = dramatiq.actor(run)

if ROLE == "produce":
    produce(job.send)
else:
    dramatiq.Worker(broker, worker_threads=2).start()
    signal.pause()
