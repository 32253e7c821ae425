"""Holds records until Raft commits them, then applies them to the keyspace."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from math import inf
from typing import Final

from kvnode import versions
from kvnode.invariant import InvariantError, invariant
from kvnode.log.record import LARGE_RECORD_BYTES, Record
from kvnode.membership import Membership
from kvnode.node.turn import Turn
from kvnode.raft import Raft
from kvnode.store.effects import Entry
from kvnode.store.evaluation import Evaluation
from kvnode.store.host import REPLAY, EvaluationHost
from kvnode.store.keyspace import KeySpace
from kvnode.store.loading import load_block
from kvnode.store.running import grows, run
from kvnode.store.verbs import DELETIONS

ENTRIES_PER_TURN = 20_000
"""The budget of a turn. Effects that take longer than ENTRY_S are charged by their time, so this is at most 20 ms."""
ENTRY_S: Final = 1e-6
PULSE_BYTES: Final = 16 * 1024
"""Delivering the messages of a larger record, and freeing it, may take long and cannot be divided."""
STEP_EFFECTS: Final = 32
QUICK_VERBS: Final = frozenset(
    {"SET", "UPD", "EXPIREAT", "HSET", "HDEL", "SADD", "SREM", "ZADD", "ZREM", "LPUSH", "RPUSH", "XADD"}
    | {"HEXPIREAT", *DELETIONS}
)
"""Up to STEP_EFFECTS of these are timed together, if each has few fields. Any other effect ends a step, because its
size in the log says nothing about its cost."""


def is_checkpoint(record: Record) -> bool:
    """Whether the record's only entry is a CHECKPOINT."""
    return len(record.entries) == 1 and record.entries[0][0] == "CHECKPOINT"


def _quick_effects(entry: Entry) -> int:
    """Return the number of an entry's effects if all are quick, and otherwise at least STEP_EFFECTS."""
    verb: str = entry[0]
    if verb in QUICK_VERBS:
        return 1 if len(entry) <= STEP_EFFECTS else STEP_EFFECTS
    if verb == "IN":
        return _quick_effects(entry[2])
    if verb != "TX" or len(entry[1]) > STEP_EFFECTS:
        return STEP_EFFECTS
    count = 0
    for effect in entry[1]:
        count += _quick_effects(effect)
    return count


def _steps(entries: Sequence[Entry]) -> Iterator[Sequence[Entry]]:
    """Divide entries, and the effects of long transactions, into steps of a few milliseconds at most."""
    limit = min(STEP_EFFECTS, ENTRIES_PER_TURN)
    start = end = total = 0
    for entry in entries:
        verb: str = entry[0]
        count = 1 if verb == "SET" else _quick_effects(entry)  # SET is the hot path.
        total += count
        end += 1
        if total < limit:
            continue
        if count >= limit and verb == "TX":
            if start < end - 1:
                yield entries[start : end - 1]
            yield from _steps(entry[1])
        else:
            yield entries[start:end]
        start, total = end, 0
    if start < end:
        yield entries[start:]


