"""What the Python producers and workers share. job_application.py describes the arguments and the output."""

from __future__ import annotations

import json
import os
import sys
import time
from collections.abc import Callable
from pathlib import Path

from redis import Redis, Sentinel

ROLE, NODES = sys.argv[1], json.loads(sys.argv[2])
LOGIN = f"{user}:secret@" if (user := os.environ.get("WORKER_USER")) else ""
URL = os.environ.get("SERVER_URL") or ("redis://{}{}:{}".format(LOGIN, *NODES[0]) if NODES else "")
PREFIX = os.environ.get("KEY_PREFIX", "")


def connect(**options: object) -> Redis:
    """Neither of these clients retries a command, unlike one made by `Redis()`."""
    if len(NODES) == 1:
        return Redis.from_url(URL, **options)
    return Sentinel(NODES).master_for("mymaster", **options)


def report(line: str) -> None:
    os.write(1, f"{line}\n".encode())  # A worker may redirect sys.stdout to its log.


def record(event: str, number: int) -> None:
    if os.environ.get("RECORD_TIMES"):
        report(f"{event} {number} {os.getpgrp()} {time.time()}")


def run(number: int) -> None:
    record("started", number)
    if (file := os.environ.get("SLOW_WHILE_EXISTS")) and Path(file).exists():
        time.sleep(0.5)
    record("ended", number)
    report(f"ran {number}")


def produce(send: Callable[..., object]) -> list[int]:
    """Send a job for each line of standard input, and return the numbers. `send` also gets a line's delay."""
    numbers = []
    for line in sys.stdin:
        number, *delay_s = map(int, line.split())
        while True:
            try:
                send(number, *delay_s)
                break
            except Exception as error:
                report(f"error {error!r}")
                time.sleep(0.1)
        record("queued", number)
        report(f"sent {number}")
        numbers.append(number)
    return numbers
