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
from redis.backoff import NoBackoff
from redis.retry import Retry

NODES, LOGIN = json.loads(sys.argv[1]), json.loads(os.environ["LOGIN"])
USER, PASSWORD = LOGIN["username"], LOGIN["password"]
TLS = {"ssl_cert_reqs": "required"} | {name: path for name, path in LOGIN.items() if name.startswith("ssl_")}
OPTIONS = {"global_keyprefix": "shop:"} if USER.startswith("shop") else {}
RESULT_S = 5

if len(NODES) == 1:
    URL = "rediss://{}:{}@{}:{}/1?{}".format(USER, PASSWORD, *NODES[0], urlencode(TLS))
    app = Celery("jobs", broker=URL, backend=URL)
else:
    URL = ";".join(f"sentinel://{USER}:{PASSWORD}@{host}:{port}/1" for host, port in NODES)
    # With its default retries, redis-py spends seconds on a dead Sentinel for each new connection.
    sentinel_kwargs = {"socket_timeout": 2, "retry": Retry(NoBackoff(), 0), **LOGIN}
    OPTIONS |= {"master_name": "mymaster", "sentinel_kwargs": sentinel_kwargs}
    OPTIONS |= {"socket_timeout": 5, "socket_connect_timeout": 5}
    app = Celery("jobs", broker=URL, backend=URL)
    app.conf.update(redis_socket_timeout=5)
    app.conf.update(broker_use_ssl=TLS, redis_backend_use_ssl=TLS, result_backend_always_retry=True)
app.conf.update(broker_transport_options=OPTIONS, result_backend_transport_options=OPTIONS)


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
