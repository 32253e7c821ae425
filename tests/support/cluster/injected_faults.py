"""Runs `kvnode` with an injected problem: `python -m tests.support.cluster.injected_faults FUNCTION start ...`."""

from __future__ import annotations

import signal
import sys
import threading
import time
from itertools import repeat
from typing import Any


def endless_turn() -> None:
    """After SIGUSR1, hang in C code that holds the GIL and does not let Python handle signals."""
    from kvnode.node.node import Node
    from kvnode.runtime import watchdog

    watchdog.TURN_S_MAX = 1  # type: ignore[misc]
    turn, armed = Node.turn, list[int]()

    def defective(self: Node, *arguments: Any) -> Any:
        return sum(repeat(0)) if armed else turn(self, *arguments)

    Node.turn = defective  # type: ignore[method-assign]
    signal.signal(signal.SIGUSR1, lambda number, _: armed.append(number))


def failing_status() -> None:
    from kvnode.runtime.http.status import ClusterStatus

    ClusterStatus.document = lambda *_: {"ratio": 1 / 0}  # type: ignore[method-assign]


def short_http_deadlines() -> None:
    from kvnode.runtime.http import connection

    connection.REQUEST_S, connection.IDLE_S = 0.5, 1.0  # type: ignore[misc]


def http_without_a_time_share() -> None:
    from kvnode.runtime.http.server import HttpServer

    HttpServer._schedule_step = lambda self: None  # type: ignore[method-assign]


def lingering_thread() -> None:
    """Start a non-daemon thread that keeps running, like an abandoned DNS lookup."""
    threading.Thread(target=time.sleep, args=(600,)).start()


def checksums_in_python() -> None:
    sys.modules["google_crc32c.cext"] = None  # type: ignore[assignment]  # This makes the import fail.


if __name__ == "__main__":
    globals()[sys.argv.pop(1)]()
    from kvnode.cli import main

    main(prog_name="kvnode")
