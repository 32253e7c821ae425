"""Simulated clients that write keys with a TTL and read them on any node around their expiry time.

The simulator knows the true time. A key must exist before its expiry time and be absent after it. Within the clock
skew, either reply is accepted. verdict.py uses the same replies to check that the key expires at one seq for all
clients.
"""

from __future__ import annotations

from typing import Any

import hiredis

from tests.simulation.clients import Client, Request, Words
from tests.simulation.world import Violation

LEFT_MS = (100, 1000, 3000)
UNCERTAIN_MS = 300.0
"""What clocks were told, and when; beside that, they go too fast or too slowly."""
LOOKS_AFTER = 3


class Timer(Client):
    reads_locally_chance = 0.0

    _key = b""
    _is_set = False
    _left_ms = 0
    _looks = 0
    """At what was not there any more."""
    _asked_ms = 0.0
    _set_ms = 0.0, 0.0
    """When it was asked for, and when that was answered."""

    def _next(self) -> list[Words]:
        if self.pending:
            return []
        self._asked_ms = self.world.now_ms
        if self._is_set:
            return [Words([b"GET", self._key])]
        self._number_of_value += 1
        value = b"t%d.%d." % (self.number, self._number_of_value)
        self._key = b"d" + value
        self._left_ms = self.random.choice(LEFT_MS)
        return [Words([b"SET", self._key, value, b"PX", b"%d" % self._left_ms], value)]

    def _take(self, request: Request, reply: Any) -> None:
        super()._take(request, reply)
        if request.is_mode or isinstance(request.reply, hiredis.ReplyError):
            return
        if request.command[0] == b"SET":
            self._is_set, self._looks = True, 0
            self._set_ms = self._asked_ms, self.world.now_ms
            return
        self._check(request)
        self._looks += request.reply is None
        self._is_set = self._looks < LOOKS_AFTER

    def _check(self, request: Request) -> None:
        world, options = self.world, self.world.options
        if world.forgot is not None or options.flushes or world.were_clocks_ahead or not self._is_time_known():
            return
        # Drift counts only during the key's life if time can be corrected, however long the cluster has run.
        is_corrected = options.first_version >= 2 and not any(host.wall_offset_ms for host in self.hosts)
        uncertain_ms = UNCERTAIN_MS + options.clock_drift * (world.now_ms - (self._set_ms[0] if is_corrected else 0))
        first_ms, last_ms = (set_ms + self._left_ms for set_ms in self._set_ms)
        if request.reply is None and world.now_ms < first_ms - uncertain_ms:
            raise Violation(f"S19 gone {first_ms - world.now_ms:.0f} ms before its time: {request}")
        if request.reply is not None and self._asked_ms > last_ms + uncertain_ms:
            raise Violation(f"S19 there {self._asked_ms - last_ms:.0f} ms after its time: {request}")

    def _is_time_known(self) -> bool:
        """If one clock is behind and a member is down, no quorum can confirm how long the cluster was stopped."""
        is_behind = any(host.wall_offset_ms < 0 for host in self.hosts)
        return not is_behind or all(host.life == 1 for host in self.hosts)
