"""Reads the sockets on which a kill can arrive: the client port, its connections and the members' control links.

The script itself calls the poller, on the event loop's thread. Input passes through its connection's usual protocol.
Whatever is not answered here (node/commands/during_script.py) becomes an event for the next turn.
"""

from __future__ import annotations

import asyncio
import os
import select
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from kvnode import portability
from kvnode.net.frames import FrameError, Frames
from kvnode.node import events as ev
from kvnode.node.commands.during_script import answer_all, can_answer
from kvnode.node.node import Node
from kvnode.node.peers import wire
from kvnode.node.protocol.script_kill import KillScript
from kvnode.node.sessions.clients import CLIENT_CONNECTED
from kvnode.node.sessions.session import Session
from kvnode.runtime.connections import ClientConnection, Hub, LinkConnection
from kvnode.runtime.script_kill.early_client import EarlyClient

READ_BYTES: Final = 4096
POLL_S_MAX: Final = 0.02
"""After this time, the script continues even if more input is waiting."""

_hand_overs: Final[set[asyncio.Task[None]]] = set()  # The event loop refers to its tasks only weakly.


class Poller:
    """Polls the sockets for a kill while a script runs. It lasts from a script's first poll to the end of its turn.

    Each socket has a handler, which returns whether to keep polling it."""

    def __init__(self, hub: Hub, node: Node, listeners: list[socket.socket]) -> None:
        self._hub = hub
        self._node = node
        self._host = node.services.host
        self._sockets = select.poll()
        self._ready: list[tuple[int, int]] = []
        self._handlers: dict[int, Callable[[int], bool]] = {}
        self._early: dict[int, EarlyClient] = {}
        self._abandoned: ClientConnection | None = None  # the last of them that closed with a command unanswered
        for listener in listeners:
            self._add(listener.fileno(), partial(self._accept, listener))
        for (peer, channel), link in node.peers.links.accepted.items():
            if channel == wire.CONTROL and (each := hub.links.get(link.id)) is not None:
                self._add(each.fileno(), partial(self._read_link, each, peer, link.frames.copy()))
        for client in hub.clients.values():
            self._add(client.fileno(), partial(self._read_client, client))

    def _add(self, fd: int, handler: Callable[[int], bool], flags: int = select.POLLIN) -> None:
        self._handlers[fd] = handler
        self._sockets.register(fd, flags)

    def poll(self) -> None:
        deadline_s = time.monotonic() + POLL_S_MAX
        while time.monotonic() < deadline_s:
            self._ready = self._ready or self._sockets.poll(0)
            if not self._ready:
                return
            fd, flags = self._ready.pop()
            if flags & portability.POLL_BROKEN or not self._handlers[fd](fd):
                self._sockets.unregister(fd)
                del self._handlers[fd]
                if (early := self._early.pop(fd, None)) is not None:
                    early.discard()
                    if early.events:
                        self._abandoned = early.connection

    def close(self) -> None:
        """Give the accepted connections to the event loop.

        Safety: The node must see that a client has given up, as a worker then drops its job (queues/delays.py)."""
        if (gone := self._abandoned) is not None:
            self._hub.post(CLIENT_CONNECTED, gone.id, gone.address, "", None, False)
            self._hub.post(ev.CLIENT_BYTES, gone.id, b"")
            self._hub.post(ev.CLIENT_GONE, gone.id)
        self._handlers.clear()  # They form a reference cycle.
        for early in self._early.values():
            task = asyncio.create_task(early.hand_over())
            _hand_overs.add(task)
            task.add_done_callback(_hand_overs.discard)

    def _read(self, connection: ClientConnection | LinkConnection, fd: int) -> list[ev.Event] | None:
        """Return the events that one read causes, or None if there is nothing more to read in this turn."""
        try:
            data = os.read(fd, READ_BYTES) if connection.raw.is_reading() else b""
        except OSError:
            return None
        if not data:
            return None
        earlier, self._hub.events = self._hub.events, []
        self._hub.input_bytes = 0  # Input that waits is limited to one read per client.
        (connection.secure or connection).data_received(data)
        if connection.secure is not None:
            connection.secure.continue_handshake()
        events, self._hub.events = self._hub.events, earlier
        return events

    def _read_link(self, link: LinkConnection, peer: str, frames: Frames, fd: int) -> bool:
        """The node still gets all of the input in its next turn, and closes the link if that is invalid."""
        events = self._read(link, fd)
        self._hub.events += events or []
        with suppress(FrameError):
            for _, (_, data) in events or []:
                for message in map(wire.decode, frames.feed(data)):
                    if isinstance(message, KillScript):
                        self._host.script_kills.on_kill(peer, message)
        return events is not None

    def _read_client(self, client: ClientConnection, fd: int) -> bool:
        """Safety: Once some of a client's input waits for the next turn, no later input is read and answered."""
        session = self._node.sessions.clients.get(client.id)
        if session is None or client.is_backed_up or not can_answer(self._host, session):
            return False
        events = self._read(client, fd)
        if events:
            self._answer(session, events, client.write_now)
            self._hub.events += events
        if session.is_ending:
            client.close()
        return events == []

    def _answer(self, session: Session, events: list[ev.Event], write: Callable[[bytes], None]) -> None:
        """Answer the first event and remove it, if possible. Only the end of a TLS stream can follow it."""
        kind, arguments = events[0]
        if kind is ev.CLIENT_BYTES and (replies := answer_all(self._host, session, arguments[1])) is not None:
            session.input.heard_ms = time.monotonic() * 1000
            write(replies)
            del events[0]

    # New connections

    def _accept(self, listener: socket.socket, fd: int) -> bool:
        if len(self._hub.clients) + len(self._early) >= self._hub.config.clients_max:
            return False
        try:
            sock, peer = listener.accept()
        except OSError as error:
            return isinstance(error, (BlockingIOError, ConnectionError))
        self._early[sock.fileno()] = EarlyClient(self._hub, self._node, sock, peer)
        self._add(sock.fileno(), self._serve_early)
        return True

    def _serve_early(self, fd: int) -> bool:
        early = self._early[fd]
        if early.get_write_buffer_size():
            early.write(b"")
        elif (events := self._read(early.connection, fd)) is None:
            return False
        elif events:
            self._answer(early.session, events, early.connection.write)
            early.events = events
        if early.events:
            # A library that times out closes its connection and repeats the command on a new one. If it has got that
            # far only because it was answered here, the abandoned copy is dropped.
            was_answered = early.session.done or early.connection.secure
            self._add(fd, lambda _: False, portability.POLL_INPUT_ENDED if was_answered else 0)
        else:
            self._sockets.modify(fd, select.POLLOUT if early.get_write_buffer_size() else select.POLLIN)
        return not early.is_closing() and not early.session.is_ending
