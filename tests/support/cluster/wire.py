"""A raw client connection for byte-level tests."""

from __future__ import annotations

import socket
from types import TracebackType

HANG_S = 90.0
"""The timeout of every wait that must succeed. It only detects a hang: a node replays its log at low priority, which
takes up to ten times as long on a busy machine."""


class Wire:
    """A blocking connection on which each operation times out after `timeout_s`.

    `address` is a host and a port, or the path of a Unix socket."""

    def __init__(self, address: tuple[str, int] | str, timeout_s: float = HANG_S) -> None:
        if isinstance(address, str):
            self.socket = socket.socket(socket.AF_UNIX)
            self.socket.connect(address)
            self.socket.settimeout(timeout_s)
        else:
            self.socket = socket.create_connection(address, timeout_s)
        self._stream = self.socket.makefile("rb")

    def __enter__(self) -> Wire:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        self._stream.close()
        self.socket.close()

    def send(self, data: bytes) -> None:
        """Send all the data. Ignore a closed connection, because its earlier replies may still be unread."""
        try:
            self.socket.sendall(data)
        except (BrokenPipeError, ConnectionResetError):
            return

    def send_end(self) -> None:
        """Half-close the connection. Replies can still be read."""
        self.socket.shutdown(socket.SHUT_WR)

    def line(self) -> bytes:
        """Read one line including its terminator. Return b"" if the peer has closed the connection."""
        try:
            return self._stream.readline()
        except ConnectionResetError:
            return b""

    def take(self, size: int) -> bytes:
        """Read `size` bytes, or fewer if the peer closes the connection."""
        try:
            return self._stream.read(size)
        except ConnectionResetError:
            return b""

    def reply(self) -> bytes:
        """Read the bytes of one RESP2 or RESP3 reply. Raise EOFError if the peer closes the connection first."""
        line = self.line()
        if not line.endswith(b"\r\n"):
            raise EOFError(f"the reply is incomplete: {line!r}")
        kind = line[:1]
        if kind not in b"$=*~%>" or (length := int(line[1:])) < 0:
            return line
        if kind not in b"$=":
            return line + b"".join(self.reply() for _ in range(2 * length if kind == b"%" else length))
        if len(data := self.take(length + 2)) < length + 2:
            raise EOFError(f"the reply is incomplete: {line!r} is followed by {len(data)} bytes")
        return line + data

    def rest(self) -> bytes:
        """Read until the peer closes the connection. Raise TimeoutError if it stays open."""
        received = []
        try:
            while data := self._stream.read1(1 << 20):
                received.append(data)
        except ConnectionResetError:
            pass
        return b"".join(received)

    def ask(self, data: bytes) -> bytes:
        """Send a request, and return the first line of the reply."""
        self.send(data)
        return self.line()
