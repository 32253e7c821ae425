"""Binds listening sockets."""

from __future__ import annotations

import errno
import socket
from typing import Final

from kvnode import portability

BACKLOG: Final = 1024


def listen(host: str, port: int) -> list[socket.socket]:
    """Listen on every local address that `host` resolves to. `::` also accepts IPv4 connections. Raises OSError."""
    listeners: list[socket.socket] = []
    missing: OSError | None = None
    found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    for family, address in dict.fromkeys((family, address) for family, _, _, _, address in found):
        is_dual = address[0] == "::" and socket.has_dualstack_ipv6()
        try:
            portability.refuse_overlapping_listener(str(address[0]), port)
            listeners.append(socket.create_server(address, family=family, backlog=BACKLOG, dualstack_ipv6=is_dual))
        except OSError as error:
            if error.errno not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                for listener in listeners:
                    listener.close()
                raise
            missing = error
    if missing is not None and not listeners:
        raise missing
    return listeners


def set_keepalive(sock: socket.socket, idle_s: int) -> None:
    """Apply `tcp_keepalive` to a connection. On a listener, the timer would close the port up to macOS 13.

    As in Redis, three probes are sent at intervals of a third of `idle_s`. Without them, dead connections would
    eventually use up `clients_max`."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, portability.TCP_KEEPIDLE, idle_s)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, max(1, idle_s // 3))
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3)
