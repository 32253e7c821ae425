"""A Celery producer or worker that runs the production settings of docs/use/QUEUES.md, with TLS and Sentinels.

job_application.py describes the arguments and the output.
"""

from __future__ import annotations

import json
import os
import re
from pathlib import Path

from celery import Celery
from job_driver import NODES, ROLE, produce, report

LOGIN = json.loads(os.environ["LOGIN"])
PAGE = Path(__file__).parents[2] / "docs/use/QUEUES.md"


def documented_app() -> Celery:
    blocks = re.findall(r"```python\n(.*?)```", PAGE.read_text(encoding="utf-8"), re.DOTALL)
    (code,) = (block for block in blocks if "sentinel://" in block)
    code, count = re.subn(r"(?m)^nodes = .*", f"nodes = {[f'{host}:{port}' for host, port in NODES]}", code)
    assert count == 1, "the page no longer lists its addresses in `nodes`"
    names = {"Celery": Celery, "PASSWORD": LOGIN["password"]}
    exec(code.replace("ca.crt", LOGIN["ssl_ca_certs"]), names)
    return names["app"]


app = documented_app()
# By default, Celery takes an hour to repeat a job that a worker had reserved when it lost its connection.
app.conf.broker_transport_options["visibility_timeout"] = 5


@app.task
def double(number: int) -> int:
    report(f"ran {number}")
    return 2 * number


if ROLE == "produce":
    for number in produce(lambda number: double.apply_async([number], task_id=f"job-{number}")):
        if app.AsyncResult(f"job-{number}").result == 2 * number:
            report(f"result {number}")
else:
    app.worker_main(["--quiet", "worker", "--concurrency", "1", "--hostname", f"{os.getpid()}@test"])
