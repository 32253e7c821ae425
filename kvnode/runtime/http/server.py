"""The HTTP server. It runs on the node's event loop, and limits the connections and the time that it takes from it."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Any, Final

from kvnode import log_events
from kvnode.runtime.connections import Hub
from kvnode.runtime.http.connection import HttpConnection
from kvnode.runtime.http.messages import Deferred, HttpRequest, HttpResponse
from kvnode.runtime.http.routes import Routes
from kvnode.runtime.http.status import ClusterStatus
from kvnode.runtime.http.stream import Stream

TIME_SHARE: Final = 0.2
"""Requests may take this share of the event loop's time. Beyond it, they wait. This is elapsed time, because on a busy
machine the same share of a CPU could be all that the process gets."""
BURST_S: Final = 0.05
"""The period over which TIME_SHARE is averaged."""
REST_S_MAX: Final = 0.25
"""Limit on the wait after one step, so that an unusually slow one does not make a probe time out."""
SWEEP_S: Final = 1.0


class HttpServer:
    """Accepts and schedules the connections of the HTTP port.

    Each iteration of the event loop gives one step to one connection, in round-robin order."""

    def __init__(self, hub: Hub, status: ClusterStatus, logger: Any, connections_max: int) -> None:
        self.respond: Callable[[HttpRequest], HttpResponse | Deferred] = Routes(hub, status, logger).respond
        self._hub = hub
        self._loop = asyncio.get_running_loop()
        self._logger = logger
        self._connections_max = connections_max
        self._connections: set[HttpConnection] = set()
        self._waiting: dict[HttpConnection, None] = {}
        self._is_step_due = False
        self._rested_s = 0.0  # when the time of all earlier steps is paid off
        self._sweep()

    def make_protocol(self) -> Stream:
        return HttpConnection(self, self._hub.tls_guard).stream

    def add(self, connection: HttpConnection) -> None:
        """At the limit, close another connection, so that a probe always gets in."""
        if len(self._connections) >= self._connections_max:
            oldest = min(self._connections, key=HttpConnection.eviction_order)
            self.remove(oldest)
            oldest.stream.transport.abort()
        self._connections.add(connection)

    def remove(self, connection: HttpConnection) -> None:
        self._connections.discard(connection)
        self._waiting.pop(connection, None)

    def want_step(self, connection: HttpConnection) -> None:
        self._waiting[connection] = None
        self._schedule_step()

    def _schedule_step(self) -> None:
        if self._waiting and not self._is_step_due:
            self._is_step_due = True
            self._loop.call_later(max(0.0, self._rested_s - BURST_S - time.monotonic()), self._step)

    def _step(self) -> None:
        started_s = time.monotonic()
        if self._waiting:
            connection = next(iter(self._waiting))
            del self._waiting[connection]
            try:
                connection.step()
            except Exception as error:  # A step does not change the node's state, so the node can go on.
                self._logger.error(log_events.HTTP_CONNECTION_FAILED, reason=repr(error))
                connection.stream.transport.abort()
        self._rested_s = max(self._rested_s, started_s) + min((time.monotonic() - started_s) / TIME_SHARE, REST_S_MAX)
        self._is_step_due = False
        self._schedule_step()

    def _sweep(self) -> None:
        now_s = time.monotonic()
        for connection in list(self._connections):
            connection.close_if_overdue(now_s)
        self._loop.call_later(SWEEP_S, self._sweep)
