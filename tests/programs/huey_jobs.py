"""A huey producer or worker. job_application.py describes the arguments and the output."""

from __future__ import annotations

from huey import RedisHuey
from job_driver import ROLE, connect, produce, report

huey = RedisHuey("jobs", connection_pool=connect().connection_pool)


@huey.task()
def run(number: int) -> None:
    report(f"ran {number}")


if ROLE == "produce":
    produce(run)
else:
    huey.create_consumer(workers=2).run()
