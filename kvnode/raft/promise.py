"""A follower's promise to elect no other leader for a while. The leader's lease rests on a quorum of these (lease.py).

Safety: A promise belongs to no role and no term, so news of a later term does not end it. Only the vote request of a
leadership transfer overrides it, because the leader gave up its lease before that.

Safety: A restart does not end it either. Its length is durable before it is given, and a node that starts keeps a
promise of the saved length, whatever its timeouts are now.
"""

from __future__ import annotations

from math import ceil, inf


class Promise:
    """The promise runs until `until_ms`. `length_ms` is part of the hard state, and may not be durable yet."""

    def __init__(self, saved_ms: int, now_ms: float) -> None:
        self.length_ms = self._durable_ms = saved_ms
        self.until_ms = now_ms + saved_ms if saved_ms else -inf

    def give(self, length_ms: int, now_ms: float) -> bool:
        """Extend the promise and return True, if a restart would keep it."""
        if self._durable_ms < length_ms:
            return False
        self.until_ms = max(self.until_ms, now_ms + length_ms)
        return True

    def on_saved(self, length_ms: int) -> None:
        self._durable_ms = length_ms

    def on_new_term(self, now_ms: float) -> None:
        """Keep only the rest, so that a node no longer waits after a restart once leases are turned off."""
        self.length_ms = ceil(self.until_ms - now_ms) if now_ms < self.until_ms else 0
        self._durable_ms = min(self._durable_ms, self.length_ms)
