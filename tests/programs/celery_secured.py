"""Celery with TLS and a user. test_secured_libraries.py describes the arguments and the output."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from itertools import count
from urllib.parse import urlencode

from celery import Celery, chord

NODES, LOGIN = json.loads(sys.argv[1]), json.loads(os.environ["LOGIN"])
USER, PASSWORD = LOGIN["username"], LOGIN["password"]
TLS = {"ssl_cert_reqs": "required"} | {name: path for name, path in LOGIN.items() if name.startswith("ssl_")}
OPTIONS = {"global_keyprefix": "shop:"} if USER.startswith("shop") else {}
RESULT_S = 5

if len(NODES) == 1:
    URL = "rediss://{}:{}@{}:{}/1?{}".format(USER, PASSWORD, *NODES[0], urlencode(TLS))
    app = Celery("jobs", broker=URL, backend=URL)
else:
    app = Celery("jobs")
    app.config_from_object("celeryconfig")
app.conf.broker_transport_options |= OPTIONS
app.conf.result_backend_transport_options |= OPTIONS


@app.task(name="total")
def total(numbers: list[int]) -> int:
    return sum(numbers)


def repeat(action: Callable[[], object]) -> object:
    """A job can be lost with the worker's node, so a missing result is also a reason to try again."""
    while True:
        try:
            if result := action():
                return result
        except Exception as error:
            print(f"error {error!r}", flush=True)
        time.sleep(0.1)


if sys.argv[2:] == ["work"]:
    app.worker_main(["--quiet", "worker", "--concurrency", "1", "--task-events"])
else:
    with subprocess.Popen([sys.executable, *sys.argv, "work"]):
        repeat(lambda: app.control.ping(limit=1))
        assert repeat(lambda: chord([total.s([1]), total.s([2])])(total.s()).get(RESULT_S)) == 3
        for number in count(1):
            result = repeat(lambda number=number: total.delay([number]).get(RESULT_S))
            print(f"count {number} {result}", flush=True)
