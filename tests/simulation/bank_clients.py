"""Simulated clients that transfer money between two accounts with WATCH, MGET, MULTI, SET, SET and EXEC.

An atomic read of all accounts must always sum to 0 (history_checks.py). EXEC may return null only if a change to one
of the two accounts was committed after WATCH, or if the leader that tracked the watch lost leadership.
"""

from __future__ import annotations

from typing import Any

import hiredis

from tests.simulation.clients import ACCOUNTS, Client, Planned, Request, transaction
from tests.simulation.options import NEVER
from tests.simulation.world import SLOW_DISK_TRANSFERS


def amount(value: bytes | None) -> int:
    return int(value.partition(b"=")[2]) if value else 0


class BankClient(Client):
    reads_locally_chance = 0.0

    _accounts: tuple[bytes, ...] = ()
    _balances: list[bytes | None] | None = None
    """The balances that were read after WATCH."""
    _has_failed = False
    """Whether a WATCH or its MGET has failed since the last EXEC.

    After a failed WATCH, the watched keys count as changed. After a failed MGET, the next WATCH extends a watch that is
    older than `_since`.
    """
    _since = 0, 0
    """The term and the seq before WATCH."""
    _transfers = 0
    """How many leadership transfers a slow disk had caused before WATCH."""

    def _next(self) -> list[Planned]:
        if self.pending:
            return []
        if self._balances is None:
            self._accounts = tuple(self.random.sample(ACCOUNTS, 2))
            self._since = self.checks.latest_leader_term, self.checks.committed_seq
            self._transfers = self.world.counts.get(SLOW_DISK_TRANSFERS, 0)
            return [Planned([b"WATCH", *self._accounts]), Planned([b"MGET", *self._accounts])]
        self._value_count += 1
        moved = self.random.randint(1, 100)
        token = b"t%d.%d.=" % (self.number, self._value_count)
        values = [
            b"%b%d" % (token, amount(was) + change) for was, change in zip(self._balances, (-moved, moved), strict=True)
        ]
        watched = tuple(zip(self._accounts, self._balances, strict=True))
        self._balances = None
        sets = [("SET", key, value) for key, value in zip(self._accounts, values, strict=True)]
        return transaction(values[0], sets, watched)

    def _on_reply(self, request: Request, reply: Any) -> None:
        super()._on_reply(request, reply)
        name = request.command[0]
        if name == b"WATCH":
            self._has_failed |= isinstance(request.reply, hiredis.ReplyError)
        elif name == b"MGET" and isinstance(request.reply, list):
            self._balances = request.reply
        elif name == b"MGET":
            self._has_failed = True
        elif name == b"EXEC":
            if request.reply is None and self._must_have_changed():
                request.changed_within = self._since[1], self.checks.committed_seq
            self._has_failed = False

    def _must_have_changed(self) -> bool:
        """A leader whose disk is full or slow rolls back its open batch. An EXEC in it has consumed its watch."""
        if self.world.counts.get(SLOW_DISK_TRANSFERS, 0) != self._transfers:
            return False
        is_same_term = self.checks.latest_leader_term == self._since[0]
        return is_same_term and not self._has_failed and self.world.options.fill_every_ms == NEVER

    def _on_disconnect(self) -> None:
        self._balances = None
        self._has_failed = False
        super()._on_disconnect()
