"""A blocking connection for long pipelines, to kvnode, Redis or Valkey.

It speaks RESP2, in which every server returns a score as text. Nothing here reads the environment, so a connection
uses only the credentials and TLS settings of its own Endpoint.
"""

from __future__ import annotations

import select
import socket
import ssl
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

import hiredis

from kvclient.credentials import ANONYMOUS, Credentials
from kvclient.nodes import Node
from kvclient.replies import INCOMPLETE, ErrorReply
from kvclient.tls import Cipher
from kvclient.wire import Timeouts, dial

_HiredisReader: Any = hiredis.Reader
RECEIVED_MAX = 256 * 1024


@dataclass(frozen=True, slots=True)
class Endpoint:
    """How to reach one side of a copy. An address is a Node or the path of a Unix socket.

    `name` stands for the side in messages. `is_remote` says that the --remote-* options configure it.
    """

    name: str
    addresses: tuple[Node | str, ...]
    credentials: Credentials = ANONYMOUS
    tls: ssl.SSLContext | None = None
    timeouts: Timeouts = field(default_factory=Timeouts)
    is_remote: bool = True


class ReplyTooLarge(Exception):
    """The replies exceeded the size that the caller allowed. The connection is unusable."""


def _without_pushes(replies: Iterator[Any], on_invalidation: Callable[[Any], None]) -> Iterator[Any]:
    for reply in replies:
        if isinstance(reply, list) and reply[:1] == [b"invalidate"]:
            on_invalidation(reply[1])
        else:
            yield reply


class Connection:
    """A blocking connection to one server. Its methods raise one of wire.FAILURES, after which it is unusable.

    `errors` holds the error replies of the last exchange, including those inside arrays. On a connection that
    was switched to RESP3 for CLIENT TRACKING, `on_invalidation` gets the pushed names.
    """

    def __init__(self, address: Node | str, endpoint: Endpoint) -> None:
        self.db = 0
        self.errors: list[ErrorReply] = []
        self._reader = _HiredisReader(replyError=self._note_error, notEnoughData=INCOMPLETE)
        self.timeout_s = endpoint.timeouts.call_s
        self.on_invalidation: Callable[[list[bytes] | None], None] | None = None
        self._cipher: Cipher | None = None
        if isinstance(address, str):
            self._socket = socket.socket(socket.AF_UNIX)
        else:
            self._socket = dial(address, endpoint.timeouts.node_s)
        try:
            if isinstance(address, str):
                self._socket.connect(address)
            elif endpoint.tls is not None:
                self._cipher = Cipher(endpoint.tls, address.host)
                self._cipher.shake_hands(self._socket)
        except BaseException:
            self._socket.close()
            raise
        self._socket.setblocking(False)

    def _note_error(self, text: str) -> ErrorReply:
        self.errors.append(error := ErrorReply(text))
        return error

    def exchange(self, request: bytes, count: int, bytes_max: int | None = None) -> list[Any]:
        """Send `count` packed commands and return their replies.

        Replies are read while the request is being sent, so neither side waits for the other to drain a buffer.
        """
        self.errors.clear()
        unsent = memoryview(request if self._cipher is None else b"".join(self._cipher.encrypt(request)))
        replies: list[Any] = []
        received = 0
        poller = select.poll()
        while len(replies) < count:
            poller.register(self._socket, select.POLLIN | (select.POLLOUT if unsent else 0))
            if not (events := poller.poll(1000 * self.timeout_s)):
                raise TimeoutError
            if events[0][1] & ~select.POLLOUT:
                received += self._receive()
                if bytes_max is not None and received > bytes_max:
                    raise ReplyTooLarge
                arrived = iter(self._reader.gets, INCOMPLETE)
                replies += arrived if self.on_invalidation is None else _without_pushes(arrived, self.on_invalidation)
            else:
                try:
                    unsent = unsent[self._socket.send(unsent) :]
                except ConnectionError:
                    unsent = unsent[:0]  # The server may have said why it closed the connection.
        if unsent or len(replies) > count:
            raise ConnectionError("the server replied before it had the whole request")
        return replies

    def stream(self, request: bytes, end_s: float, bytes_max: int) -> Iterator[Any]:
        """Send a short command, and yield its replies until a monotonic time or a size is reached."""
        self._socket.sendall(request if self._cipher is None else b"".join(self._cipher.encrypt(request)))
        poller = select.poll()
        poller.register(self._socket, select.POLLIN)
        while bytes_max > 0 and (left_s := end_s - time.monotonic()) > 0 and poller.poll(1000 * left_s):
            bytes_max -= self._receive()
            yield from iter(self._reader.gets, INCOMPLETE)

    def _receive(self) -> int:
        if not (data := self._socket.recv(RECEIVED_MAX)):
            raise ConnectionError("connection closed by server")
        self._reader.feed(data if self._cipher is None else self._cipher.decrypt(data))
        return len(data)

    def close(self) -> None:
        self._socket.close()
