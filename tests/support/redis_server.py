"""Finds a release of Redis and starts it on a Unix socket, as the reference for kvnode's replies."""

import os
import shutil
import socket
import subprocess
import sys
from contextlib import contextmanager
from functools import cache

import hiredis
import pytest

from tests.support.cluster.harness import eventually
from tests.support.cluster.wire import Wire


@cache
def find_redis(release):
    """Return the path of a server of a release such as "7.4", or None. `make redis-servers` installs 7.4 and 8.8."""
    for name in (f"{sys.prefix}/redis-{release}/bin/redis-server", f"redis-server-{release}", "redis-server"):
        if (path := shutil.which(name)) and f" v={release}." in subprocess.check_output([path, "--version"], text=True):
            return path
    return None


def require_redis(release="7.0"):
    """Return the path of a server of this release, or skip the test."""
    how = "Debian 12: apt-get install redis-server" if release == "7.0" else "with micromamba: make redis-servers"
    return find_redis(release) or pytest.skip(f"redis-server {release} is not installed ({how})")


@contextmanager
def running_redis(directory, release="7.0"):
    """Start a server without persistence, and yield the path of its socket."""
    path = str(directory / "socket")
    options = ["--port", "0", "--unixsocket", path, "--dir", str(directory), "--save", ""]
    options += ["--hz", "500"]  # Blocking commands time out at this frequency.
    environment = {**os.environ, "LC_ALL": "C"}  # SORT and Lua compare strings by the locale.
    with subprocess.Popen([require_redis(release), *options], stdout=subprocess.DEVNULL, env=environment) as process:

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
        self._wire = Wire(path)

    def close(self):
        self._wire.close()

    def run(self, *args):
        """Send a command, and return the bytes of its reply."""
        self._wire.send(hiredis.pack_command(args))
        return self._wire.reply()

    def ask(self, *args):
        return parse_reply(self.run(*args))

    def prepare(self, *args):
        reply = self.run(*args)
        assert not reply.startswith(b"-"), (args, reply)

    def observe(self, label, function):
        return function(self)
