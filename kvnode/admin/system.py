"""The clock, threads and network that the tools use. Tests pass another System, which has virtual time."""

from __future__ import annotations

import socket
import ssl
import time
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from functools import partial
from typing import TypeVar

from kvclient.credentials import Credentials
from kvclient.nodes import parse_node
from kvclient.wire import Link, Timeouts, in_background

T = TypeVar("T")
R = TypeVar("R")


class System:
    """The real clock, threads and network. A tool gets them from its Connector."""

    def now_s(self) -> float:
        return time.monotonic()

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def in_background(self, work: Callable[[], T]) -> Future[T]:
        return in_background(work)

    def in_parallel(self, work: Callable[[T], R], items: Iterable[T]) -> list[R]:
        futures = [self.in_background(partial(work, item)) for item in items]
        return [future.result() for future in futures]

    def client_link(self, address: str, credentials: Credentials, tls: ssl.SSLContext | None, timeout: float) -> Link:
        """Return a connection to a client port, which is not open yet."""
        return Link(parse_node(address), Timeouts(timeout, timeout, timeout), credentials, tls)

    def peer_socket(self, ip: str, port: int, timeout: float) -> socket.socket:
        """Connect to a peer port. Raises OSError."""
        return socket.create_connection((ip, port), timeout)

    def look_up(self, host: str) -> Future[tuple[str, ...]]:
        """Resolve a hostname to its IP addresses. The future fails only with OSError."""
        from kvnode.runtime.peers.dialing import look_up  # This import would slow down `kvnode --help`.

        return look_up(host)


REAL_SYSTEM = System()
