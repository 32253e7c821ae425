"""Holds records until Raft commits them, then applies them to the keyspace."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from math import inf
from typing import Final

from kvnode import versions
from kvnode.invariant import InvariantError, invariant
from kvnode.log.record import Record
from kvnode.node.turn import Turn
from kvnode.raft import Raft
from kvnode.store.commands.running import evaluation_of
from kvnode.store.effects import Entry, unwrap
from kvnode.store.keyspace import KeySpace

ENTRIES_PER_TURN = 20_000
"""About 10 ms of work."""
FREEING_COST: Final = 3
"""The extra cost of each DEL in a large record. A queue's script deletes whole jobs, each a hash of a dozen fields."""
PULSE_EFFECTS: Final = 2_000
"""More effects of one record may outlast a heartbeat interval in pure Python, if each frees a large value."""
WIDE_RECORD_BYTES: Final = 4 * 1024
"""Records below this size (a few hundred effects at most) and records of many short entries are applied in one step,
unless they remove many elements."""
WIDE_ENTRY_SHIFT: Final = 9
GROWTH_COST_SHIFT: Final = 10
"""Each KiB of new data costs as much as an entry, because a short SETRANGE entry can allocate megabytes."""
REMOVALS: Final = {
    "LPOP": (2, 8),
    "RPOP": (2, 8),
    "LSPLICE": (3, 8),
    "LREM": (3, 4),
    "ZREMRANGE": (3, 1),
    "XACKFIRST": (4, 1),
}
"""For each entry that removes a range: the position of its length, and how many elements cost as much as an entry."""


def is_checkpoint(record: Record) -> bool:
    """Whether the record's only entry is a CHECKPOINT."""
    return len(record.entries) == 1 and record.entries[0][0] == "CHECKPOINT"


def _removal_cost(entries: Sequence[Entry]) -> int:
    """Return the work, counted in entries, of removing the ranges that these entries name."""
    cost = 0
    for entry in entries:
        verb: str = entry[0]
        if verb == "SET":  # the hot path
            continue
        if verb in REMOVALS:
            position, per_entry = REMOVALS[verb]
            cost += entry[position] // per_entry
        elif verb == "TX":
            cost += _removal_cost(entry[1])
        elif verb == "IN":
            cost += _removal_cost(entry[2:])
    return cost


