"""Active expiry: the leader deletes expired keys and hash fields at the start of each turn, before any command runs.

One slice per turn is enough unless turns are long. If it leaves a backlog, the work of commands earns *credit*, which
expiry spends on further slices. Those count toward the turn's budget, so turns stay short and writers slow down to the
rate at which their data can be deleted. Expiry thus takes the share that its backlog needs, up to CREDIT_RATIO.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvnode.node.context import NodeContext
from kvnode.node.service.batches import Batches
from kvnode.node.sessions.sessions import Sessions
from kvnode.store.field_expiry import expire_earliest

EXPIRED_KEYS_MAX = 100
"""The keys in a slice, and the least that a slice costs. It is not Final, so that tests can lower it."""
UNIT_S: Final = 4e-6
"""Credit has the unit of a turn's budget. Work is timed as well as counted, because a script may set many TTLs."""
CREDIT_RATIO: Final = 3
"""Expiry may work this many times as long as commands. Deleting data costs about as much as writing it."""
CREDIT_MAX: Final = 125_000
"""After a long script or transaction, other commands wait for expiry for at most half of this, or 250 ms."""
EARNING_MS: Final = 1_000.0
"""Commands are measured only for this long after a backlog, which keeps that cost off the hot path."""


class ActiveExpiry:
    """Deletes expired keys and hash fields on the leader.

    It keeps `keyspace.is_expiry_behind` current. `has_freed` is set when data is deleted on a full disk."""

    def __init__(
        self, node: NodeContext, sessions: Sessions, batches: Batches, can_evaluate: Callable[[], bool]
    ) -> None:
        self.is_earning = self.has_freed = False
        self._node = node
        self._turn = node.turn
        self._keyspace = node.keyspace
        self._evaluation = node.evaluation
        self._sessions = sessions
        self._batches = batches
        self._can_evaluate = can_evaluate
        self._slices = 0  # a counter that rotates the database with which a slice starts
        self._credit = 0  # the work that expiry may still do, earned in proportion to the clients' work
        self._backlog_ms = 0.0  # when a turn's first slice last left a backlog
        self._budget_before, self._began_s = 0, 0.0  # as of the end of `run`

    def run(self) -> None:
        """Call this before commands run. If `is_earning`, call `earn` after them."""
        keyspace, turn = self._keyspace, self._turn
        if self._node.raft.leading is not None and self._has_work() and self._can_evaluate():
            was_behind, keyspace.is_expiry_behind = keyspace.is_expiry_behind, self._expire()
            if was_behind and not keyspace.is_expiry_behind:
                self._sessions.retry_after_expiry()
        if self.is_earning:
            if not keyspace.is_expiry_behind:
                self._credit = min(self._credit, max(0, turn.budget))  # Savings would stall clients later.
            self.is_earning = turn.now_ms - self._backlog_ms < EARNING_MS
            self._budget_before, self._began_s = turn.budget, turn.stopwatch()

    def _has_work(self) -> bool:
        keyspace = self._keyspace
        if keyspace.is_expiry_behind:
            return True
        if not keyspace.has_several:
            return not keyspace.db.is_expiry_quiet(keyspace.now_ms)
        return not all(db.is_expiry_quiet(keyspace.now_ms) for db in keyspace.databases.values())

    def earn(self) -> None:
        work = self._work_since(self._began_s, self._budget_before - self._turn.budget)
        self._credit = min(self._credit + CREDIT_RATIO * work, CREDIT_MAX)

    def _work_since(self, began_s: float, counted: int) -> int:
        return max(counted, int((self._turn.stopwatch() - began_s) / UNIT_S))

    def _expire(self) -> bool:
        """Delete this turn's slices. Return whether a backlog remains for which commands can wait."""
        turn, batches = self._turn, self._batches
        if self._node.disk.refusal is not None or not self._node.raft.has_disk_space:
            self._expire_on_full_disk()
            return False
        if not (self._delete_slice() if self._has_room() else self._keyspace.may_have_expired()):
            return False
        self.is_earning, self._backlog_ms = True, turn.now_ms
        # Short commands run in every turn. None runs while the credit piles up, because it may be another long script.
        reserve = EXPIRED_KEYS_MAX if self._credit < CREDIT_MAX // 2 else 0
        while self._credit >= EXPIRED_KEYS_MAX and turn.budget > reserve and batches.below_uncommitted_limit:
            if not self._has_room():
                batches.propose()  # Writers do not wait for the previous record either.
                continue
            began_s = turn.stopwatch()
            if not self._delete_slice():
                return False
            work = self._work_since(began_s, EXPIRED_KEYS_MAX)
            self._credit -= work
            turn.budget = max(turn.budget - work, reserve)
        return True

    def _has_room(self) -> bool:
        """During a slow commit, the open batch must not grow without limit."""
        return self._batches.below_uncommitted_limit and self._evaluation.bytes <= self._node.config.batch_bytes_max

    def _expire_on_full_disk(self) -> None:
        """Keep at most one record in flight, with fewer fields, so that it fits in the reserved space."""
        raft, before = self._node.raft, self._evaluation.bytes
        if self._node.disk.refusal is not None and raft.commit_seq == raft.index.last_seq and self._has_room():
            self._delete_slice(EXPIRED_KEYS_MAX)
            self.has_freed |= self._evaluation.bytes > before

    def _delete_slice(self, fields_max: int = 0) -> bool:
        """Delete a slice of keys and one of fields. Return whether more may remain."""
        numbers = [number for number, db in self._keyspace.databases.items() if db.has_ttls]
        if len(numbers) > 1:
            self._slices += 1
            first = self._slices % len(numbers)  # The databases take turns, so that none starves the others.
            numbers = numbers[first:] + numbers[:first]
        has_keys = self._delete_keys(numbers)
        if self._delete_fields(numbers, fields_max) or has_keys:
            self._turn.outputs.wants_turn = True
            return True
        return False

    def _delete_keys(self, numbers: list[int]) -> bool:
        now_ms, left = self._keyspace.now_ms, EXPIRED_KEYS_MAX
        for number in numbers:
            expiries = self._keyspace.database(number).expiries
            while left > 0 and (expired := expiries.expired(now_ms, left)):
                self._evaluation.expire_in(number, expired)
                left -= len(expired)
            if left <= 0 or not expiries.is_indexed(now_ms):
                return True
        return False

    def _delete_fields(self, numbers: list[int], fields_max: int) -> bool:
        keyspace = self._keyspace
        for number in numbers:
            if keyspace.database(number).field_expiries.count:
                keyspace.select(number)
                has_more = expire_earliest(self._evaluation, fields_max)
                keyspace.select(0)
                if has_more:
                    return True
        return False
