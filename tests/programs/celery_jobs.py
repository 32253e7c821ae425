"""A Celery producer or worker. job_application.py describes the arguments and the output."""

from __future__ import annotations

import json
import os

from celery import Celery
from job_driver import NODES, PREFIX, ROLE, produce, report, run

if "CLIENT_CONFIG" in os.environ:
    app = Celery("jobs")
    app.config_from_object("celeryconfig")
elif len(NODES) == 1:
    URL = os.environ.get("SERVER_URL") or "redis://{}:{}/1".format(*NODES[0])
    app = Celery("jobs", broker=URL, backend=URL)
    if timeout_s := os.environ.get("VISIBILITY_TIMEOUT"):
        app.conf.broker_transport_options = {"visibility_timeout": int(timeout_s)}
else:
    URL = ";".join(f"sentinel://{host}:{port}/1" for host, port in NODES)
    app = Celery("jobs", broker=URL, backend=URL)
    app.conf.update(
        broker_transport_options={"master_name": "mymaster", "visibility_timeout": 30},
        result_backend_transport_options={"master_name": "mymaster"},
        result_backend_always_retry=True,
        task_acks_late=True,
    )
app.conf.broker_transport_options |= json.loads(os.environ.get("TRANSPORT_OPTIONS", "{}"))
if PREFIX:
    app.conf.broker_transport_options |= {"global_keyprefix": PREFIX}
    app.conf.result_backend_transport_options = {"global_keyprefix": PREFIX}
if RESULT_TTL := os.environ.get("RESULT_TTL"):
    app.conf.result_expires = int(RESULT_TTL)


@app.task
def double(number: int) -> int:
    run(number)
    return 2 * number


def send(number: int, delay_s: int | None = None) -> None:
    double.apply_async([number], task_id=f"job-{number}", countdown=delay_s)


if ROLE == "produce" and RESULT_TTL:
    produce(lambda number: double.delay(number).get(timeout=120))
elif ROLE == "produce":
    for number in produce(send):
        if app.AsyncResult(f"job-{number}").result == 2 * number:
            report(f"result {number}")
elif ROLE == "wait":
    number = int(input())
    assert app.AsyncResult(f"job-{number}").get(on_interval=lambda: report(f"waiting {number}")) == 2 * number
    report(f"result {number}")
elif ROLE == "purge":
    app.start(["purge", "--force"])
else:
    app.worker_main(["--quiet", "worker", "--concurrency", "2", "--hostname", f"{os.getpid()}@test"])
