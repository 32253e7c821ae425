"""A single connection to a node.

Both clients connect in a background thread, because DNS resolution can be slow and cannot be interrupted. The
synchronous client then waits for replies with `ask`, and the asyncio client with `ask_async`.
"""

from __future__ import annotations

import asyncio
import encodings.idna  # noqa: F401 - or a connecting thread imports it, and a fork could inherit the held import lock
import os
import select
import socket
import ssl
from collections.abc import Callable, Coroutine, Iterable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from threading import Thread
from typing import Any, TypeVar
from weakref import WeakSet

import hiredis
from hiredis import ProtocolError

from kvclient.advice import OMIT_TLS, USE_TLS, WRONG_PORT_REPLIES, Cause, Problem
from kvclient.credentials import ANONYMOUS, Credentials
from kvclient.discovery import Discovery, Route
from kvclient.errors import AuthenticationError, Refusal, TLSError, WrongCluster, from_reply
from kvclient.identity import wrong_cluster
from kvclient.nodes import Node
from kvclient.redaction import without_echo
from kvclient.replies import INCOMPLETE, ErrorReply, Reader
from kvclient.requests import parse_info
from kvclient.tls import Cipher, explain

T = TypeVar("T")

pack: Any = hiredis.pack_command
"""Encode a tuple of arguments as a RESP command."""

INTRODUCTION: bytes = pack((b"CLIENT", b"SETINFO", b"LIB-NAME", b"kvclient"))
"""After this command, a node that cannot serve answers with an error instead of closing the connection."""
_MEMBERS: bytes = pack((b"CLIENT", b"MEMBERS"))
_INFO: bytes = pack((b"INFO", b"raft"))
_START_AGAIN = "after a restore, start the client again with the new cluster's addresses"
RECEIVED_MAX = 65_536
FAILURES = (OSError, UnicodeError, ProtocolError)
"""The exceptions that a connection can raise. UnicodeError means that a hostname label is empty or too long."""
WHY_CLOSED = "a node closes waiting connections if it shuts down or has no leader"
TIMED_OUT = Problem("timed out", cause=Cause.TIMEOUT)
TIMEOUT_S_MAX = 2_000_000
"""A longer timeout counts as none, because poll(2) takes a 32-bit number of milliseconds."""
_KEEPALIVE = {"TCP_KEEPIDLE": 15, "TCP_KEEPALIVE": 15, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 3}  # macOS has the second.
"""With these options, a command that blocks without a timeout notices within 30 s that its node is unreachable."""


def reason_of(failure: Exception) -> Problem:
    """Return a short description of one of FAILURES. The caller adds the address."""
    if isinstance(failure, TimeoutError):
        return TIMED_OUT
    if isinstance(failure, socket.gaierror | UnicodeError):
        return Problem("cannot resolve the hostname")
    if isinstance(failure, ssl.SSLError):
        return Problem(f"TLS error: {getattr(failure, 'reason', None) or 'unknown'}".replace("_", " "))
    if isinstance(failure, ProtocolError):
        return Problem("the server does not speak the Redis protocol", cause=Cause.OTHER_SERVICE)
    cause = Cause.CONNECTION_REFUSED if isinstance(failure, ConnectionRefusedError) else Cause.OTHER
    return Problem((getattr(failure, "strerror", None) or str(failure)).lower(), cause=cause)


def dial(node: Node, timeout_s: float) -> socket.socket:
    """Open a TCP connection with keepalive and without Nagle's delay. Raises one of FAILURES."""
    opened = socket.create_connection((node.host, node.port), timeout_s)
    try:
        opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in _KEEPALIVE.items():
            if hasattr(socket, option):
                opened.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
    except BaseException:
        opened.close()
        raise
    return opened


def in_background(work: Callable[[], T]) -> Future[T]:
    """Run `work` in a daemon thread, so that neither the caller nor process exit has to wait for it.

    If no thread can be started, as during interpreter shutdown, `work` runs in the calling thread.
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


def finish(call: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends and return its result."""
    try:
        call.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise RuntimeError("a call of the synchronous client tried to suspend")


@dataclass(frozen=True, slots=True)
class Timeouts:
    """A client's timeouts, in seconds.

    `node_s` limits the wait for one node's reply. `call_s` limits a whole call: no further node is tried after it.
    `connect_s` limits each TCP connection attempt. A blocking command adds its own timeout to the first two.
    """

    # By default a node replies within 4 s, if only with an error, so `node_s` expires only if the node is unresponsive.
    node_s: float = 5.0
    call_s: float = 10.0
    connect_s: float = 1.0


class _Replies:
    """Collects the replies to commands that were sent together. `found` is the first error, or else the last reply."""

    def __init__(self, reader: Reader, count: int) -> None:
        self.found: Any = None
        self._next = reader.gets if count == 1 else reader.gets_plain
        self._left = count

    def is_complete(self) -> bool:
        while self._left:
            reply = self._next()
            if reply is INCOMPLETE:
                return False
            self._left -= 1
            if not isinstance(self.found, ErrorReply):
                self.found = reply
        return True


