"""Reserves loopback ports for local clusters.

The ports are below the kernel's ephemeral range. Inside that range, a client could take the port of a stopped node, and
a node that dials a stopped peer could connect to itself.

The port of a stopped node also looks free to other clusters, such as those of parallel test runs. A reservation is
therefore a socket on the UDP port with the same number. It needs no file, and ends with its process.
"""

from __future__ import annotations

import errno
import os
import socket
from contextlib import ExitStack
from itertools import count
from random import SystemRandom

HOST = "127.0.0.1"
PORTS = range(12_000, 32_000)
_POSITIONS = count(SystemRandom().randrange(len(PORTS)))
"""A port is reused as late as possible, because a client of its last node may still be reconnecting."""


def reserve_port(reservations: ExitStack, offset: int = 0) -> int:
    """Reserve a free port, and the one `offset` above it, until `reservations` is closed. Raises OSError."""
    # The second port is in `PORTS` too, unless the offset would leave too few pairs there.
    highest = PORTS[-1] if offset <= len(PORTS) // 2 else 65_535
    for _ in PORTS:
        port = PORTS[next(_POSITIONS) % len(PORTS)]
        with ExitStack() as attempt:
            if port + offset <= highest and all(_reserve(attempt, each) for each in {port, port + offset}):
                reservations.push(attempt.pop_all())
                return port
    pair = f" together with the port {offset} above it" if offset else ""
    raise OSError(f"no port from {PORTS[0]} to {PORTS[-1]} is free{pair}")


def _reserve(reservations: ExitStack, port: int) -> bool:
    with socket.socket(type=socket.SOCK_DGRAM) as reservation, socket.socket() as probe:
        try:
            reservation.bind((HOST, port))
            probe.bind((HOST, port))
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            return False
        # If another thread forks now, its child keeps the probe open. This option lets the node bind the port anyway.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservations.callback(os.close, reservation.detach())
    return True
