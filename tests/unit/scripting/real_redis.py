"""Starts a redis-server for the tests and sends it commands. Replies are available as raw bytes and as Reply."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from kvnode.reply import CommandError, Members, Pairs, Reply, Resp3Value, Status

PROGRAM = shutil.which("redis-server")


class RealRedis:
    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection

    def ask(self, *command: bytes) -> bytes:
        """Send a command and return the raw reply."""
        arguments = b"".join(b"$%d\r\n%b\r\n" % (len(argument), argument) for argument in command)
        self._connection.sendall(b"*%d\r\n" % len(command) + arguments)
        data = b""
        while True:
            part = self._connection.recv(1 << 20)
            assert part, "redis-server closed the connection"
            data += part
            with suppress(ValueError):
                if _parse(data, 0)[1] == len(data):
                    return data

    def call(self, command: list[bytes]) -> Reply:
        """Run a command for a script, and return errors in the wording that Redis uses inside scripts."""
        if command[0].lower() in (b"eval", b"multi", b"subscribe"):
            return CommandError("ERR This Redis command is not allowed from script")
        reply = _parse(self.ask(*command), 0)[0]
        if isinstance(reply, CommandError):
            if reply.text.startswith("ERR unknown command"):
                return CommandError("ERR Unknown Redis command called from script")
            if reply.text.startswith("ERR wrong number of arguments"):
                return CommandError("ERR Wrong number of args calling Redis command from script")
        return reply


def _parse(data: bytes, start: int) -> tuple[Reply, int]:
    """Return the reply at `start` and its end. If it is incomplete, raise ValueError or return an end past `data`."""
    end = data.index(b"\r\n", start)
    kind, line = data[start : start + 1], data[start + 1 : end]
    at = end + 2
    if kind == b":":
        return int(line), at
    if kind in b"+-":
        return (Status if kind == b"+" else CommandError)(line.decode("utf-8", "replace")), at
    if kind in b",(#":
        return Resp3Value(data[start:at], int(line == b"t") if kind == b"#" else line), at
    if kind == b"_" or (size := int(line)) < 0:
        return None, at
    if kind in b"$=":
        text, end = data[at : at + size], at + size + 2
        return text if kind == b"$" else Resp3Value(data[start:end], text[4:]), end
    items: list[Reply] = []
    for _ in range(2 * size if kind == b"%" else size):
        item, at = _parse(data, at)
        items.append(item)
    return Pairs(items, is_map=True) if kind == b"%" else Members(items) if kind == b"~" else items, at


@contextmanager
def running(directory: Path) -> Iterator[RealRedis]:
    assert PROGRAM is not None
    path = directory / "redis"
    arguments = [PROGRAM, "--port", "0", "--unixsocket", str(path), "--save", "", "--dir", str(directory)]
    with (
        subprocess.Popen(arguments, stdout=subprocess.DEVNULL, env={**os.environ, "LC_ALL": "C"}) as process,
        socket.socket(socket.AF_UNIX) as connection,
    ):
        try:
            deadline = time.monotonic() + 30
            while connection.connect_ex(str(path)) != 0:
                assert process.poll() is None, "redis-server did not start"
                assert time.monotonic() < deadline, "redis-server is not listening"
                time.sleep(0.01)
            yield RealRedis(connection)
        finally:
            process.terminate()