class Link:
    """A connection to one node. It starts with the TLS handshake, if any, and HELLO 3 to select RESP3 and log in.

    `db` is the database that the connection has selected, and `credentials` are those that it has authenticated with.
    Each is None if it is not known. `why_late` is the reason to report if a call stops waiting for `open`.
    `discovery` gets the node's member lists, and `follows_members` says whether the node has agreed to send them.
    With a `cluster_identity`, the connection opens only if the node reports that identity.
    """

    def __init__(
        self,
        node: Node,
        timeouts: Timeouts,
        credentials: Credentials = ANONYMOUS,
        tls: ssl.SSLContext | None = None,
        discovery: Discovery | None = None,
        cluster_identity: str = "",
    ) -> None:
        self.node = node
        self._pinned = cluster_identity
        self.discovery = discovery
        self.follows_members = False
        self.db: int | None = 0
        self.credentials: Credentials | None = credentials
        self.why_late = TIMED_OUT
        self._tls = tls
        self._cipher: Cipher | None = None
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
        """Start connecting in the background, or return the attempt that was already started.

        The future's result is "" on success, or else the reason for the failure, which may be a Problem.
        """
        if self._opening is None:
            self._opening = in_background(self._open)
        return self._opening

    def _open(self) -> str:
        self.why_late = TIMED_OUT
        try:
            self._socket = dial(self.node, self._timeouts.connect_s)
            route = Route(self.node, Node(*self._socket.getsockname()[:2]), Node(*self._socket.getpeername()[:2]))
            self._reader = Reader(partial(self.discovery.learn, route) if self.discovery else None)
            self.db = 0
            return (self._tls and self._start_tls(self._tls)) or self._greet(route)
        except ssl.SSLError as error:  # TLS 1.3 reports a rejected client certificate only in place of the first reply.
            return explain(error, self.node.host)
        except FAILURES as failure:
            return reason_of(failure)

    def _start_tls(self, context: ssl.SSLContext) -> str:
        try:
            self._cipher = Cipher(context, self.node.host)
        except ValueError:
            return Refusal("the hostname cannot be used with TLS", TLSError)
        self._set_timeout(self._timeouts.node_s)
        self.why_late = Problem("timed out during the TLS handshake", OMIT_TLS, Cause.TIMEOUT)
        try:
            self._cipher.shake_hands(self._socket)
        except (TimeoutError, ConnectionError) as failure:  # This is no Refusal: the node may be busy or restarting.
            problem = reason_of(failure)
            return Problem(f"{problem} during the TLS handshake", OMIT_TLS, problem.cause)
        self.why_late = TIMED_OUT
        return ""

    def _greet(self, route: Route) -> str:
        credentials = self.credentials = self.credentials or ANONYMOUS
        discovery = self.discovery if self.discovery and self.discovery.is_on else None
        # A node does not count a greeting as a pipeline if it ends with the introduction.
        commands = pack(credentials.hello()) + (_MEMBERS if discovery or self._pinned else b"") + INTRODUCTION
        greeting = self.ask(commands, self._timeouts.node_s)
        if not isinstance(greeting, ErrorReply):
            if discovery or self._pinned:
                return self._identify(route, discovery)
            self._wait_for_reply()  # Older releases may deny the introduction.
            return ""
        if isinstance(from_reply(greeting), AuthenticationError):
            return credentials.explain(greeting)
        reason = without_echo(greeting)  # Safety: a server without HELLO repeats the password.
        if self._tls is None and "TLS" in reason:
            return Refusal("the node requires TLS", TLSError, USE_TLS)
        return WRONG_PORT_REPLIES.get(reason, reason)

    def _identify(self, route: Route, discovery: Discovery | None) -> str:
        """Read the replies to CLIENT MEMBERS and the introduction. Return why the node must not be used, or ""."""
        members, _ = self._wait_for_reply(), self._wait_for_reply()
        self.follows_members = not isinstance(members, ErrorReply)
        found = bytes(members.get(b"identity", b"")).decode(errors="replace") if isinstance(members, dict) else ""
        if self._pinned and not self.follows_members:
            info = self.ask(_INFO, self._timeouts.node_s)
            if not isinstance(info, bytes):
                advice = "the user needs +client|members or +info" if str(info).startswith("NOPERM") else ""
                return Problem(f"cannot check the pinned cluster identity: {info}", advice)
            found = str(parse_info(info).get("cluster_identity", ""))
        # Safety: a node without an identity is refused too, because it may be about to found a second cluster.
        if self._pinned and found != self._pinned:
            return wrong_cluster(found, self._pinned) if found else "it is still starting, or has no cluster identity"
        if discovery and not discovery.admit(route, members):
            if found:
                reason = wrong_cluster(found, discovery.identity, "the client's cluster").reason
                return Refusal(reason, WrongCluster, _START_AGAIN)
            return "it is still starting" if members is None else f"cannot identify its cluster: {members}"
        if self.follows_members and self._reader.has_data():
            self._skip_members(self._timeouts.node_s)
        return ""

    def _wait_for_reply(self) -> Any:
        while (reply := self.next_reply()) is INCOMPLETE:
            self.receive()
        return reply

    def _skip_members(self, timeout_s: float) -> None:
        """Consume pushed member lists, because `ask` must not start inside one. Raises one of FAILURES."""
        while not self._reader.skip_members():
            if not self.wait(timeout_s):
                raise TimeoutError
            self.receive()

    def is_open(self) -> bool:
        """Whether the connection is ready for a command.

        The node may have closed an idle connection. A write sent on it would needlessly end with an unknown outcome. A
        connection with unread data is also unusable, because the data would be mistaken for the next reply.
        """
        self.drop_if_inherited()
        if self._opening is None or not self._opening.done():
            return False
        if not self._opening.result() and self._is_silent():
            return True
        self.close()
        return False

    def _is_silent(self) -> bool:
        """Whether the node has sent nothing unread, apart from member lists and TLS messages without data."""
        try:
            while True:
                if self._reader.has_data():
                    self._skip_members(0)
                if self._cipher and self._cipher.has_ended:
                    return False
                if not self.wait(0):
                    return True
                self.receive()
        except FAILURES:
            return False

    def _set_timeout(self, timeout_s: float) -> None:
        self._socket.settimeout(timeout_s if timeout_s < TIMEOUT_S_MAX else None)

    def _encrypt(self, command: bytes) -> Iterable[bytes]:
        return (command,) if self._cipher is None else self._cipher.encrypt(command)

    def ask(self, command: bytes, timeout_s: float, count: int = 1) -> Any:
        """Send a command and return its reply. The connection is unusable after one of FAILURES is raised.

        If `command` holds `count` pipelined commands, return the first error, or else the last reply.
        """
        self._set_timeout(timeout_s)
        self.send(command)
        replies = _Replies(self._reader, count)
        while not replies.is_complete():
            self.receive()
        return replies.found

    async def ask_async(self, command: bytes, timeout_s: float, count: int = 1) -> Any:
        """The asyncio version of `ask`."""
        loop = asyncio.get_running_loop()
        self._socket.setblocking(False)
        async with asyncio.timeout(timeout_s if timeout_s < TIMEOUT_S_MAX else None):
            for data in self._encrypt(command):
                await loop.sock_sendall(self._socket, data)
            replies = _Replies(self._reader, count)
            while not replies.is_complete():
                self._feed(await loop.sock_recv(self._socket, RECEIVED_MAX))
        return replies.found

    def send(self, command: bytes) -> None:
        """Send a command without waiting for its reply. In asyncio, it must be short."""
        for data in self._encrypt(command):
            self._socket.sendall(data)

    def wait(self, timeout_s: float) -> bool:
        """Wait until `receive` would not block. Return False if the timeout expires first."""
        poller = select.poll()
        poller.register(self._descriptor(), select.POLLIN)
        return bool(poller.poll(1000 * min(timeout_s, TIMEOUT_S_MAX)))

    async def wait_async(self, timeout_s: float) -> bool:
        """The asyncio version of `wait`. It reads nothing, so canceling it loses no data."""
        loop, descriptor, is_ready = asyncio.get_running_loop(), self._descriptor(), asyncio.Event()
        loop.add_reader(descriptor, is_ready.set)
        timer = loop.call_later(min(timeout_s, TIMEOUT_S_MAX), is_ready.set)
        try:
            await is_ready.wait()
        finally:
            timer.cancel()
            loop.remove_reader(descriptor)
        return self.wait(0)

    def _descriptor(self) -> int:
        descriptor: int = self._socket.fileno()
        if descriptor < 0:
            raise OSError("the connection belongs to the parent process")
        return descriptor

    def receive(self) -> None:
        """Read from the socket once."""
        self._feed(self._socket.recv(RECEIVED_MAX))

    def next_reply(self) -> Any:
        """Return the next reply that has been received, or INCOMPLETE."""
        return self._reader.gets_plain()

    def shut_down(self) -> None:
        """End the connection but keep its descriptor, so that a thread or task that waits for it wakes up."""
        self.drop_if_inherited()
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def _feed(self, data: bytes) -> None:
        if not data:
            raise ConnectionError("connection closed by server")
        if self._cipher is not None:
            data = self._cipher.decrypt(data)
            if not data and self._cipher.has_ended:
                raise ConnectionError("connection closed by server")
        if data:
            self._reader.feed(data)

    def close(self) -> None:
        """Close the connection. If it is still being opened, close it when the attempt finishes."""
        self.drop_if_inherited()
        if self._opening is not None:
            self._opening.add_done_callback(self._shut)
            self._opening = None

    __del__ = close  # in case the client is never closed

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
