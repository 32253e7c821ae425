"""A huey producer or worker. job_application.py describes the arguments and the output."""

from __future__ import annotations

from huey import RedisHuey
from job_driver import PREFIX, ROLE, connect, produce, run

huey = RedisHuey(PREFIX or "jobs", connection_pool=connect().connection_pool)
job = huey.task()(run)

if ROLE == "produce":
    produce(lambda number, delay_s=0: job.schedule((number,), delay=delay_s) if delay_s else job(number))
elif ROLE == "purge":
    huey.flush()
else:
    huey.create_consumer(workers=2).run()
