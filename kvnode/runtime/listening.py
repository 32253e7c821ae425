"""Binds listening sockets."""

from __future__ import annotations

import errno
import socket
from typing import Final

BACKLOG: Final = 1024


def listen(host: str, port: int) -> list[socket.socket]:
    """Listen on every local address that `host` resolves to. `::` also accepts IPv4 connections. Raises OSError."""
    listeners: list[socket.socket] = []
    missing: OSError | None = None
    found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    for family, address in dict.fromkeys((family, address) for family, _, _, _, address in found):
        is_dual = address[0] == "::" and socket.has_dualstack_ipv6()
        try:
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
