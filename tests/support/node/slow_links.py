"""Gives the links of a small cluster a delay and a bandwidth, in virtual time."""

from __future__ import annotations

from functools import partial
from heapq import heappop, heappush
from itertools import count
from math import inf

from tests.support.small_cluster import Cluster, Host, Link

PACKET_BYTES = 1000


class SlowLinks:
    """Adds a delay and a bandwidth to the links of a small cluster.

    Once it exists, only `step` delivers what the nodes send. Each direction of a link has its own bandwidth."""

    def __init__(self, cluster: Cluster, round_trip_ms: float, bytes_per_ms: float = inf) -> None:
        self.cluster = cluster
        self.round_trip_ms = round_trip_ms
        self._bytes_per_ms = bytes_per_ms
        self._packets: list[tuple[float, int, Link, Host, bytes]] = []
        self._order = count()
        self._last_ms: dict[tuple[Link, Host], float] = {}
        for host in cluster.hosts.values():
            host.send = partial(self._send, host)

    def _send(self, host: Host, link: Link, data: bytes) -> None:
        at_ms = max(self.cluster.now_ms + self.round_trip_ms / 2, self._last_ms.get((link, host), 0))
        for start in range(0, len(data), PACKET_BYTES):
            packet = data[start : start + PACKET_BYTES]
            at_ms += len(packet) / self._bytes_per_ms
            heappush(self._packets, (at_ms, next(self._order), link, host, packet))
        self._last_ms[link, host] = at_ms

    def step(self, ms: float) -> None:
        """Advance the time, and deliver what has arrived."""
        self.cluster.run(ms)
        while self._packets and self._packets[0][0] <= self.cluster.now_ms:
            _, _, link, host, packet = heappop(self._packets)
            Host.send(host, link, packet)
        self.cluster.settle()
