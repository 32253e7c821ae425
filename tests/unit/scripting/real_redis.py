"""Starts a redis-server for the tests and sends it commands. Replies are available as raw bytes and as Reply."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import hiredis

from kvnode.reply import CommandError, Reply, Status

PROGRAM = shutil.which("redis-server")


class RealRedis:
    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection

    def ask(self, *words: bytes) -> bytes:
        """The reply as it came."""
        self._connection.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(w), w) for w in words))
        data, reader = b"", hiredis.Reader()
        while True:
            part = self._connection.recv(1 << 20)
            assert part, "redis-server has gone"
            data += part
            reader.feed(part)
            if reader.gets() is not False:
                return data

    def call(self, words: list[bytes]) -> Reply:
        """What scripts need, with the errors that Redis has for them."""
        if words[0].lower() in (b"eval", b"multi", b"subscribe"):
            return CommandError("ERR This Redis command is not allowed from script")
        reply = _parse(self.ask(*words), 0)[0]
        if isinstance(reply, CommandError):
            if reply.text.startswith("ERR unknown command"):
                return CommandError("ERR Unknown Redis command called from script")
            if reply.text.startswith("ERR wrong number of arguments"):
                return CommandError("ERR Wrong number of args calling Redis command from script")
        return reply


def _parse(data: bytes, at: int) -> tuple[Reply, int]:
    end = data.index(b"\r\n", at)
    kind, line = data[at : at + 1], data[at + 1 : end]
    at = end + 2
    if kind == b":":
        return int(line), at
    if kind == b"+":
        return Status(line.decode()), at
    if kind == b"-":
        return CommandError(line.decode()), at
    size = int(line)
    if size < 0:
        return None, at
    if kind == b"$":
        return data[at : at + size], at + size + 2
    items: list[Reply] = []
    for _ in range(size):
        item, at = _parse(data, at)
        items.append(item)
    return items, at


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
                assert time.monotonic() < deadline, "redis-server does not listen"
                time.sleep(0.01)
            yield RealRedis(connection)
        finally:
            process.terminate()
