"""Simulated clients that write keys with a TTL and read them on any node around their expiry time.

The simulator knows the true time. A key must exist before its expiry time and be absent after it. Within the clock
skew, either reply is accepted. history_checks.py uses the same replies to check that the key expires at one seq for all
clients.
"""

from __future__ import annotations

from typing import Any

import hiredis

from tests.simulation.clients import Client, Planned, Request
from tests.simulation.world import Violation

TTLS_MS = (100, 1000, 3000)
TOLERANCE_MS = 300.0
"""Allows for the delay of clock readings between members. Drift is added separately."""
READS_AFTER_EXPIRY = 3


class ExpiryClient(Client):
    reads_locally_chance = 0.0

    _key = b""
    _is_set = False
    _ttl_ms = 0
    _misses = 0
    """The number of reads that found the key expired."""
    _sent_ms = 0.0
    _set_ms = 0.0, 0.0
    """When the SET was sent and when it was answered."""

    def _next(self) -> list[Planned]:
        if self.pending:
            return []
        self._sent_ms = self.world.now_ms
        if self._is_set:
            return [Planned([b"GET", self._key])]
        self._value_count += 1
        value = b"t%d.%d." % (self.number, self._value_count)
        self._key = b"d" + value
        self._ttl_ms = self.random.choice(TTLS_MS)
        return [Planned([b"SET", self._key, value, b"PX", b"%d" % self._ttl_ms], value)]

    def _on_reply(self, request: Request, reply: Any) -> None:
        super()._on_reply(request, reply)
        if request.is_control or isinstance(request.reply, hiredis.ReplyError):
            return
        if request.command[0] == b"SET":
            self._is_set, self._misses = True, 0
            self._set_ms = self._sent_ms, self.world.now_ms
            return
        self._check(request)
        self._misses += request.reply is None
        self._is_set = self._misses < READS_AFTER_EXPIRY

    def _check(self, request: Request) -> None:
        world, options = self.world, self.world.options
        if world.rolled_back_at is not None or options.flushes or world.were_clocks_ahead or not self._is_time_known():
            return
        # Drift counts only during the key's life if time can be corrected, however long the cluster has run.
        is_corrected = options.first_version >= 2 and not any(host.wall_offset_ms for host in self.hosts)
        tolerance_ms = TOLERANCE_MS + options.clock_drift * (world.now_ms - (self._set_ms[0] if is_corrected else 0))
        if world.was_a_clock_behind:  # A leader that wakes up may reach only that clock, which confirms no delay.
            tolerance_ms += world.suspended_ms
        first_ms, last_ms = (set_ms + self._ttl_ms for set_ms in self._set_ms)
        if request.reply is None and world.now_ms < first_ms - tolerance_ms:
            raise Violation(f"S19 a key expired {first_ms - world.now_ms:.0f} ms early: {request}")
        if request.reply is not None and self._sent_ms > last_ms + tolerance_ms:
            raise Violation(f"S19 a key still exists {self._sent_ms - last_ms:.0f} ms after its expiry: {request}")

    def _is_time_known(self) -> bool:
        """If one clock is behind and a member is down, no quorum can confirm how long cluster time stood still."""
        return not (self.world.was_a_clock_behind and any(host.life != 1 for host in self.hosts))
