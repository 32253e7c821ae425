"""The wire: one connection to one node, a socket and a reader of replies.

A thread opens it, for both clients: the system's look-up of a name can take long, and cannot be broken off. They differ
in how they wait for a reply: `ask` blocks, `ask_async` lets others run.
"""

from __future__ import annotations

import asyncio
import encodings.idna  # noqa: F401 - or a connecting thread imports it, and a fork could inherit the held import lock
import os
import select
import socket
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from threading import Thread
from typing import Any, TypeVar
from weakref import WeakSet

import hiredis
from hiredis import ProtocolError

from kvclient.nodes import Node
from kvclient.replies import INCOMPLETE, ErrorReply, Reader

T = TypeVar("T")

pack: Any = hiredis.pack_command
"""A command, given as a tuple, as it goes over the wire."""

RECEIVED_MAX = 65_536
FAILURES = (OSError, UnicodeError, ProtocolError)
"""What a connection can end with. UnicodeError: a part of a host's name is empty or too long."""


def reason_of(failure: Exception) -> str:
    """One of FAILURES, in few words; the address is left to the caller."""
    if isinstance(failure, TimeoutError):
        return "timed out"
    if isinstance(failure, socket.gaierror | UnicodeError):
        return "the host's name is not known"
    if isinstance(failure, ProtocolError):
        return "it does not speak the Redis protocol"
    return (getattr(failure, "strerror", None) or str(failure)).lower()


def in_background(work: Callable[[], T]) -> Future[T]:
    """Do it in a thread: who asked may stop waiting for it, and a process ends without it.

    Where there is no thread to be had, as when the process ends, it is done at once.
    """
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(work())
        except BaseException as error:
            future.set_exception(error)

    try:
        Thread(target=run, daemon=True).start()
    except RuntimeError:
        run()
    return future


@dataclass(frozen=True, slots=True)
class Timeouts:
    """In seconds: one try at one node, a whole call (no further node is tried after it), the TCP connect."""

    # A node ends a command within 4 s and says how; only one that hangs is given up here.
    node_s: float = 5.0
    call_s: float = 10.0
    connect_s: float = 1.0


class _Replies:
    """Those to come. `found`: the last one, or the first error."""

    def __init__(self, reader: Reader, count: int) -> None:
        self.found: Any = None
        self._next = reader.gets if count == 1 else reader.gets_plain
        self._left = count

    def are_there(self) -> bool:
        while self._left:
            reply = self._next()
            if reply is INCOMPLETE:
                return False
            self._left -= 1
            if not isinstance(self.found, ErrorReply):
                self.found = reply
        return True


class Link:
    """A connection to one node, which says HELLO 3 first."""

    def __init__(self, node: Node, timeouts: Timeouts) -> None:
        self.node = node
        self._timeouts = timeouts
        self._opening: Future[str] | None = None
        self._socket: Any = None
        self._reader: Reader
        self._pid = os.getpid()
        _links.add(self)

    def drop_if_inherited(self) -> None:
        """In a forked child, reset the link so that it connects again.

        Safety: two processes that share a socket read each other's replies. Closing the child's descriptor does not
        affect the parent. The future is dropped untouched, because a thread of the parent may have held its lock.
        """
        if self._pid != os.getpid():
            self._pid = os.getpid()
            self._opening = None
            if self._socket is not None:
                with suppress(OSError):
                    self._socket.close()

    def open(self) -> Future[str]:
        """Connect, or go on with that: it goes on whether anybody waits for it or not. The result is what went wrong,
        or "" when a command can be sent."""
        if self._opening is None:
            self._opening = in_background(self._open)
        return self._opening

    def _open(self) -> str:
        try:
            self._socket = socket.create_connection((self.node.host, self.node.port), self._timeouts.connect_s)
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._reader = Reader()
            greeting = self.ask(pack(("HELLO", 3)), self._timeouts.node_s)
        except FAILURES as failure:
            return reason_of(failure)
        return greeting if isinstance(greeting, ErrorReply) else ""

    def is_open(self) -> bool:
        """Whether a command can be sent. The node may have closed the connection since the last one: a write into it
        would end with an unknown outcome for nothing. Unread bytes are answers to nobody, and as bad."""
        self.drop_if_inherited()
        if self._opening is None or not self._opening.done():
            return False
        if not self._opening.result() and not self._reader.has_data():
            poller = select.poll()
            poller.register(self._socket, select.POLLIN)
            if not poller.poll(0):
                return True
        self.close()
        return False

    def ask(self, command: bytes, timeout_s: float, count: int = 1) -> Any:
        """Send a command and wait for its reply. After one of FAILURES the connection is of no use.

        `count`: of several that are sent together. Their reply is the last one, or the first error."""
        self._socket.settimeout(timeout_s)
        self._socket.sendall(command)
        replies = _Replies(self._reader, count)
        while not replies.are_there():
            self._feed(self._socket.recv(RECEIVED_MAX))
        return replies.found

    async def ask_async(self, command: bytes, timeout_s: float, count: int = 1) -> Any:
        """As `ask`, for asyncio."""
        loop = asyncio.get_running_loop()
        self._socket.setblocking(False)
        async with asyncio.timeout(timeout_s):
            await loop.sock_sendall(self._socket, command)
            replies = _Replies(self._reader, count)
            while not replies.are_there():
                self._feed(await loop.sock_recv(self._socket, RECEIVED_MAX))
        return replies.found

    def _feed(self, data: bytes) -> None:
        if not data:
            raise ConnectionError("connection closed by server")
        self._reader.feed(data)

    def close(self) -> None:
        """One that is being opened is closed when that is over."""
        self.drop_if_inherited()
        if self._opening is not None:
            self._opening.add_done_callback(self._shut)
            self._opening = None

    __del__ = close  # of a client that nobody closes

    def _shut(self, _: Future[str]) -> None:
        if self._socket is not None:
            self._socket.close()


_links: WeakSet[Link] = WeakSet()


def _drop_inherited_links() -> None:
    """Close inherited sockets at once, before the child can reuse their descriptor numbers.

    A fork made by C code may skip this hook, so each link also checks the process ID before use.
    """
    for link in list(_links):
        link.drop_if_inherited()


os.register_at_fork(after_in_child=_drop_inherited_links)
