"""APScheduler's Redis job store: https://apscheduler.readthedocs.io"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta

from apscheduler.jobstores.redis import RedisJobStore
from apscheduler.schedulers.background import BackgroundScheduler
from driver import HOST, PORT, equal, logged_errors, main, not_before, wait_until

runs: Counter[str] = Counter()


class Errors(logging.Handler):
    """The scheduler only logs the errors of its job store."""

    def emit(self, record: logging.LogRecord) -> None:
        if "maximum number of running instances" not in record.getMessage():  # Late runs can overlap.
            logged_errors.append(AssertionError(self.format(record)))


def count(name: str) -> None:
    runs[name] += 1


@contextmanager
def running(name: str, paused: bool = False) -> Iterator[BackgroundScheduler]:
    store = RedisJobStore(jobs_key=f"{name}:jobs", run_times_key=f"{name}:times", host=HOST, port=PORT)
    # By default, a job that is more than a second late is skipped, and an election can take that long.
    scheduler = BackgroundScheduler(jobstores={"default": store}, job_defaults={"misfire_grace_time": None})
    scheduler.start(paused)
    try:
        yield scheduler
    finally:
        scheduler.shutdown()


def persistence(name: str) -> None:
    """Each job runs once, in a scheduler other than the one that stored it."""
    ids = [f"{name}:{n:02}" for n in range(20)]
    with not_before(0.5):
        due = datetime.now(UTC) + timedelta(seconds=0.5)
        with running(name, paused=True) as scheduler:
            for n, id in enumerate(ids):
                scheduler.add_job(count, "date", [id], id=id, run_date=due + timedelta(milliseconds=n))
            equal([job.id for job in scheduler.get_jobs()], ids)
        with running(name) as scheduler:
            wait_until(lambda: not scheduler.get_jobs())
    equal([runs[id] for id in ids], [1] * len(ids))


def interval(name: str) -> None:
    with running(name) as scheduler:
        job = scheduler.add_job(count, "interval", [name], seconds=0.1)
        wait_until(lambda: runs[name] >= 3)
        job.pause()
        equal(scheduler.get_job(job.id).next_run_time, None)
        job.remove()
        equal(scheduler.get_jobs(), [])


logging.getLogger("apscheduler").addHandler(Errors(logging.WARNING))
main(persistence, interval)
