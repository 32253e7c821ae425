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

LARGEST = 2**30
"""Of the frames that are read: more than any node sends."""


class PlayedMember:
    """`heard`: every message that came, with the member that sent it, in order of each connection."""

    def __init__(self, cluster: Cluster, id: str) -> None:
        self.cluster = cluster
        self.id = id
        self.heard: list[tuple[str, Any]] = []
        self.heard_bytes = 0
        self._identity = cluster_id(cluster.ids, str(cluster.options.get("cluster_name", "")))
        self._sockets: list[socket.socket] = []
        self._listener = socket.create_server(cluster.peer_address(id), reuse_port=False)
        self._threads: list[threading.Thread] = []
        self._accepting = threading.Thread(target=self._accept, name=f"{id} is played")
        self._accepting.start()

    def __repr__(self) -> str:
        return f"{self.id} is played, heard {len(self.heard)} messages"

    def close(self) -> None:
        _end(self._listener)
        self._accepting.join(10)  # nodes go on dialing: whoever was accepted last is known only now
        for each in self._sockets:
            _end(each)
        for thread in self._threads:
            thread.join(10)

    # What nodes say to it

    def _accept(self) -> None:
        while True:
            try:
                accepted, _ = self._listener.accept()
            except OSError:
                return  # closed
            self._sockets.append(accepted)
            thread = threading.Thread(target=self._listen, args=(accepted,), name=f"{self.id} listens")
            self._threads.append(thread)
            thread.start()

    def _listen(self, connection: socket.socket) -> None:
        frames = Frames(LARGEST)
        sender = ""
        while data := _receive(connection):
            self.heard_bytes += len(data)
            for body in frames.feed(data):
                if sender:
                    self.heard.append((sender, wire.decode(body)))
                else:
                    sender = unpack(body)[3]
                    connection.sendall(frame(["welcome", wire.VERSION, SUPPORTED, ""]))

    def hears(self, kind: type[T], since: int = 0, fits: Callable[[T], bool] = lambda message: True) -> T:
        """Wait for the first message of this kind that fits, not counting those that were heard before `since`."""

        def find() -> list[T]:
            return [each for _, each in self.heard[since:] if isinstance(each, kind) and fits(each)][:1]

        return eventually(find, f"{self.id} hears a {kind.__name__}")[0]

    def count(self, kind: type[Any], since: int = 0) -> int:
        return sum(isinstance(each, kind) for _, each in self.heard[since:])

    # What it says

    def hello(self, receiver: str, channel: str) -> bytes:
        return frame(
            [wire.MAGIC, wire.VERSION, self._identity, self.id, receiver, channel, None, None, 0, None, SUPPORTED, ""]
        )

    def dial(self, receiver: str, channel: str) -> Channel:
        """An open channel to a node; the caller closes it."""
        connection = Wire(self.cluster.peer_address(receiver))
        connection.send(self.hello(receiver, channel))
        opened = Channel(connection)
        assert opened.take_array()[0] == "welcome"
        return opened


class Channel:
    """One connection that a played member has dialed."""

    def __init__(self, connection: Wire) -> None:
        self.wire = connection

    def __enter__(self) -> Channel:
        return self

    def __exit__(self, *_: object) -> None:
        self.wire.close()

    def send(self, *messages: Any) -> None:
        """Messages, or arrays that are to pass for messages, in one write."""
        frames = [frame(each) if isinstance(each, list) else wire.encode(each) for each in messages]
        self.wire.send(b"".join(frames))

    def is_readable(self, within_s: float) -> bool:
        """Whether something comes within this time, or the end."""
        return bool(select.select([self.wire.socket], [], [], within_s)[0])

    def take_array(self) -> list[Any]:
        """The array of the next frame."""
        size = int.from_bytes(self.wire.take(4), "big")
        return unpack(self.wire.take(size))

    def take(self) -> Any:
        """The next message."""
        size = int.from_bytes(self.wire.take(4), "big")
        return wire.decode(self.wire.take(size))


def _end(one: socket.socket) -> None:
    with suppress(OSError):  # it has gone already
        one.shutdown(socket.SHUT_RDWR)
    one.close()


def _receive(connection: socket.socket) -> bytes:
    try:
        return connection.recv(1 << 20)
    except OSError:
        return b""