class Applier:
    """Applies committed records to the keyspace, within a budget per turn.

    `applied_seq` is always the last seq of a record. Later records are kept in decoded form. `budget` is the number of
    entries, or equivalent work, that may still be applied. The caller of `apply` sets it.

    A leader changes the keyspace through `evaluation`. `led_term` is the term in which this node is the leader, or 0.

    Safety: records of `led_term` are not applied again, because the leader changed the keyspace when it evaluated their
    commands. Its uncommitted changes are rolled back before any other record is applied."""

    def __init__(self, keyspace: KeySpace, applied_seq: int = 0) -> None:
        self.keyspace = keyspace
        self.evaluation = Evaluation(keyspace, REPLAY, run, grows)
        self.led_term = 0
        self.applied_seq = applied_seq
        self.checkpoint_seq = 0
        """The seq of the newest applied CHECKPOINT entry."""
        self.budget = 0
        self._on_appended: Callable[[Record], None] = lambda record: None
        self._on_applied: Callable[[Record], None] = lambda record: None
        self._records: deque[Record] = deque()
        self._rest: Sequence[Entry] = ()  # the next step of `_records[0]`, if it is partly applied
        self._later_steps: Iterator[Sequence[Entry]] = iter(())

    def end_replay(
        self, host: EvaluationHost, on_appended: Callable[[Record], None], on_applied: Callable[[Record], None]
    ) -> None:
        """Hand the state over to a node, which is built after the log has been replayed."""
        self.evaluation.host, self.keyspace.on_script_flush = host, host.scripts.flush
        self._on_appended, self._on_applied = on_appended, on_applied

    @property
    def is_halfway(self) -> bool:
        """Whether a record is partly applied, a command is partly evaluated, or a rollback is in progress.

        Safety: nothing may read the keyspace while this is true, or it would see an inconsistent state."""
        return len(self._rest) > 0 or self.evaluation.is_partial or self.evaluation.is_rolling_back

    def append(self, record: Record) -> None:
        self._records.append(record)
        self._on_appended(record)

    def begin_state(self, seq: int) -> Callable[[Sequence[Entry]], None]:
        """Reset the state to load the checkpoint at `seq`. Return the function that applies its entries."""
        self.applied_seq = seq
        self.keyspace.apply((("FLUSHALL",), ("LEVEL", versions.CHECKPOINTS)))
        self.keyspace.flush_scripts()
        self.keyspace.apply([("FUNCTIONDELETE", name) for name in self.keyspace.libraries])
        self.keyspace.replace_settings({})
        self.keyspace.identity = ""
        self.keyspace.membership = None
        return partial(load_block, self.keyspace)

    def recover(self, record: Record) -> None:
        """Replay one record of the log at startup.

        Safety: only entries up to a commit seq stored in the log are applied, in this call or a later one. The rest may
        be uncommitted and must wait for a leader."""
        if record.last_seq <= self.applied_seq:
            return  # The checkpoint already covers this record.
        self.append(record)
        has_more = True
        while has_more:
            self.budget = ENTRIES_PER_TURN
            has_more = self.apply(record.commit_seq)
            while self.keyspace.free_some():
                pass

    def memberships(self) -> list[Membership]:
        """Return the last applied change of members, if any, and those in the records that are not applied yet."""
        found = [self.keyspace.membership, *[record.membership() for record in self._records]]
        return [membership for membership in found if membership is not None]

    def logged_identity(self) -> str:
        """Return the first cluster identity in the log, even if it is not applied yet, or ""."""
        firsts = (record.entries[0] for record in self._records)
        identities = (str(entry[1], "ascii", "replace") for entry in firsts if entry[0] == "IDENTITY")
        return self.keyspace.identity or next(identities, "")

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
            self._apply_some(record)
            if not self._rest:
                self._has_applied(records.popleft())
        if self.led_term:
            keyspace.journal.commit(self.applied_seq)
        return False

    def _has_applied(self, record: Record) -> None:
        self.applied_seq = record.last_seq
        self._on_applied(record)
        if record.size > LARGE_RECORD_BYTES:  # The copies outlive the record, and are freed over several turns.
            self.keyspace.garbage += [list(entry[1]) for entry in record.entries if entry[0] == "TX"]
        if is_checkpoint(record):
            self.checkpoint_seq = record.last_seq
        elif record.entries[0][0] in ("LEVEL", "VERSION", "IDENTITY", "MEMBERS"):
            self.keyspace.apply_entry(record.entries[0])  # A leader does not evaluate this entry when it proposes it.

    def _apply_some(self, record: Record) -> None:
        """Apply the rest of a record, or as much of it as a whole turn's budget allows.

        Reads wait while a record is partly applied. A record is therefore divided only if it needs more than a turn,
        and no other record starts in the turn that finishes it."""
        if record.size > PULSE_BYTES:
            self.evaluation.pulse()
        if self._rest:
            self.budget = 0
        else:
            self._later_steps = _steps(record.entries)
            self._rest = next(self._later_steps, ())
        stopwatch = self.evaluation.host.stopwatch
        began_s = stopwatch()
        count = cost = 0
        while self._rest and cost < ENTRIES_PER_TURN:
            self.keyspace.apply(self._rest)
            count += len(self._rest)
            cost = max(count, int((stopwatch() - began_s) / ENTRY_S))
            self._rest = next(self._later_steps, ())
        self.budget -= cost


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
