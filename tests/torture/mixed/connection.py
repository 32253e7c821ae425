"""A blocking TLS connection with a socket timeout and without retries."""

from __future__ import annotations

import socket
import time
from typing import Any

import hiredis

from tests.torture.mixed.cluster import ChangingCluster

POLL_S = 0.05
TEMPORARY = ("CLUSTERDOWN", "LOADING", "OOM", "TRYAGAIN", "UNKNOWN")


class Connection:
    """A timeout, a disconnect and a temporary error raise OSError. Any other error reply raises ReplyError."""

    def __init__(self, cluster: ChangingCluster, node: str, timeout_s: float) -> None:
        self.node = node
        self.silent_s = 0.0
        """A time at which the latest reply had not arrived yet, however late this thread was scheduled."""
        self.invalidations: list[list[bytes] | None] = []
        self._timeout_s = timeout_s
        self._reader = hiredis.Reader()
        with socket.create_connection(cluster.address(node), timeout_s) as plain:
            self._socket = cluster.tls.wrap_socket(plain, server_hostname=cluster.host)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket.settimeout(POLL_S)

    def close(self) -> None:
        self._socket.close()

    def ask(self, *command: str | bytes | float) -> Any:
        self.send(*command)
        return self.receive()

    def send(self, *command: str | bytes | float) -> None:
        self.silent_s = time.monotonic()
        self._socket.sendall(hiredis.pack_command(command))

    def receive(self) -> Any:
        deadline_s = time.monotonic() + self._timeout_s
        while True:
            match reply := self._reader.gets():
                case False:
                    self._read(deadline_s)
                case [b"invalidate", keys]:
                    self.invalidations.append(keys)
                case hiredis.ReplyError():
                    raise ConnectionError(str(reply)) if str(reply).startswith(TEMPORARY) else reply
                case _:
                    return reply

    def _read(self, deadline_s: float) -> None:
        began_s = time.monotonic()
        try:
            data = self._socket.recv(1 << 16)
        except TimeoutError:
            self.silent_s = began_s
            if began_s > deadline_s:
                raise
            return
        if not data:
            raise ConnectionError("the node closed the connection")
        self._reader.feed(data)
