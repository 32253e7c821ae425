"""A Celery application. Nothing in it is specific to kvnode."""

import os
import time

from celery import Celery

URL = os.environ.get("REDIS_URL", "redis://127.0.0.1:6379/1")
app = Celery("tasks", broker=URL, backend=URL)


@app.task
def square(number: int) -> int:
    time.sleep(0.05)  # Long enough that the leader is killed while jobs are running.
    return number * number
