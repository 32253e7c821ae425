"""A TCP proxy that can partition two servers without root privileges.

During a partition, the proxy delivers nothing in either direction, not even the end of a connection. Afterwards it
delivers what was sent meanwhile, as TCP does by retransmitting. Unlike a real partition, it still accepts connections.
"""

from __future__ import annotations

import socket
import threading
from contextlib import suppress

from benchmarks.systems.processes import HOST

READ_BYTES = 65536


class Proxy:
    """Forwards connections from `port` on another loopback address, `host`, to the same port on HOST."""

    def __init__(self, host: str, port: int) -> None:
        self._port = port
        self._listener = socket.create_server((host, port))
        self._is_passing = threading.Event()
        self._is_passing.set()
        threading.Thread(target=self._accept, daemon=True).start()

    def partition(self) -> None:
        self._is_passing.clear()

    def heal(self) -> None:
        self._is_passing.set()

    def close(self) -> None:
        """Stop listening. Each open connection ends when one of its two servers closes it."""
        self.heal()
        self._listener.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        with self._listener, suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=(self._listener.accept()[0],), daemon=True).start()

    def _serve(self, dialer: socket.socket) -> None:
        self._is_passing.wait()
        with dialer, suppress(OSError), socket.create_connection((HOST, self._port)) as target:
            replies = threading.Thread(target=self._copy, args=(target, dialer), daemon=True)
            replies.start()
            self._copy(dialer, target)
            replies.join()

    def _copy(self, source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(READ_BYTES):
                self._is_passing.wait()
                target.sendall(data)
        self._is_passing.wait()
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)
