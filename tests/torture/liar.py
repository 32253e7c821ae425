"""Proxies that falsify a real node's replies, to test that the checkers notice.

The liar answers some reads with a stale value, and passes writes and reply seqs through unchanged. The garbler modifies
the raw bytes of any reply.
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
LIES = 0.05
POLL_S = 0.01
ANSWER_S_MAX = 10.0
"""Then the node has ended, and so does the conversation."""


class Liar(ThreadingTCPServer):
    """`address` is where it answers, from `with` on. Its clients end before it does: each has a thread of its own, and
    the end waits for them."""

    def __init__(self, node: Address, seed: int = 1, chance: float = LIES) -> None:
        super().__init__((HOST, 0), Conversation)
        self.address: Address = (HOST, self.server_address[1])
        self.node = node
        self.lies = 0
        self._random = Random(f"liar {seed}")
        self._chance = chance
        self._before: dict[bytes, list[Any]] = defaultdict(list)  # what reads of a key have answered
        self._guard = threading.Lock()
        self._thread = threading.Thread(target=self.serve_forever, args=(POLL_S,), name="liar", daemon=True)

    def __repr__(self) -> str:
        return f"Liar before {self.node} lies={self.lies}"

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.shutdown()
        self._thread.join()
        self.server_close()

    def maybe_lie(self, request: list[bytes], reply: Any) -> Any:
        """What to answer."""
        if request[0] not in READS or not isinstance(reply, list):
            return reply
        seq, truth = reply
        with self._guard:
            before = self._before[b" ".join(request)]
            before.append(truth)
            if before[0] != truth and self._random.random() < self._chance:
                self.lies += 1
                return [seq, self._random.choice([each for each in before if each != truth])]
        return reply


class Conversation(BaseRequestHandler):
    """Of one client, which asks nothing more until all is answered."""

    server: Liar

    def handle(self) -> None:
        with suppress(OSError), socket.create_connection(self.server.node, ANSWER_S_MAX) as node:
            requests, replies = hiredis.Reader(), hiredis.Reader()
            asked: deque[list[bytes]] = deque()
            while data := self.request.recv(65536):
                node.sendall(data)
                if data.startswith(b"CLIENT"):  # the greeting is inline
                    asked.append([data])
                else:
                    requests.feed(data)
                while (request := requests.gets()) is not False:
                    asked.append(request)
                while asked:
                    if not (answer := node.recv(65536)):
                        return
                    replies.feed(answer)
                    while (reply := replies.gets()) is not False:
                        self.request.sendall(encode(self.server.maybe_lie(asked.popleft(), reply)))


class Garbler(Liar):
    """`garbled`: what comes in the place of some bytes of the node; None ends the connection."""

    def __init__(self, node: Address, garbled: Callable[[bytes], bytes | None]) -> None:
        super().__init__(node)
        self.RequestHandlerClass = Garbled
        self.garbled = garbled


class Garbled(BaseRequestHandler):
    server: Garbler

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
                    elif (told := self.server.garbled(data)) is not None:
                        self.request.sendall(told)
                    else:
                        return


def encode(reply: Any) -> bytes:
    """In RESP2; what was a simple string becomes a bulk string, which reads alike."""
    if reply is None:
        return b"$-1\r\n"
    if isinstance(reply, int):
        return b":%d\r\n" % reply
    if isinstance(reply, hiredis.ReplyError):
        return b"-%b\r\n" % str(reply).encode()
    if isinstance(reply, list):
        return b"*%d\r\n%b" % (len(reply), b"".join(map(encode, reply)))
    return b"$%d\r\n%b\r\n" % (len(reply), reply)