class Applier:
    """Applies committed records to the keyspace, within a budget per turn.

    `applied_seq` is always the last seq of a record. Later records are kept in decoded form. `budget` is the number of
    entries, or equivalent work, that may still be applied. The caller of `apply` sets it.

    A leader changes the keyspace through `evaluation`. `led_term` is the term in which this node is the leader, or 0.

    Safety: records of `led_term` are not applied again, because the leader changed the keyspace when it evaluated their
    commands. Its uncommitted changes are rolled back before any other record is applied."""

    def __init__(self, keyspace: KeySpace, applied_seq: int = 0) -> None:
        self.keyspace = keyspace
        self.evaluation = evaluation_of(keyspace)
        self.led_term = 0
        self.applied_seq = applied_seq
        self.checkpoint_seq = 0
        """The seq of the newest applied CHECKPOINT entry."""
        self.budget = 0
        self.on_applied: Callable[[Record], None] = lambda record: None
        self._records: deque[Record] = deque()
        self._rest: Sequence[Entry] = ()  # the remaining effects of `_records[0]`, if it is partly applied

    @property
    def is_halfway(self) -> bool:
        """Whether a record is partly applied, a command is partly evaluated, or a rollback is in progress.

        Safety: nothing may read the keyspace while this is true, or it would see an inconsistent state."""
        return len(self._rest) > 0 or self.evaluation.is_partial or self.evaluation.is_rolling_back

    def append(self, record: Record) -> None:
        self._records.append(record)

    def begin_state(self, seq: int) -> Callable[[Sequence[Entry]], None]:
        """Reset the state to load the checkpoint at `seq`. Return the function that applies its entries."""
        self.applied_seq = seq
        self.keyspace.apply((("FLUSHALL",), ("LEVEL", versions.CHECKPOINTS)))
        self.keyspace.flush_scripts()
        self.keyspace.identity = ""
        return self.keyspace.apply

    def recover(self, record: Record) -> None:
        """Replay one record of the log at startup.

        Safety: only entries up to a commit seq stored in the log are applied, in this call or a later one. The rest may
        be uncommitted and must wait for a leader."""
        if record.last_seq <= self.applied_seq:
            return  # The checkpoint already covers this record.
        self.append(record)
        self.budget = ENTRIES_PER_TURN
        self.apply(record.commit_seq)

    def truncate_suffix(self, after_seq: int) -> None:
        invariant(after_seq >= self.applied_seq, f"cannot truncate to seq {after_seq}: {self.applied_seq} is applied")
        while self._records and self._records[-1].last_seq > after_seq:
            self._records.pop()

    def follow(self, commit_seq: int) -> None:
        """Roll back all evaluated but uncommitted changes, and apply all later records like a follower."""
        records = self._records
        while records and records[0].term == self.led_term and records[0].last_seq <= commit_seq:
            self._has_applied(records.popleft())
        self.keyspace.journal.commit(self.applied_seq)
        self.evaluation.roll_back(logged=True)
        self.led_term = 0

    def apply(self, commit_seq: int) -> bool:
        """Apply committed records until the budget is spent. Return whether work remains for the next turn."""
        if self.evaluation.is_rolling_back and self.evaluation.undo_some(ENTRIES_PER_TURN):
            return True
        records, keyspace = self._records, self.keyspace
        while records and records[0].last_seq <= commit_seq:
            record = records[0]
            if record.term == self.led_term:
                self._has_applied(records.popleft())
                continue
            if self.budget <= 0:
                return True
            if record.first_seq != self.applied_seq + 1:
                raise InvariantError(f"{record!r} does not follow seq {self.applied_seq}")
            entries = record.entries
            is_wide = record.size >= WIDE_RECORD_BYTES and len(entries) < record.size >> WIDE_ENTRY_SHIFT
            if is_wide or self._rest or (cost := _removal_cost(entries)) > self.budget:
                entries = self._next_effects(record)
                if len(entries) > PULSE_EFFECTS:
                    self.evaluation.pulse()
            else:
                self.budget -= cost
            memory = keyspace.size
            keyspace.apply(entries)
            self.budget -= len(entries) + (max(0, keyspace.size - memory) >> GROWTH_COST_SHIFT)
            if not self._rest:
                self._has_applied(records.popleft())
        if self.led_term:
            keyspace.journal.commit(self.applied_seq)
        return False

    def _has_applied(self, record: Record) -> None:
        self.applied_seq = record.last_seq
        self.on_applied(record)
        if is_checkpoint(record):
            self.checkpoint_seq = record.last_seq
        elif record.entries[0][0] in ("LEVEL", "VERSION", "IDENTITY"):
            self.keyspace.take(record.entries[0])  # A leader does not evaluate this entry when it proposes it.

    def _next_effects(self, record: Record) -> Sequence[Entry]:
        """Return as many of the record's remaining effects as the budget allows, splitting TX entries."""
        effects = self._rest or [
            effect for entry in record.entries for effect in (entry[1] if entry[0] == "TX" else (entry,))
        ]
        count = 0
        while count < len(effects) and count < self.budget:
            # Hash fields cost more than the same number of keys.
            effect = unwrap(effects[count])[1]
            self.budget -= max(0, len(effect) - 3) + _removal_cost((effect,))
            if effect[0] == "DEL":
                self.budget -= FREEING_COST
            count += 1
        self._rest = effects[count:]
        return effects[:count]


DEFER_MS_MAX: Final = 2.0
DEFER_ENTRIES_MIN: Final = 32
"""Batches below this size are never deferred, because applying them is cheaper than an extra turn. Applying a large
batch immediately would delay the follower's next disk write, which lowers throughput."""


class DeferredApplier:
    """Defers applying large batches until replies have been sent and pending records have been written to disk.

    Clients cannot see stale data as a result. Linearizable reads wait for the entries, and local reads apply them
    first."""

    def __init__(self, turn: Turn, raft: Raft, applier: Applier) -> None:
        self.applier = applier
        self._turn = turn
        self._raft = raft
        self._deferred_since_ms = inf  # when applying was first deferred, or inf

    def apply(self) -> None:
        """Apply committed records now."""
        self._deferred_since_ms = inf
        if self.applier.apply(self._raft.commit_seq):
            self._turn.outputs.wants_turn = True

    def apply_now_or_soon(self, *, is_waited_for: bool) -> None:
        """Apply committed records, or defer that if possible. `is_waited_for` means that a read needs them now."""
        if is_waited_for or not self._should_defer():
            self.apply()

    def _should_defer(self) -> bool:
        """Whether to defer, because applying would delay pending I/O. A leader has almost nothing to apply."""
        turn, raft, applied_seq = self._turn, self._raft, self.applier.applied_seq
        if raft.commit_seq - applied_seq < DEFER_ENTRIES_MIN or raft.leading is not None:
            return False
        since_ms = min(self._deferred_since_ms, turn.now_ms)
        if turn.now_ms >= since_ms + DEFER_MS_MAX:
            return False
        if raft.durable_seq >= raft.index.last_seq:
            outputs = turn.outputs
            if not (outputs.disk or outputs.client_writes or outputs.link_writes):
                return False
            outputs.wants_turn = True  # Apply once these outputs have been sent.
        self._deferred_since_ms = since_ms
        return True

    def deadline_ms(self) -> float:
        """Return the time by which deferred records must be applied."""
        return self._deferred_since_ms + DEFER_MS_MAX
