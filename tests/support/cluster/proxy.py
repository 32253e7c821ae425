"""A TCP proxy that serves as a tunnel or a load balancer, and can partition its two sides without root privileges.

During a partition, the proxy delivers nothing in either direction, not even the end of a connection. Afterwards it
delivers what was sent meanwhile, as TCP does by retransmitting. Unlike a real partition, it still accepts connections.
"""

from __future__ import annotations

import socket
import threading
from contextlib import suppress
from itertools import cycle

READ_BYTES = 65536
Address = tuple[str, int]


class Proxy:
    """Forwards each connection from `at` to the next of `targets`, and closes it if that one is down.

    With `partition_after_bytes`, a partition begins once the targets have replied with that many bytes. The count is
    exact only for one connection at a time. `address` is the HOST:PORT on which the proxy listens."""

    def __init__(self, *targets: Address, at: Address = ("127.0.0.1", 0), partition_after_bytes: int = 0) -> None:
        self._listener = socket.create_server(at)
        self.address = "{}:{}".format(*self._listener.getsockname())
        self._targets = targets
        self._reply_bytes_left = partition_after_bytes
        self._is_passing = threading.Event()
        self._is_passing.set()
        self._accepting = threading.Thread(target=self._accept, daemon=True)
        self._accepting.start()

    @property
    def is_partitioned(self) -> bool:
        return not self._is_passing.is_set()

    def partition(self) -> None:
        self._is_passing.clear()

    def heal(self) -> None:
        self._is_passing.set()

    def close(self) -> None:
        """Stop listening. Each open connection ends when one of its two sides closes it."""
        self.heal()
        self._listener.shutdown(socket.SHUT_RDWR)
        self._accepting.join()

    def _accept(self) -> None:
        with self._listener, suppress(OSError):
            for address in cycle(self._targets):
                threading.Thread(target=self._serve, args=(self._listener.accept()[0], address), daemon=True).start()

    def _serve(self, dialer: socket.socket, address: Address) -> None:
        self._is_passing.wait()
        with dialer, suppress(OSError), socket.create_connection(address) as target:
            replies = threading.Thread(target=self._copy, args=(target, dialer, True), daemon=True)
            replies.start()
            self._copy(dialer, target, is_reply=False)
            replies.join()

    def _copy(self, source: socket.socket, target: socket.socket, is_reply: bool) -> None:
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while True:
                left = self._reply_bytes_left if is_reply else 0
                if not (data := source.recv(min(left, READ_BYTES) or READ_BYTES)):
                    break
                self._is_passing.wait()
                target.sendall(data)
                if left:
                    self._reply_bytes_left = left - len(data)
                    if not self._reply_bytes_left:
                        self.partition()
        self._is_passing.wait()
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)
