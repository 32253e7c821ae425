"""Proxies that falsify a real node's replies, to test that the checkers notice.

StaleReadProxy answers some reads with a stale value, and passes writes and reply seqs through unchanged. GarblingProxy
modifies the raw bytes of any reply.
"""

from __future__ import annotations

import socket
import threading
from collections import defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from random import Random
from select import select
from socketserver import BaseRequestHandler, ThreadingTCPServer
from types import TracebackType
from typing import Any, Self

import hiredis

from tests.support.cluster.harness import HOST
from tests.torture.clients import Address

READS = (b"GET", b"MGET")
STALE_CHANCE = 0.05
POLL_S = 0.01
ANSWER_S_MAX = 10.0
"""The proxy closes the connection if the node is silent for this long."""


class StaleReadProxy(ThreadingTCPServer):
    """A context manager that listens at `address`. Close its clients first, because it waits for their threads."""

    def __init__(self, node: Address, seed: int = 1, chance: float = STALE_CHANCE) -> None:
        super().__init__((HOST, 0), StaleReadHandler)
        self.address: Address = (HOST, self.server_address[1])
        self.node = node
        self.stale_replies = 0
        self._random = Random(f"liar {seed}")
        self._chance = chance
        self._before: dict[bytes, list[Any]] = defaultdict(list)  # the earlier replies to each read
        self._lock = threading.Lock()
        self._thread = threading.Thread(target=self.serve_forever, args=(POLL_S,), name="faulty proxy", daemon=True)

    def __repr__(self) -> str:
        return f"StaleReadProxy for {self.node} stale={self.stale_replies}"

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.shutdown()
        self._thread.join()
        self.server_close()

    def maybe_make_stale(self, request: list[bytes], reply: Any) -> Any:
        """Return the reply to forward, which is sometimes a stale one."""
        if request[0] not in READS or not isinstance(reply, list):
            return reply
        seq, current = reply
        with self._lock:
            before = self._before[b" ".join(request)]
            before.append(current)
            if before[0] != current and self._random.random() < self._chance:
                self.stale_replies += 1
                return [seq, self._random.choice([each for each in before if each != current])]
        return reply


class StaleReadHandler(BaseRequestHandler):
    """Serves one client, which must wait for all replies before it sends more."""

    server: StaleReadProxy

    def handle(self) -> None:
        with suppress(OSError), socket.create_connection(self.server.node, ANSWER_S_MAX) as node:
            requests, replies = hiredis.Reader(), hiredis.Reader()
            pending: deque[list[bytes]] = deque()
            while data := self.request.recv(65536):
                node.sendall(data)
                if data.startswith(b"CLIENT"):  # The handshake is an inline command.
                    pending.append([data])
                else:
                    requests.feed(data)
                while (request := requests.gets()) is not False:
                    pending.append(request)
                while pending:
                    if not (answer := node.recv(65536)):
                        return
                    replies.feed(answer)
                    while (reply := replies.gets()) is not False:
                        self.request.sendall(encode(self.server.maybe_make_stale(pending.popleft(), reply)))


class GarblingProxy(StaleReadProxy):
    """`garbled` transforms each chunk of the node's output. If it returns None, the connection is closed."""

    def __init__(self, node: Address, garbled: Callable[[bytes], bytes | None]) -> None:
        super().__init__(node)
        self.RequestHandlerClass = GarblingHandler
        self.garbled = garbled


class GarblingHandler(BaseRequestHandler):
    server: GarblingProxy

    def handle(self) -> None:
        with suppress(OSError), socket.create_connection(self.server.node, ANSWER_S_MAX) as node:
            sides = [self.request, node]
            while True:
                for side in select(sides, [], [])[0]:
                    data = side.recv(65536)
                    if not data and side is node:
                        return
                    if not data:  # A client that has closed its sending side still gets the replies that are due.
                        sides.remove(side)
                        node.shutdown(socket.SHUT_WR)
                    elif side is self.request:
                        node.sendall(data)
                    elif (output := self.server.garbled(data)) is not None:
                        self.request.sendall(output)
                    else:
                        return


def encode(reply: Any) -> bytes:
    """Encode a reply in RESP2. A simple string becomes a bulk string, which parses to the same value."""
    if reply is None:
        return b"$-1\r\n"
    if isinstance(reply, int):
        return b":%d\r\n" % reply
    if isinstance(reply, hiredis.ReplyError):
        return b"-%b\r\n" % str(reply).encode()
    if isinstance(reply, list):
        return b"*%d\r\n%b" % (len(reply), b"".join(map(encode, reply)))
    return b"$%d\r\n%b\r\n" % (len(reply), reply)
