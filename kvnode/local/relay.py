"""Carries the peer connections of a local cluster, so that a node can be isolated without privileges.

Each node dials its own relay port for each peer. As in a real partition, the connections of an isolated node stay open
and silent, and their bytes arrive when it ends. New connections fail.

The relay is a child process. In a thread, it would stall whenever a test holds the GIL or stops in a debugger. It reads
the isolated ids as lines from a socket, and confirms each line with one byte.
"""

from __future__ import annotations

import json
import socket
import subprocess
import sys
import threading
from collections.abc import Iterable, Mapping
from contextlib import ExitStack, suppress

CHUNK_BYTES = 256 * 1024


class Relay:
    """The parent's side. `ports` maps the ids of a dialing node and its peer to the port that the first must dial."""

    def __init__(self, peer_ports: Mapping[str, int], resources: ExitStack) -> None:
        """Start the relay, which runs until `resources` is closed. Raises OSError."""
        from kvnode.local.ports import HOST, reserve_port  # The child runs this file without the package.
        from kvnode.local.processes import spawn
        from kvnode.portability import open_files_max

        self.ports = {(a, b): reserve_port(resources) for a in peer_ports for b in peer_ports if a != b}
        self._control, theirs = socket.socketpair()
        resources.enter_context(self._control).settimeout(None)
        with theirs, ExitStack() as listeners:
            routes = {
                listeners.enter_context(socket.create_server((HOST, port))).fileno(): (pair, peer_ports[pair[1]])
                for pair, port in self.ports.items()
            }
            command = [sys.executable, "-P", "-S", __file__, json.dumps(routes), str(open_files_max())]
            process = spawn(command, stdin=theirs, stdout=subprocess.DEVNULL, pass_fds=routes, start_new_session=True)
            resources.callback(process.wait)
            resources.callback(process.kill)

    def isolate(self, ids: Iterable[str]) -> None:
        """Isolate exactly these nodes, and wait until that is in effect. Raises OSError if the relay has exited."""
        from kvnode.portability import MSG_NOSIGNAL

        self._control.sendall(" ".join(ids).encode() + b"\n", MSG_NOSIGNAL)
        if not self._control.recv(1):
            raise ConnectionResetError


class _Route:
    """Relays the connections from one node to another."""

    def __init__(self, fd: int, ids: list[str], peer_port: int) -> None:
        self.ids = set(ids)
        self.is_open = threading.Event()
        self.is_open.set()
        self._listener = _inherited_socket(fd)
        self._peer = self._listener.getsockname()[0], peer_port
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while True:
            threading.Thread(target=self._relay, args=[self._listener.accept()[0]], daemon=True).start()

    def _relay(self, accepted: socket.socket) -> None:
        with accepted, socket.socket() as dialed:
            if self.is_open.is_set() and dialed.connect_ex(self._peer) == 0:
                replies = threading.Thread(target=self._copy, args=[dialed, accepted], daemon=True)
                replies.start()
                self._copy(accepted, dialed)
                replies.join()

    def _copy(self, source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(CHUNK_BYTES):
                self.is_open.wait()
                target.sendall(data)
        self.is_open.wait()
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)  # This also ends the copy in the other direction.


def _inherited_socket(fd: int) -> socket.socket:
    inherited = socket.socket(fileno=fd)
    inherited.setblocking(True)  # The parent may have called socket.setdefaulttimeout.
    return inherited


def _serve() -> None:
    import resource

    files_max = int(sys.argv[2])
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))  # The largest cluster needs over 1,024 files.
    routes = [_Route(int(fd), *route) for fd, route in json.loads(sys.argv[1]).items()]
    control = _inherited_socket(0)
    for line in control.makefile():
        for route in routes:
            if route.ids.isdisjoint(line.split()):
                route.is_open.set()
            else:
                route.is_open.clear()
        control.sendall(b"\n")


if __name__ == "__main__":
    _serve()
