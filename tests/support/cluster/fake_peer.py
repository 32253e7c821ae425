"""A fake peer that lets a test send arbitrary peer protocol messages to real nodes.

It listens on the member's peer port and dials the nodes' channels. Only the handshake is answered automatically.
"""

from __future__ import annotations

import select
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeVar

from kvnode.log.identity import cluster_id
from kvnode.net.frames import Frames, frame, unpack
from kvnode.node.peers import wire
from kvnode.versions import SUPPORTED
from tests.support.cluster.harness import Cluster, eventually
from tests.support.cluster.wire import Wire

T = TypeVar("T")

FRAME_BYTES_MAX = 2**30
"""The frame size limit, which exceeds anything that a node sends."""


class FakePeer:
    """A stand-in for one member, which exchanges peer messages with real nodes.

    `received` lists each message with its sender. The order is preserved within each connection."""

    def __init__(self, cluster: Cluster, id: str) -> None:
        self.cluster = cluster
        self.id = id
        self.received: list[tuple[str, Any]] = []
        self.received_bytes = 0
        self._identity = cluster_id(cluster.ids, str(cluster.options.get("cluster_name", "")))
        self._sockets: list[socket.socket] = []
        self._listener = socket.create_server(cluster.peer_address(id), reuse_port=False)
        self._threads: list[threading.Thread] = []
        self._accepting = threading.Thread(target=self._accept, name=f"fake peer {id}")
        self._accepting.start()

    def __repr__(self) -> str:
        return f"fake peer {self.id}, received {len(self.received)} messages"

    def close(self) -> None:
        _close(self._listener)
        self._accepting.join(10)  # Nodes keep dialing, so the list of sockets is complete only after this.
        for each in self._sockets:
            _close(each)
        for thread in self._threads:
            thread.join(10)

    # Receiving

    def _accept(self) -> None:
        while True:
            try:
                accepted, _ = self._listener.accept()
            except OSError:
                return  # The listener was closed.
            self._sockets.append(accepted)
            thread = threading.Thread(target=self._listen, args=(accepted,), name=f"{self.id} listens")
            self._threads.append(thread)
            thread.start()

    def _listen(self, connection: socket.socket) -> None:
        frames = Frames(FRAME_BYTES_MAX)
        sender = ""
        while data := _receive(connection):
            self.received_bytes += len(data)
            for body in frames.feed(data):
                if sender:
                    self.received.append((sender, wire.decode(body)))
                else:
                    sender = unpack(body)[3]
                    connection.sendall(frame(["welcome", wire.VERSION, SUPPORTED, ""]))

    def wait_for(self, kind: type[T], since: int = 0, matches: Callable[[T], bool] = lambda message: True) -> T:
        """Wait for a matching message of this type at index `since` or later, and return the first one."""

        def find() -> list[T]:
            return [each for _, each in self.received[since:] if isinstance(each, kind) and matches(each)][:1]

        return eventually(find, f"{self.id} receives a {kind.__name__}")[0]

    def count(self, kind: type[Any], since: int = 0) -> int:
        return sum(isinstance(each, kind) for _, each in self.received[since:])

    # Sending

    def hello(self, receiver: str, channel: str) -> bytes:
        return frame(
            [wire.MAGIC, wire.VERSION, self._identity, self.id, receiver, channel, None, None, 0, None, SUPPORTED, ""]
        )

    def dial(self, receiver: str, channel: str) -> Channel:
        """Open a channel to a node and complete the handshake. The caller closes it."""
        connection = Wire(self.cluster.peer_address(receiver))
        connection.send(self.hello(receiver, channel))
        opened = Channel(connection)
        assert opened.take_array()[0] == "welcome"
        return opened


class Channel:
    """A connection that the fake peer has dialed."""

    def __init__(self, connection: Wire) -> None:
        self.wire = connection

    def __enter__(self) -> Channel:
        return self

    def __exit__(self, *_: object) -> None:
        self.wire.close()

    def send(self, *messages: Any) -> None:
        """Send messages in one write. A list is framed as it is, so it can be a malformed message."""
        frames = [frame(each) if isinstance(each, list) else wire.encode(each) for each in messages]
        self.wire.send(b"".join(frames))

    def is_readable(self, within_s: float) -> bool:
        """Return whether data arrives or the connection closes within this time."""
        return bool(select.select([self.wire.socket], [], [], within_s)[0])

    def take_array(self) -> list[Any]:
        """Read the next frame as a raw array."""
        size = int.from_bytes(self.wire.take(4), "big")
        return unpack(self.wire.take(size))

    def take(self) -> Any:
        """Read and decode the next message."""
        size = int.from_bytes(self.wire.take(4), "big")
        return wire.decode(self.wire.take(size))


def _close(one: socket.socket) -> None:
    with suppress(OSError):  # The socket may already be closed.
        one.shutdown(socket.SHUT_RDWR)
    one.close()


def _receive(connection: socket.socket) -> bytes:
    try:
        return connection.recv(1 << 20)
    except OSError:
        return b""
