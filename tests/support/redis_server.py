"""Starts a Redis 7.0 server on a Unix socket, as the reference for kvnode's replies."""

import os
import re
import shutil
import socket
import subprocess
from contextlib import contextmanager
from functools import cache

import hiredis
import pytest

from tests.support.cluster.harness import eventually
from tests.support.cluster.wire import HANG_S


@cache
def redis_version():
    """Return the installed redis-server's version, or "" if there is none."""
    if shutil.which("redis-server") is None:
        return ""
    output = subprocess.run(["redis-server", "--version"], capture_output=True, text=True, check=True).stdout
    found = re.search(r"v=(\d+\.\d+)", output)
    return found[1] if found else ""


def require_redis():
    if redis_version() != "7.0":
        pytest.skip("redis-server 7.0 is not installed (Debian 12: apt-get install redis-server)")


@contextmanager
def running_redis(directory):
    """Start a server without persistence, and yield the path of its socket."""
    path = str(directory / "socket")
    options = ["--port", "0", "--unixsocket", path, "--dir", str(directory), "--save", ""]
    options += ["--hz", "500"]  # Blocking commands time out at this frequency.
    environment = {**os.environ, "LC_ALL": "C"}  # SORT and Lua compare strings by the locale.
    with subprocess.Popen(["redis-server", *options], stdout=subprocess.DEVNULL, env=environment) as process:

        def is_listening():
            assert process.poll() is None, f"redis-server exited with {process.returncode}"
            with socket.socket(socket.AF_UNIX) as probe:
                return probe.connect_ex(path) == 0

        try:
            eventually(is_listening, "redis-server accepts connections")
            yield path
        finally:
            process.terminate()


def parse_reply(data):
    """Parse a reply into the form of `Leader.ask`: an error is its complete text after a '-'."""
    reader = hiredis.Reader()
    reader.feed(data)
    reply = reader.gets()
    return f"-{reply}" if isinstance(reply, hiredis.ReplyError) else reply


class Connection:
    """A connection to a server. It has the methods of RecordedRedis, so that helpers accept either."""

    def __init__(self, path):
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.connect(path)
        self._socket.settimeout(HANG_S)
        self._stream = self._socket.makefile("rb")

    def close(self):
        self._stream.close()
        self._socket.close()

    def run(self, *args):
        """Send a command, and return the bytes of its reply."""
        self._socket.sendall(hiredis.pack_command(args))
        return self._read_reply()

    def ask(self, *args):
        return parse_reply(self.run(*args))

    def prepare(self, *args):
        reply = self.run(*args)
        assert not reply.startswith(b"-"), (args, reply)

    def observe(self, label, function):
        return function(self)

    def _read_reply(self):
        line = self._stream.readline()
        assert line.endswith(b"\r\n"), f"redis-server sent an incomplete reply: {line}"
        kind = line[:1]
        if kind not in b"$=*~%" or (length := int(line[1:])) < 0:
            return line
        if kind in b"$=":
            return line + self._stream.read(length + 2)
        return line + b"".join(self._read_reply() for _ in range(2 * length if kind == b"%" else length))
