"""Connections as asyncio sees them, and what they share: bytes in become events, bytes out are written, and next to
nothing is decided.

These have the methods of asyncio.Protocol and do not inherit from it: a class that does cannot be compiled.
"""

from __future__ import annotations

import asyncio
import fcntl
import socket
import termios
from array import array
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from typing import Any, Final, cast

from kvnode.config import Config, Member
from kvnode.members import Address
from kvnode.node.disk_ops import Event
from kvnode.node.node import Node
from kvnode.node.repair.repair_mode import RepairMode
from kvnode.runtime.loading import LoadingClient
from kvnode.runtime.output_limits import Unread

UNANSWERED_MS_MAX: Final = 5000
"""A connection on which sent bytes are not acknowledged for so long is given up (TCP_USER_TIMEOUT)."""
MUCH_BYTES: Final = 64 * 1024
"""Who sends so much at once is read from again when the node has taken it. Else the event loop would read another 8 MB
before the node sees any of it: of short commands, 100 MB of memory."""
TELL_OF_STRANGERS_S: Final = 60.0
"""Not more often than this the operator hears of those that were closed."""


class Hub:
    """`machine` takes the turns, None while the log is read; `node` is it where it serves. `loading`: clients that came
    while there is none. `strangers`: who has connected to the members' port and not said yet who it is, the oldest
    first. `events`: what has arrived since the last turn."""

    def __init__(
        self, config: Config, loop: asyncio.AbstractEventLoop, logger: Any, take_turn: Callable[[], None]
    ) -> None:
        self.config = config
        self.machine: Node | RepairMode | None = None
        self.node: Node | None = None
        self.clients: dict[int, ClientConnection] = {}
        self.loading: dict[int, LoadingClient] = {}
        self.links: dict[int, LinkConnection] = {}
        self.strangers: dict[int, LinkConnection] = {}
        self.unread = Unread(config, loop.time, logger)
        self.events: list[Event] = []
        self.is_turn_due = False
        self.next_id: Callable[[], int] = count(1).__next__
        self._loop = loop
        self._logger = logger
        self._take_turn = take_turn
        self._strangers_closed = 0
        self._tell_of_strangers_s = 0.0

    def post(self, handler: str, *arguments: Any) -> None:
        """Let the node have an event in its next turn, which takes all that the event loop finds ready now."""
        self.events.append((handler, arguments))
        if not self.is_turn_due and self.machine is not None:
            self.want_turn()

    def want_turn(self) -> None:
        self.is_turn_due = True
        self._loop.call_soon(self._take_turn)

    def add_stranger(self, link: LinkConnection) -> None:
        """Anybody can make such connections, and each takes a descriptor that the log may need next. A member says who
        it is at once; so of too many the oldest are closed, and members still get in."""
        self.strangers[link.id] = link
        if len(self.strangers) <= self.config.handshakes_max:
            return
        self.strangers.pop(next(iter(self.strangers))).transport.abort()
        self._strangers_closed += 1
        now_s = self._loop.time()
        if now_s >= self._tell_of_strangers_s:
            self._tell_of_strangers_s = now_s + TELL_OF_STRANGERS_S
            self._logger.warning(
                "connections to the members' port closed: too many that do not say who they are",
                closed=self._strangers_closed,
                limit=f"handshakes_max={self.config.handshakes_max}",
            )
            self._strangers_closed = 0


def _address(transport: asyncio.BaseTransport) -> str:
    peer = transport.get_extra_info("peername")
    return str(Address(*peer[:2])) if peer else "?"


