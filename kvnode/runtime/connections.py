"""The asyncio protocols for client and peer connections, and the state that they share.

The protocols turn incoming bytes into events for the node and write its output. They implement the methods of
asyncio.Protocol without inheriting from it, because mypyc cannot compile such a subclass.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import socket
import termios
import time
from array import array
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import count, islice
from typing import Any, Final

from kvnode import log_events, portability
from kvnode.access.state import Access
from kvnode.config.config import Config, Member
from kvnode.config.members import MEMBER_URI, is_loopback
from kvnode.net.frames import frame
from kvnode.node import events as ev
from kvnode.node.monitoring.reports.timeline import Timeline
from kvnode.node.node import Node
from kvnode.node.peers.links import TLS_REQUIRED, WRONG_PORT
from kvnode.node.peers.wire import DATA
from kvnode.node.repair.repair_mode import RepairMode
from kvnode.node.sessions.clients import CLIENT_CONNECTED
from kvnode.node.sessions.memory import Unsent, eviction_fields
from kvnode.node.sessions.session import Session
from kvnode.node.stats.incidents import Incidents
from kvnode.runtime.client_output import SMALL_BYTES, ClientOutput
from kvnode.runtime.disk_space import DiskSpace
from kvnode.runtime.listening import set_keepalive
from kvnode.runtime.loading import LoadingClient
from kvnode.runtime.tls.connection import Connection
from kvnode.runtime.tls.contexts import Tls
from kvnode.runtime.tls.guard import ACCEPTED, CLIENT, DIALED, TlsGuard

UNANSWERED_MS_MAX: Final = 5000
"""A peer connection is closed if sent data stays unacknowledged for this long (TCP_USER_TIMEOUT)."""
LINK_KEEPALIVE_S: Final = 1
"""Interval of TCP keepalive probes on an idle dialed connection. A machine that loses power closes nothing, and without
the probes its peers would take it for connected and refuse its replacement."""
LARGE_READ_BYTES: Final = 64 * 1024
"""After a read of this size, reading from the client pauses until the node has processed the data. Otherwise the event
loop could read another 8 MB first, which takes about 100 MB of memory when parsed into short commands."""
INPUT_BYTES_PER_TURN: Final = 32 * 1024 * 1024
RELEASED_AT_ONCE: Final = 100
"""One iteration of the event loop can read 256 KB from every client. After INPUT_BYTES_PER_TURN, all clients are
therefore throttled, and each later iteration releases this many of them."""
HANDSHAKE_WARNING_INTERVAL_S: Final = 60.0
"""Minimum interval between warnings about connections closed because of `handshakes_max`."""
REDIAL_ROUND_S: Final = 0.5
"""After a change of the TLS settings, the links to one member after another are replaced at this interval."""
PLAIN_CLIENT_REFUSAL: Final = b"-ERR this node requires TLS; connect with rediss:// or --tls\r\n"
PROTECTED_MODE_REASON: Final = (
    "kvnode runs in protected mode, because it has no password, and serves only its own host or container. Set a "
    "password with --requirepass or REDIS_PASSWORD. If everyone who can reach it is trusted, start it with "
    "`--protected-mode no` or ALLOW_EMPTY_PASSWORD=yes instead"
)
PLAIN_PEER_REFUSAL: Final = frame(["refused", TLS_REQUIRED])


class Hub:
    """The state shared by all connections, and the queue of events for the next turn.

    `machine` is the current state machine, or None while the log is being read. `node` is the same object if it is a
    Node, and None otherwise. `loading` holds the clients that connected while there was no node. `pending_handshakes`
    holds the accepted peer connections that have not completed the handshake, oldest first.
    """

    def __init__(
        self,
        config: Config,
        access: Access,
        loop: asyncio.AbstractEventLoop,
        logger: Any,
        take_turn: Callable[[], None],
    ) -> None:
        self.config = config
        self.access = access
        self.incidents = Incidents()
        self.disk_space = DiskSpace(config.data)
        self.timeline = Timeline(config.id, os.urandom(8).hex(), time.monotonic() * 1000)
        self.tls_guard = TlsGuard(loop, logger)
        self.machine: Node | RepairMode | None = None
        self.node: Node | None = None
        self.clients: dict[int, ClientConnection] = {}
        self.loading: dict[int, LoadingClient] = {}
        self.links: dict[int, LinkConnection] = {}
        self.pending_handshakes: dict[int, LinkConnection] = {}
        self.output = ClientOutput(config, loop, logger, self._on_backed_up)
        self.throttled: dict[ClientConnection, None] = {}  # in the order of their release
        self.input_bytes = 0  # what clients have sent since the last turn, or since `on_much_input`
        self.events: list[ev.Event] = []
        self.is_turn_due = False
        # Safety: CLIENT TRACKING must not take an id from another node or an earlier run for one of these.
        self.next_id: Callable[[], int] = count(1 + int.from_bytes(os.urandom(5))).__next__
        self._loop = loop
        self._logger = logger
        self._take_turn = take_turn
        self._handshakes_closed = 0
        self._next_handshake_warning_s = 0.0

    def running_node(self) -> Node | None:
        """Return the node, unless it has stopped to reopen its log. Its state is then out of date."""
        return None if self.node is None or self.node.restart.is_over else self.node

    def post(self, kind: ev.Kind[*ev.Arguments], *arguments: *ev.Arguments) -> None:
        """Queue an event and schedule a turn. All events of one event-loop iteration go into the same turn."""
        self.events.append((kind, arguments))
        if not self.is_turn_due and self.machine is not None:
            self.want_turn()

    def want_turn(self) -> None:
        self.is_turn_due = True
        self._loop.call_soon(self._take_turn)

    def _on_backed_up(self, client_id: int, is_backed_up: bool) -> None:
        if client_id in self.clients:
            self.clients[client_id].set_backed_up(is_backed_up)

    def unsent(self) -> Unsent:
        unsent = self.output.unsent()
        for link in self.links.values():
            if link.member is not None and link.channel == DATA:
                unsent.members[link.member.id] = link.transport.get_write_buffer_size()
        return unsent

    def on_much_input(self) -> None:
        """Stop reading from clients, so that peers are heard and the input is counted against the memory budget."""
        self.input_bytes = 0
        if not self.throttled:
            self._loop.call_soon(self._release_some)
        for client in self.clients.values():
            self.throttled[client] = None
            client.transport.pause_reading()
        if self.loading:
            self._limit_loading_clients()

    def _release_some(self) -> None:
        for client in list(islice(self.throttled, RELEASED_AT_ONCE)):
            del self.throttled[client]
            client.set_reading(client.is_reading)
        if self.throttled:
            self._loop.call_soon(self._release_some)

    def _limit_loading_clients(self) -> None:
        unsent = self.output.unsent().clients
        held = sorted([(each.session.own_memory() + unsent.get(id, 0), id) for id, each in self.loading.items()])
        excess = sum([size for size, _ in held]) - self.config.client_memory_limit
        while excess > 0:
            size, client_id = held.pop()
            excess -= size
            self._logger.warning(
                log_events.CLIENT_EVICTED, **eviction_fields(client_id, self.clients[client_id].address, size)
            )
            self.loading[client_id].session.free()
            self.clients[client_id].transport.abort()

    def on_users_changed(self) -> None:
        """Have the connections checked against the new users."""
        for client in list(self.loading.values()):
            client.on_users_changed()
        if self.node is not None:
            self.post(ev.USERS_CHANGED)

    def use_tls(self, tls: Tls | None) -> None:
        """Put certificates and modes into effect, and close the connections that they forbid.

        Links that are merely outdated are replaced in rounds, so that a leader keeps its quorum. Both members of a pair
        choose the same round, in case they reload at the same time."""
        self.tls_guard.use(tls)
        for client in list(self.clients.values()):
            client.close_if_forbidden()
        for link in list(self.links.values()):
            if link.close_if_forbidden():
                link.is_redial_urgent = True
        peers = () if self.machine is None else self.machine.contacts.peers
        ids = sorted([self.config.id, *peers])
        for peer in peers:
            round_number = (ids.index(self.config.id) + ids.index(peer)) % len(ids)
            self._loop.call_later(round_number * REDIAL_ROUND_S, self._close_outdated_links, peer)

    def _close_outdated_links(self, member_id: str) -> None:
        for link in list(self.links.values()):
            if link.is_outdated(member_id):
                link.is_redial_urgent = True
                link.transport.abort()

    def check_tls(self) -> None:
        """Close the connections whose TLS handshake takes too long, and warn of expiring certificates."""
        if self.tls_guard.tls is None:
            return
        self.tls_guard.warn_of_expiry()
        now_s = time.monotonic()
        for client in list(self.clients.values()):
            client.close_if_handshake_is_overdue(now_s)
        for link in list(self.links.values()):
            link.close_if_handshake_is_overdue(now_s)

    def tls_fields(self) -> Iterable[tuple[str, object]]:
        """Return the INFO fields about TLS."""
        return [
            *self.tls_guard.fields(),
            ("plain_clients", sum(client.is_plain for client in self.clients.values())),
            ("plain_peer_links", sum(link.is_plain for link in self.links.values())),
        ]

    def add_pending_handshake(self, link: LinkConnection) -> None:
        """Track a connection that awaits its handshake, and close the oldest one if there are too many.

        Anyone can open such connections, and each uses a file descriptor that the log may need. A real peer sends its
        handshake immediately, so closing the oldest connection does not lock peers out.
        """
        self.pending_handshakes[link.id] = link
        if len(self.pending_handshakes) <= self.config.handshakes_max:
            return
        self.pending_handshakes.pop(next(iter(self.pending_handshakes))).transport.abort()
        self._handshakes_closed += 1
        now_s = self._loop.time()
        if now_s >= self._next_handshake_warning_s:
            self._next_handshake_warning_s = now_s + HANDSHAKE_WARNING_INTERVAL_S
            self._logger.warning(
                log_events.TOO_MANY_HANDSHAKES,
                closed=self._handshakes_closed,
                limit=f"handshakes_max={self.config.handshakes_max}",
            )
            self._handshakes_closed = 0


def _local_host(transport: asyncio.BaseTransport) -> str:
    """A dual-stack socket reports an IPv4 address in IPv6 form, which IPv4 clients could not connect to."""
    local = transport.get_extra_info("sockname")
    host = str(local[0]) if local else ""
    return host.removeprefix("::ffff:") if "." in host else host


class ClientConnection(Connection):
    """A client connection. While there is no node, `loading` answers its commands.

    `is_known` is true while the current node has a session for this client. It is cleared when the incarnation ends, so
    that the next node gets no events for this connection. The session begins before a TLS handshake does, so that
    unfinished handshakes count toward `clients_max`.
    """

    def __init__(self, hub: Hub, is_sentinel: bool = False) -> None:
        super().__init__(hub.tls_guard, CLIENT, "")
        self.is_sentinel = is_sentinel
        self.id = hub.next_id()
        self.hub = hub
        self.loading: LoadingClient | None = None
        self.is_known = False
        self.is_backed_up = False
        self.is_reading = True

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.attach(transport)
        self.register(None)

    def register(self, session: Session | None) -> None:
        """Join the hub. A connection that was accepted during a script already has a session."""
        transport = self.raw
        transport.set_write_buffer_limits(SMALL_BYTES, 0)
        if self.hub.config.tcp_keepalive:
            with suppress(OSError):  # The connection may already be closed.
                set_keepalive(transport.get_extra_info("socket"), self.hub.config.tcp_keepalive)
        self.hub.clients[self.id] = self
        if self.hub.node is not None:
            self._announce(session)
        elif len(self.hub.clients) > self.hub.config.clients_max:
            self.transport.abort()
        else:
            hub = self.hub
            self.loading = LoadingClient(hub.config, hub.access, hub.loading, self.transport, self.id, self.address)
            self.loading.session.info.is_sentinel = self.is_sentinel
            hub.loading[self.id] = self.loading

    def _announce(self, session: Session | None) -> None:
        self.is_known = True
        self._post(CLIENT_CONNECTED, self.address, _local_host(self.raw), session, self.is_sentinel)

    def _post(self, kind: ev.Kind[int, *ev.Arguments], *arguments: *ev.Arguments) -> None:
        if self.is_known:
            self.hub.post(kind, self.id, *arguments)

    def on_secured(self, tls: Tls) -> None:
        if self.loading is not None:
            self.loading.transport = self.transport

    def _is_denied(self) -> bool:
        """Apply Redis's protected mode. It waits for the first bytes, which a closed socket would reset.

        Safety: Connections that are accepted during a script or while the log is read pass through here too."""
        if not self.hub.config.is_protected_mode or self.hub.access.users.anonymous is None:
            return False
        if is_loopback(self.address.rpartition(":")[0].strip("[]").removeprefix("::ffff:")):
            return False
        self.raw.write(f"-DENIED {PROTECTED_MODE_REASON}\r\n".encode())
        self.raw.close()
        return True

    def data_received(self, data: bytes) -> None:
        if self.is_new and (self._is_denied() or not self.accept_first_bytes(data, PLAIN_CLIENT_REFUSAL)):
            return
        if self.loading is not None:
            self.loading.receive(data)
        elif self.is_known:
            self.hub.post(ev.CLIENT_BYTES, self.id, data)
            if len(data) >= LARGE_READ_BYTES:
                self.set_reading(False)
                self.hub.post(ev.CLIENT_TAKEN, self.id)
        self.hub.input_bytes += len(data)
        if self.hub.input_bytes > INPUT_BYTES_PER_TURN:
            self.hub.on_much_input()

    def loaded(self) -> None:
        """Hand the session over to the node that has just started."""
        if self.loading is not None:
            self._announce(self.loading.session)
            self.loading = None
            del self.hub.loading[self.id]
            if self.is_backed_up:
                self._post(ev.CLIENT_BACKED_UP, True)
                self.set_reading(True)

    def cork(self) -> bool:
        """Hold back output until the connection closes (TCP_CORK), and return True.

        Do nothing and return False if the connection has unread input or is already closing.
        """
        if self.transport.is_closing() or (self.secure is not None and self.secure.has_unread_input()):
            return False
        sock: socket.socket = self.transport.get_extra_info("socket")
        unread = array("i", [0])
        fcntl.ioctl(sock.fileno(), termios.FIONREAD, unread)
        if unread[0]:
            return False
        portability.cork(sock)
        return True

    def eof_received(self) -> bool:
        self._post(ev.CLIENT_EOF)
        return self.loading is None  # Stay half-open, because the client may still read replies.

    def connection_lost(self, error: Exception | None) -> None:
        self.release_tls()
        self.hub.clients.pop(self.id, None)
        self.hub.loading.pop(self.id, None)
        self.hub.output.discard(self.id)
        self._post(ev.CLIENT_GONE)

    def pause_writing(self) -> None:
        self.hub.output.on_full(self.id, self)

    def resume_writing(self) -> None:
        self.hub.output.on_room(self.id)

    def set_backed_up(self, is_backed_up: bool) -> None:
        """A node decides for itself whether to read on. Without one, every command would be answered at once."""
        self.is_backed_up = is_backed_up
        if self.loading is None:
            self._post(ev.CLIENT_BACKED_UP, is_backed_up)
        else:
            self.set_reading(not is_backed_up)

    def set_reading(self, is_reading: bool) -> None:
        self.is_reading = is_reading
        if not is_reading:
            self.transport.pause_reading()
        elif self not in self.hub.throttled:
            self.transport.resume_reading()

    def close(self) -> None:
        self.hub.output.close(self.id, self)


class LinkConnection(Connection):
    """A peer connection, either outgoing (`member` and `channel` are set) or accepted.

    An accepted connection is listed in the hub's `pending_handshakes` until the node's first write, which answers the
    handshake. With TLS, the node learns of a connection only once the certificate is verified.

    `is_redial_urgent` is set if a change of the TLS files or modes has closed the connection.
    """

    def __init__(self, hub: Hub, member: Member | None = None, channel: str = "") -> None:
        super().__init__(hub.tls_guard, ACCEPTED if member is None else DIALED, "" if member is None else member.id)
        self.id = hub.next_id()
        self.hub = hub
        self.member = member
        self.channel = channel
        self.closed = asyncio.Event()
        self.is_redial_urgent = False
        self._issuers: tuple[bytes, ...] = ()  # those of this node's certificate, as presented on this link
        self._timeout_ms = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.attach(transport)
        if self.hub.machine is None:
            self.transport.abort()  # The log is not open yet. The peer will reconnect.
            return
        self.hub.links[self.id] = self
        sock: socket.socket = transport.get_extra_info("socket")
        with suppress(OSError):  # The connection may already be closed.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            if self.member is not None:
                sock.setsockopt(socket.IPPROTO_TCP, portability.TCP_KEEPIDLE, LINK_KEEPALIVE_S)
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, LINK_KEEPALIVE_S)
        self.update_timeout()
        tls = self.hub.tls_guard.tls
        if self.member is None:
            self.hub.add_pending_handshake(self)
            if tls is None:
                self._announce(None)
        elif tls is not None and tls.peers != "accept":
            self.begin_tls(tls)
            self.on_handshake_input()
        else:
            self._announce(None)

    def on_secured(self, tls: Tls) -> None:
        self._issuers = tls.issuers
        self._announce(() if self.certificate is None else self.certificate.uris)

    def is_outdated(self, member_id: str) -> bool:
        """Whether this is a link with that member which the next step of a migration would close.

        That is a plain link once this node dials with TLS, or a link on which it presented another CA's certificate."""
        tls = self.hub.tls_guard.tls
        if tls is None:
            return False
        if self.certificate is not None:
            return MEMBER_URI + member_id in self.certificate.uris and self._issuers != tls.issuers
        return self.is_plain and tls.peers != "accept" and self.member is not None and self.member.id == member_id

    def _announce(self, uris: tuple[str, ...] | None) -> None:
        """Tell the node of this connection, before any of its bytes.

        Without TLS, an accepted connection is also announced before its first byte, so the node can time it out."""
        if self.member is None:
            self.write = self._write_first
            self.hub.post(ev.LINK_ACCEPTED, self.id, self.address, uris)
        else:
            self.hub.post(ev.LINK_DIALED, self.id, self.member.id, self.channel, self.address, uris)

    def update_timeout(self) -> None:
        """Set TCP_USER_TIMEOUT. It also expires if the peer's receive buffer stays full, so a script suspends it."""
        node = self.hub.node
        is_suspended = self.channel == DATA and node is not None and node.long_turns.is_leader_busy
        timeout_ms = 0 if is_suspended else UNANSWERED_MS_MAX
        if timeout_ms != self._timeout_ms and not self.transport.is_closing():
            self._timeout_ms = timeout_ms
            sock: socket.socket = self.transport.get_extra_info("socket")
            with suppress(OSError):  # The connection may already be closed.
                portability.set_unacknowledged_timeout(sock, timeout_ms)

    def _write_first(self, data: bytes) -> None:
        self.hub.pending_handshakes.pop(self.id, None)
        self.write = self.transport.write
        self.write(data)

    def data_received(self, data: bytes) -> None:
        if self.id not in self.hub.links:
            return
        if self.is_new:
            if not self.accept_first_bytes(data, WRONG_PORT if data.startswith(b"*") else PLAIN_PEER_REFUSAL):
                return
            self._announce(None)
        self.hub.post(ev.LINK_BYTES, self.id, data)

    def eof_received(self) -> bool:
        return False

    def pause_writing(self) -> None:
        """Stop reading from a peer that does not read its replies, so that they cannot pile up without limit.

        This applies only to accepted connections, because requests arrive only on those.
        """
        if self.member is None:
            self.transport.pause_reading()

    def resume_writing(self) -> None:
        if self.member is None:
            self.transport.resume_reading()

    def connection_lost(self, error: Exception | None) -> None:
        self.release_tls()
        self.hub.pending_handshakes.pop(self.id, None)
        if self.hub.links.pop(self.id, None) is not None:
            self.hub.post(ev.LINK_CLOSED, self.id)
        self.closed.set()
