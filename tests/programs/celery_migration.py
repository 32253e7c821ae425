"""A Celery application for test_migration.py. The arguments are an action and the server's URL, with {db} in it.

`send` queues the jobs, `work` runs a worker, and `results` prints the results that exist as a JSON object.
"""

from __future__ import annotations

import json
import sys

from celery import Celery

ACTION, URL = sys.argv[1:3]
QUEUES = ("celery", "mail", "reports")
JOBS = 30
app = Celery("jobs", broker=URL.format(db=0), backend=URL.format(db=1))


@app.task(name="square")
def square(number: int) -> int:
    app.backend.client.incr(f"runs:{number}")
    return number * number


if ACTION == "send":
    app.backend.store_result("earlier", "done before the move", "SUCCESS")
    for number in range(JOBS):
        options = {"queue": QUEUES[number % 3], "priority": number % 10, "countdown": 3 if number % 4 == 0 else None}
        square.apply_async([number], task_id=str(number), **options)
elif ACTION == "work":
    app.worker_main(["--quiet", "worker", "--concurrency", "1", "--queues", ",".join(QUEUES)])
else:
    results = map(app.AsyncResult, ["earlier", *map(str, range(JOBS))])
    print(json.dumps({result.id: result.result for result in results if result.ready()}))
