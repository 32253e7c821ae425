"""Simulated clients that transfer money between two accounts with WATCH, MGET, MULTI, SET, SET and EXEC.

An atomic read of all accounts must always sum to 0 (verdict.py). EXEC may return null only if one of the two accounts
changed after WATCH, or if the leader that tracked the watch lost leadership.
"""

from __future__ import annotations

from typing import Any

import hiredis

from tests.simulation.clients import ACCOUNTS, Client, Request, Words, transaction
from tests.simulation.options import DAMAGE_NONE
from tests.simulation.world import SLOW_DISK_TRANSFERS


def amount(value: bytes | None) -> int:
    return int(value.partition(b"=")[2]) if value else 0


class Mover(Client):
    reads_locally_chance = 0.0

    _accounts: tuple[bytes, ...] = ()
    _found: list[bytes | None] | None = None
    """What they hold, after WATCH."""
    _has_failed = False
    """A WATCH since the last EXEC was refused, or is in doubt: what is watched then counts as changed. Or the
    MGET after one was: then the next WATCH adds to that, which is older than `_since`."""
    _since = 0, 0
    """The term and the seq before WATCH."""
    _transfers = 0
    """How many leadership transfers a slow disk had caused before WATCH."""

    def _next(self) -> list[Words]:
        if self.pending:
            return []
        if self._found is None:
            self._accounts = tuple(self.random.sample(ACCOUNTS, 2))
            self._since = self.checks.led_term, self.checks.committed_seq
            self._transfers = self.world.counts.get(SLOW_DISK_TRANSFERS, 0)
            return [Words([b"WATCH", *self._accounts]), Words([b"MGET", *self._accounts])]
        self._number_of_value += 1
        moved = self.random.randint(1, 100)
        token = b"t%d.%d.=" % (self.number, self._number_of_value)
        values = [
            b"%b%d" % (token, amount(was) + change) for was, change in zip(self._found, (-moved, moved), strict=True)
        ]
        watched = tuple(zip(self._accounts, self._found, strict=True))
        self._found = None
        sets = [("SET", key, value) for key, value in zip(self._accounts, values, strict=True)]
        return transaction(values[0], sets, watched)

    def _take(self, request: Request, reply: Any) -> None:
        super()._take(request, reply)
        name = request.command[0]
        if name == b"WATCH":
            self._has_failed |= isinstance(request.reply, hiredis.ReplyError)
        elif name == b"MGET" and isinstance(request.reply, list):
            self._found = request.reply
        elif name == b"MGET":
            self._has_failed = True
        elif name == b"EXEC":
            if request.reply is None and self._must_have_changed():
                request.changed_within = self._since[1], self._last_seq()
            self._has_failed = False

    def _must_have_changed(self) -> bool:
        """A leader whose disk is full or slow rolls back its open batch. An EXEC in it has consumed its watch."""
        if self.world.counts.get(SLOW_DISK_TRANSFERS, 0) != self._transfers:
            return False
        is_led = self.checks.led_term == self._since[0]
        return is_led and not self._has_failed and self.world.options.fill_every_ms == DAMAGE_NONE

    def _last_seq(self) -> int:
        """Of all that anybody has evaluated."""
        nodes = [host.node for host in self.hosts if host.node is not None]
        return max(node.raft.index.last_seq + len(node.applier.evaluation.effects) for node in nodes)

    def _lose(self) -> None:
        self._found = None
        self._has_failed = False
        super()._lose()
