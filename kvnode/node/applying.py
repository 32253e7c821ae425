"""From committed to applied: records wait here until consensus has committed them, then change the key space."""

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
from kvnode.store.effects import Entry
from kvnode.store.keyspace import KeySpace
from kvnode.store.script_sources import LoadedScripts

ENTRIES_PER_TURN = 20_000
"""About 10 ms of work."""
WIDE_RECORD_BYTES: Final = 4 * 1024
"""A smaller record is applied in one go: it has some hundred effects at most. So is one of many short entries."""
WIDE_ENTRY_SHIFT: Final = 9


def is_checkpoint(record: Record) -> bool:
    """Whether its only entry is a CHECKPOINT."""
    return len(record.entries) == 1 and record.entries[0][0] == "CHECKPOINT"


class Applier:
    """`applied_seq` is the end of a record. Records above it are kept decoded.

    `evaluation`: by which a leader changes the key space. `led_term`: the term that it leads, else 0. Safety: Records
    of that term are made of what it has evaluated, so the key space has them already; and what is not committed of it
    is taken back before anything else is applied.
    `budget`: how many entries may still be applied now, or what costs as much; whoever calls `apply` sets it."""

    def __init__(self, keyspace: KeySpace, applied_seq: int = 0) -> None:
        self.keyspace = keyspace
        self.evaluation = evaluation_of(keyspace)
        self.led_term = 0
        self.applied_seq = applied_seq
        self.checkpoint_seq = 0
        """Of the newest entry CHECKPOINT that is applied."""
        self.budget = 0
        self._records: deque[Record] = deque()
        self._rest: Sequence[Entry] = ()  # of the first of these, where it has begun

    @property
    def is_halfway(self) -> bool:
        """Some effects of a record are in the key space, others not. Safety: Then nothing reads it."""
        return len(self._rest) > 0 or self.evaluation.is_rolling_back

    def append(self, record: Record) -> None:
        self._records.append(record)

    def begin_state(self, seq: int) -> Callable[[Sequence[Entry]], None]:
        """With nothing, at the seq of a checkpoint; what is returned takes its entries."""
        self.applied_seq = seq
        self.keyspace.apply((("FLUSHALL",), ("LEVEL", versions.CHECKPOINTS)))
        self.keyspace.scripts = LoadedScripts()
        return self.keyspace.apply

    def recover(self, record: Record) -> None:
        """A record of the log as it is read at start: Safety: what the records say is committed is applied, now or with
        the next ones, and the rest waits for a leader."""
        if record.last_seq <= self.applied_seq:
            return  # the checkpoint has it
        self.append(record)
        self.budget = ENTRIES_PER_TURN
        self.apply(record.commit_seq)

    def truncate_suffix(self, after_seq: int) -> None:
        invariant(after_seq >= self.applied_seq, f"a cut after seq {after_seq}, but {self.applied_seq} is applied")
        while self._records and self._records[-1].last_seq > after_seq:
            self._records.pop()

    def follow(self, commit_seq: int) -> None:
        """Leadership is lost: all that this node has evaluated and that is not committed is taken back."""
        records = self._records
        while records and records[0].term == self.led_term and records[0].last_seq <= commit_seq:
            self._has_applied(records.popleft())
        self.evaluation.committed(self.applied_seq)
        self.evaluation.roll_back(logged=True)
        self.led_term = 0

    def apply(self, commit_seq: int) -> bool:
        """Apply what is committed, as far as the budget goes. True: more is left for the next turn."""
        if self.evaluation.is_rolling_back and self.evaluation.go_back_some(ENTRIES_PER_TURN):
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
            if record.size >= WIDE_RECORD_BYTES and len(entries) < record.size >> WIDE_ENTRY_SHIFT:
                entries = self._next_effects(record)
            keyspace.apply(entries)
            self.budget -= len(entries)
            if not self._rest:
                self._has_applied(records.popleft())
        if self.led_term:
            self.evaluation.committed(self.applied_seq)
        return False

    def _has_applied(self, record: Record) -> None:
        self.applied_seq = record.last_seq
        if is_checkpoint(record):
            self.checkpoint_seq = record.last_seq
        elif record.entries[0][0] in ("LEVEL", "VERSION"):
            self.keyspace.take(record.entries[0])  # A leader does not evaluate this entry when it proposes it.

    def _next_effects(self, record: Record) -> Sequence[Entry]:
        """As many as the budget allows; an entry on many keys is taken apart."""
        effects = self._rest or [
            effect for entry in record.entries for effect in (entry[1] if entry[0] == "TX" else (entry,))
        ]
        count = 0
        while count < len(effects) and count < self.budget:
            self.budget -= max(0, len(effects[count]) - 3)  # the fields of a hash cost more than as many keys
            count += 1
        self._rest = effects[count:]
        return effects[:count]


PUT_OFF_MS_MAX: Final = 2.0
PUT_OFF_ENTRIES_MIN: Final = 32
"""Fewer are applied in less time than another turn takes. With many it counts: measured with 50 clients and pipelines
of 16, a batch came to the disks of the followers 0.5 ms later when the batch before it was applied first, and a quarter
more was done when not."""


class LateApplier:
    """What others wait for leaves first: much that is committed is applied when answers and records for the disk have
    left, and the disk is done. Commands do not notice: reads that must see it wait for it, local ones ask for it."""

    def __init__(self, turn: Turn, raft: Raft, applier: Applier) -> None:
        self.applier = applier
        self._turn = turn
        self._raft = raft
        self._put_off_ms = inf  # since when what is committed waits

    def apply(self) -> None:
        """Put it off no longer."""
        self._put_off_ms = inf
        if self.applier.apply(self._raft.commit_seq):
            self._turn.outputs.wants_turn = True

    def apply_now_or_soon(self, *, is_waited_for: bool) -> None:
        """`is_waited_for`: a read needs it."""
        if is_waited_for or not self._is_put_off():
            self.apply()

    def _is_put_off(self) -> bool:
        """Whether others may be waiting for something that this would hold up. A leader has next to nothing to do."""
        turn, raft, applied_seq = self._turn, self._raft, self.applier.applied_seq
        if raft.commit_seq - applied_seq < PUT_OFF_ENTRIES_MIN or raft.leading is not None:
            return False
        since_ms = min(self._put_off_ms, turn.now_ms)
        if turn.now_ms >= since_ms + PUT_OFF_MS_MAX:
            return False
        if raft.durable_seq >= raft.index.last_seq:
            outputs = turn.outputs
            if not (outputs.disk or outputs.client_writes or outputs.link_writes):
                return False
            outputs.wants_turn = True  # when these have left
        self._put_off_ms = since_ms
        return True

    def deadline_ms(self) -> float:
        """When it is put off no longer."""
        return self._put_off_ms + PUT_OFF_MS_MAX
