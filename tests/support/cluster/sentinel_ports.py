"""Chooses Sentinel ports for real nodes."""

from __future__ import annotations

import socket
from contextlib import suppress

from tests.support.cluster.harness import HOST, Cluster


def add_sentinel_ports(cluster: Cluster) -> int:
    """Give a Sentinel port to every node that starts from now on, and return its offset."""
    for offset in range(1000, 2000):
        with suppress(OSError):
            for port in cluster.client_ports.values():
                socket.create_server((HOST, port + offset)).close()
            cluster.options["sentinel_port_offset"] = offset
            return offset
    raise AssertionError("no offset gives every node a free port")