class ClientConnection:
    """A client. While the node loads its log, `loading` answers instead.

    `write` is that of the transport: looked up once, for it is called for every answer. `is_known`: the node knows of
    this client. That may be gone before the connection is: no later one hears of it."""

    def __init__(self, hub: Hub) -> None:
        self.id = hub.next_id()
        self.hub = hub
        self.transport: asyncio.Transport
        self.write: Callable[[bytes], None]
        self.loading: LoadingClient | None = None
        self.is_known = False
        self.is_paused_by_node = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.write = self.transport.write
        self.hub.clients[self.id] = self
        address = _address(transport)
        if self.hub.node is not None:
            self.is_known = True
            self._post("on_client", address)
        elif len(self.hub.clients) > self.hub.config.clients_max:
            self.transport.abort()
        else:
            self.loading = LoadingClient(self.hub.config, self.hub.loading, self.transport, self.id, address)
            self.hub.loading[self.id] = self.loading

    def _post(self, handler: str, *arguments: object) -> None:
        if self.is_known:
            self.hub.post(handler, self.id, *arguments)

    def data_received(self, data: bytes) -> None:
        if self.loading is not None:
            self.loading.receive(data)
        elif self.is_known:
            self.hub.post("on_client_bytes", self.id, data)
            if len(data) >= MUCH_BYTES:
                self.transport.pause_reading()
                self.hub.post("on_client_taken", self.id)

    def loaded(self) -> None:
        """There is a node now: it goes on with the session."""
        if self.loading is not None:
            self.is_known = True
            self._post("on_client", _address(self.transport), self.loading.session)
            self.loading = None
            del self.hub.loading[self.id]

    def cork(self) -> bool:
        """Keep what is written until the connection is closed (TCP_CORK), unless something has arrived that was not
        read. Whether it is so."""
        if self.transport.is_closing():
            return False
        sock: socket.socket = self.transport.get_extra_info("socket")
        unread = array("i", [0])
        fcntl.ioctl(sock.fileno(), termios.FIONREAD, unread)
        if unread[0]:
            return False
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
        return True

    def eof_received(self) -> bool:
        self._post("on_client_eof")
        return self.loading is None  # it may still read

    def connection_lost(self, error: Exception | None) -> None:
        self.hub.clients.pop(self.id, None)
        self.hub.loading.pop(self.id, None)
        self.hub.unread.discard(self.id)
        self._post("on_client_gone")

    def pause_writing(self) -> None:
        self.hub.unread.add(self.id, self.transport)
        self._post("on_client_backed_up", True)
        self.transport.pause_reading()

    def resume_writing(self) -> None:
        self.hub.unread.discard(self.id)
        self._post("on_client_backed_up", False)
        if not self.is_paused_by_node:
            self.transport.resume_reading()


class LinkConnection:
    """A connection with a member, dialed (`member` and `channel` are known) or accepted.

    The first that this node says to who has dialed is that it is welcome, or why not: until then it may be anybody, and
    is one of `hub.strangers`."""

    def __init__(self, hub: Hub, member: Member | None = None, channel: str = "") -> None:
        self.id = hub.next_id()
        self.hub = hub
        self.transport: asyncio.Transport
        self.write: Callable[[bytes], None]
        self.member = member
        self.channel = channel
        self.closed = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        if self.hub.machine is None:
            self.transport.abort()  # between two incarnations: whoever dials tries again
            return
        self.hub.links[self.id] = self
        sock: socket.socket = transport.get_extra_info("socket")
        with suppress(OSError):  # it may be over already
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNANSWERED_MS_MAX)
        self.write = self.transport.write
        if self.member is None:
            self.write = self._write_first
            self.hub.add_stranger(self)
            self.hub.post("on_accepted", self.id, _address(transport))
        else:
            self.hub.post("on_dialed", self.id, self.member.id, self.channel, _address(transport))

    def _write_first(self, data: bytes) -> None:
        self.hub.strangers.pop(self.id, None)
        self.write = self.transport.write
        self.write(data)

    def data_received(self, data: bytes) -> None:
        if self.id in self.hub.links:
            self.hub.post("on_link_bytes", self.id, data)

    def pause_writing(self) -> None:
        """Who leaves its answers unread is not read from, or it could ask for ever more. Answers go to those who have
        dialed; on what this node has dialed nothing comes in that could wait."""
        if self.member is None:
            self.transport.pause_reading()

    def resume_writing(self) -> None:
        if self.member is None:
            self.transport.resume_reading()

    def connection_lost(self, error: Exception | None) -> None:
        self.hub.strangers.pop(self.id, None)
        if self.hub.links.pop(self.id, None) is not None:
            self.hub.post("on_link_closed", self.id)
        self.closed.set()
