"""A client connection that was accepted during a script, when the event loop could not give it a transport."""

from __future__ import annotations

import asyncio
import socket
import time
from contextlib import suppress
from typing import Any, cast

from kvnode.net.requests import Requests
from kvnode.node.events import Event
from kvnode.node.node import Node
from kvnode.node.sessions.session import ClientSession
from kvnode.runtime.connections import ClientConnection, Hub


class EarlyClient(asyncio.Protocol):
    """Stands in for the transport of `connection` until `hand_over` gives the node `session` and `events`."""

    def __init__(self, hub: Hub, node: Node, sock: socket.socket, peer: object) -> None:
        self.events: list[Event] = []
        self._hub = hub
        self._node = node
        self._users, self._cluster_users = hub.access.users, hub.access.cluster_users
        self._socket = sock
        self._info = {"peername": peer, "socket": sock}
        self._unsent = b""
        self._is_closing = False
        sock.setblocking(False)
        with suppress(OSError):  # The connection may already be closed.
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.connection = connection = ClientConnection(hub)
        connection.attach(cast(asyncio.Transport, self))
        connection.is_known = True
        requests, now_ms = Requests(hub.config.request_bytes_max, hub.config.arguments_max), time.monotonic() * 1000
        self.session = ClientSession(connection.id, connection.address, requests, now_ms)
        node.sessions.gate.log_out(self.session, now_ms)

    def discard(self) -> None:
        self.connection.is_known = False
        (self.connection.secure or self.connection).connection_lost(None)
        self._socket.close()

    async def hand_over(self) -> None:
        with suppress(OSError):  # The connection may already be closed.
            await asyncio.get_running_loop().connect_accepted_socket(lambda: self, self._socket)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Safety: The hub has not known this connection, so a reload of the users or certificates has missed it."""
        raw, hub = cast(asyncio.Transport, transport), self._hub
        has_same_users = hub.access.users is self._users and hub.access.cluster_users is self._cluster_users
        if hub.node is not self._node or not has_same_users:
            raw.abort()
            return
        self.connection.move_to(raw)
        self.connection.register(self.session)
        raw.write(self._unsent)
        if not self.connection.close_if_forbidden():
            hub.events += self.events

    # The transport

    def write(self, data: bytes) -> None:
        self._unsent += data
        try:
            self._unsent = self._unsent[self._socket.send(self._unsent) :]
        except BlockingIOError:
            pass
        except OSError:
            self.close()

    def close(self) -> None:
        self._is_closing = True

    abort = close

    def is_closing(self) -> bool:
        return self._is_closing

    def is_reading(self) -> bool:
        return not self._is_closing

    def resume_reading(self) -> None:
        """The poller decides when to read."""

    pause_reading = resume_reading

    def set_protocol(self, protocol: object) -> None:
        """The poller passes the input to the right protocol."""

    def get_write_buffer_size(self) -> int:
        return len(self._unsent)

    def get_extra_info(self, name: str) -> Any:
        return self._info[name]
