"""How the leader executes writes: it changes the keyspace immediately and keeps a journal to roll the changes back.

Each command therefore sees the effects of all earlier ones, although those are not committed yet.

Safety: nothing reads or changes the keyspace while a rollback is in progress (`is_rolling_back`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from kvnode import versions
from kvnode.reply import CommandAborted
from kvnode.store import events
from kvnode.store.effects import FIELD_BYTES, Entry, split
from kvnode.store.host import EvaluationHost
from kvnode.store.journal import OPEN, STEP, Batch
from kvnode.store.keyspace import DATABASE_EFFECTS, EFFECTS, KEY_EFFECTS, KeySpace
from kvnode.store.memory_limit import MemoryLimit
from kvnode.store.nested_calls import NestedCalls
from kvnode.store.script_sources import RecentScripts
from kvnode.store.view import View
from kvnode.store.watches import Place

UNDO_SLICE: Final = 2_000  # steps
UNDO_STRIDE: Final = 32
"""A rollback looks at the clock after this many steps, because one step may restore thousands of elements."""
UNDO_S: Final = 0.02
EFFECT_BYTES: Final = 24  # the most that the log needs for an effect, besides its key, values and further fields
IN_BYTES: Final = 5  # what the log needs to name an effect's database
PADDING_SHIFT: Final = 4
"""Padding counts toward the size of a batch at 1/16, so that a transaction can still create several large bitmaps."""

Run = Callable[["Evaluation", list[bytes], bool, bool], Any]
Savepoint = tuple[int, int, int, int, int, int]
"""A position in the open batch: its numbers of journal items and effects, `bytes`, `event_bytes`, `function_calls`, and
the number of touched keys."""


class TakesLong(CommandAborted):
    """The command was rolled back and must run again in slices."""


class NotYet(CommandAborted):
    """The command may be possible in a moment. An enclosing transaction or script is rolled back and retried too."""


class Evaluation(View):
    """The leader's writable view of the keyspace, in which commands run.

    `effects` holds the log entries of the open batch, and `bytes` is their approximate size."""

    effects: list[Entry]

    def __init__(
        self, keyspace: KeySpace, host: EvaluationHost, run: Run, grows: Callable[[list[bytes]], bool]
    ) -> None:
        """`run` runs a command inside a transaction or script. `grows` tells whether that may add data (running.py)."""
        super().__init__(keyspace)
        self.host, self.run, self.grows = host, run, grows
        self.journal = keyspace.journal
        self.watches = keyspace.watches
        self.effects = []
        self.bytes = 0
        self.event_bytes = 0
        """The part of `bytes` that keyspace notifications take."""
        self._dropped_at = 0  # what `bytes` was when the open batch ran out of space for notifications
        self.expired_keys = self.expired_fields = self.evicted_keys = 0
        self.memory_limit = MemoryLimit(keyspace)
        self.nested = NestedCalls()
        self.script_seconds = 0.0
        """The CPU time that scripts have used since the node last reset this, for the slow log."""
        self.is_partial = False
        """Whether a command that runs in slices has started and not finished."""
        self.caller_scripts = RecentScripts()
        """The scripts of the connection whose command is running."""
        self.function_calls = 0
        """The number of FCALLs since the libraries' Lua variables were last reset."""
        self._touched: dict[Place, None] = {}  # by the running command, in order
        self._undoing: list[Batch] = []  # oldest first

    def __repr__(self) -> str:
        return f"Evaluation open={len(self.effects)} of {self.keyspace!r}"

    def pulse(self) -> None:
        self.host.pulse()

    # Effects

    def require_version_1(self) -> None:
        """Raise NotYet while a member may not know hashes and expiry. Call this before a command's first effect."""
        self.require_version(versions.HASHES_AND_EXPIRY)

    def require_version(self, version: int) -> None:
        """Raise NotYet while a member may not support a cluster version. Call this before a command's first effect."""
        if self.keyspace.version < version and (reason := self.host.why_not_version(version)):
            raise NotYet(f"CLUSTERDOWN {reason}; the command was not applied")

    def apply(self, effect: Entry, is_replacement: bool = False) -> Any:
        """Apply an effect, add it to the open batch and return its result. A replacement does not count as a new key.

        Safety: an effect of cluster version 2 or later is refused until the log has that version."""
        if self.keyspace.version < versions.SUPPORTED and EFFECTS[effect[0]].version > versions.HASHES_AND_EXPIRY:
            self.require_version(EFFECTS[effect[0]].version)
        entry, size = effect, EFFECT_BYTES
        if self.keyspace.number and effect[0] in DATABASE_EFFECTS:
            self.require_version(versions.DATABASES)
            self.keyspace.raise_version(versions.DATABASES)
            entry, size = ("IN", self.keyspace.number, effect), EFFECT_BYTES + IN_BYTES
        if self.keyspace.event_classes & events.NEW and not is_replacement:
            self._notify_if_new(effect)
        self.journal.begin()
        result = self.keyspace.apply_entry(effect)
        self.effects.append(entry)
        for field in effect:
            if isinstance(field, bytes):
                size += len(field)
        if len(effect) > 3:
            size += FIELD_BYTES * (len(effect) - 3)
        self.bytes += size
        return result

    def apply_split(self, verb: str, key: bytes, fields: list[bytes], group: int = 1) -> Any:
        """Apply `(verb, key, *fields)` as effects of a bounded size (see `split`). Return the last result, if any."""
        if len(fields) == 1:  # the hot path
            return self.apply((verb, key, fields[0]))
        result: Any = None
        for effect in split(verb, key, fields, group):
            result = self.apply(effect)
        return result

    def set(self, key: bytes, value: bytes, expires_ms: int = 0) -> None:
        """The hot path of SET, followed by EXPIREAT if there is an expiry time. That needs `require_version_1`."""
        if self.keyspace.uses is not None:
            self.keyspace.uses.note(key, False)
        if self.keyspace.number or self.keyspace.event_classes & events.NEW:
            self.apply(("SET", key, value))
            if expires_ms:
                self.apply(("EXPIREAT", key, expires_ms))
            return
        self.journal.begin()
        self.keyspace.put(key, value, expires_ms)
        self.effects.append(("SET", key, value))
        self.bytes += EFFECT_BYTES + len(key) + len(value)
        if expires_ms:
            self.keyspace.raise_version(versions.HASHES_AND_EXPIRY)
            self.effects.append(("EXPIREAT", key, expires_ms))
            self.bytes += EFFECT_BYTES + len(key)

    def upd(self, key: bytes, value: bytes) -> None:
        """The hot path of UPD, which replaces the value of an existing key and keeps its TTL."""
        if self.keyspace.number:
            self.apply(("UPD", key, value))
            return
        self.journal.begin()
        self.keyspace.put(key, value)
        self.effects.append(("UPD", key, value))
        self.bytes += EFFECT_BYTES + len(key) + len(value)

    def update(self, key: bytes, value: bytes) -> None:
        """Replace the value of an existing key and keep its TTL. Without a TTL, this is logged as SET."""
        if self.keyspace.expires_ms(key):
            self.upd(key, value)
        else:
            self.set(key, value)

    def delete(self, key: bytes) -> None:
        """Delete an existing key, with the event `del`."""
        self.apply(("DEL", key))
        self.notify(events.GENERIC, b"del", key)

    def apply_deletion(self, effect: Entry) -> None:
        """Apply EMPTY or RENAMED, which record why a key is deleted.

        Safety: below cluster version 6, a member may not know them, so DEL is logged instead."""
        self.apply(effect if self.keyspace.version >= versions.DELETION_CAUSES else ("DEL", effect[1]))

    def touch(self, key: bytes) -> None:
        """Abort the watchers of a key that is written without an effect, unless the command is rolled back."""
        if self.watches.of and (self.keyspace.number, key) in self.watches.of:
            self._touched[self.keyspace.number, key] = None

    def add_padding(self, size: int) -> None:
        """Account for the zeros that the last effect added to a string."""
        self.bytes += size >> PADDING_SHIFT
        self.memory_limit.padding += size
        if self.journal.open is not None:
            self.journal.open.padding += size

    def expire(self, keys: list[bytes]) -> None:
        """Safety: an expired key is deleted by a logged effect before any command accesses it."""
        for key in keys:
            if self.keyspace.is_expired(key):
                self._expire(key)

    def _expire(self, key: bytes) -> None:
        if 0 < self.expires_ms(key) <= self.now_ms:
            self.apply(("DEL", key))
            self.notify(events.EXPIRED, b"expired", key)
            self.expired_keys += 1
            return
        # All fields have expired. The expiry time tells readers of the log that no client deleted the hash.
        fields = self.keyspace.lookup(key)
        self.apply(("EXPIREAT", key, fields.last_expiry_ms()))
        self.apply(("DEL", key))
        self.notify(events.HASH, b"hexpired", key)
        self.expired_fields += fields.count

    def expire_in(self, number: int, keys: list[bytes]) -> None:
        """Like `expire`, in any database."""
        selected = self.keyspace.number
        self.keyspace.select(number)
        try:
            self.expire(keys)
        finally:
            self.keyspace.select(selected)

    def evict(self, number: int, key: bytes) -> None:
        """Evict an existing key. No command may be running."""
        self.keyspace.select(number)
        if self.keyspace.is_expired(key):
            self._expire(key)
        else:
            self.apply(("EVICT", key))
            self.notify(events.EVICTED, b"evicted", key)
            self.evicted_keys += 1
        self.keyspace.select(0)

    def finish(self, first: int) -> bool:
        """Combine a command's effects, from number `first` on, into one entry. Return whether there were any."""
        effects = self.effects
        count = len(effects) - first
        if self._touched:
            self._mark_touched(has_entry=count > 0)
        if count > 1:
            effects[first:] = [("TX", effects[first:])]
        return count > 0

    def _mark_touched(self, *, has_entry: bool) -> None:
        """A command without an entry may be answered before the open batch is logged, so its marks are not undone."""
        for number, key in self._touched:
            if has_entry:
                self.keyspace.mark_watches(number, key)
            else:
                self.watches.changed_in(number, key)
        self._touched.clear()

    # Keyspace notifications

    def notify(self, class_: int, event: bytes, key: bytes) -> None:
        """Report an event after its change, and then `del` if it has emptied a collection.

        The messages are effects, so a command that does not run in slices must not fail afterwards."""
        classes = self.keyspace.event_classes
        if not classes or key == events.RECEIPTS:
            return
        if classes & class_:
            if classes & events.BY_KEY and len(key) <= events.CHANNEL_KEY_BYTES_MAX:
                self._publish(b"__keyspace@%d__:%b" % (self.keyspace.number, key), event)
            if classes & events.BY_EVENT:
                self._publish(b"__keyevent@%d__:%b" % (self.keyspace.number, event), key)
        if class_ & events.DELETED_WHEN_EMPTY and self.keyspace.lookup(key) is None:
            self.notify(events.GENERIC, b"del", key)

    def _notify_if_new(self, effect: Entry) -> None:
        if effect[0] in KEY_EFFECTS and self.keyspace.lookup(effect[1]) is None:
            self.notify(events.NEW, b"new", effect[1])

    def _publish(self, channel: bytes, message: bytes) -> None:
        """Safety: Events that do not fit in the record or on the disk are dropped, so that the write remains possible.

        One message then takes the place of the batch's remaining events, so that no subscriber misses them silently."""
        if self._dropped_at:
            return
        before, size = self.bytes, EFFECT_BYTES + len(channel) + len(message)
        if self.event_bytes + size <= events.BATCH_BYTES_MAX and self.host.admit_events(size):
            self.apply(("PUBLISH", channel, message))
        else:
            self.apply(("PUBLISH", events.DROPPED, b""))
            self._dropped_at = self.bytes
        self.event_bytes += self.bytes - before

    def drop_repeated_events(self, first: int) -> None:
        """Keep only the first of equal messages, from effect number `first` on."""
        seen: dict[Entry, int] = {}
        self.effects[first:] = [
            effect
            for number, effect in enumerate(self.effects[first:])
            if effect[0] != "PUBLISH" or seen.setdefault(effect, number) == number
        ]

    # Savepoints

    def savepoint(self) -> Savepoint:
        batch = self.journal.open
        position = 0 if batch is None else len(batch.steps)
        return position, len(self.effects), self.bytes, self.event_bytes, self.function_calls, len(self._touched)

    def roll_back_to(self, savepoint: Savepoint) -> None:
        """Undo everything since a savepoint of the open batch, without yielding."""
        position, effects, self.bytes, self.event_bytes, function_calls, touched = savepoint
        self._reset_libraries_since(function_calls)
        if self.bytes < self._dropped_at:
            self._dropped_at = 0
        while len(self._touched) > touched:
            self._touched.popitem()
        batch = self.journal.open
        while batch is not None and len(batch.steps) > position:
            self.keyspace.undo(batch.steps, max(position, len(batch.steps) - STEP * UNDO_STRIDE))
            self.pulse()
        del self.effects[effects:]
        if not effects:
            self.journal.take(logged=False)
            if self.seen == OPEN:  # No record will follow that the reply could wait for.
                self.seen = self.journal.last_seq

    def _reset_libraries_since(self, function_calls: int) -> None:
        """Safety: A library's Lua variables must not remember a call whose writes were rolled back."""
        if self.function_calls != function_calls:
            self.function_calls = 0
            self.host.scripts.reset_libraries()

    # Batches

    def mark_logged(self, last_seq: int) -> list[Entry]:
        """End the open batch, which becomes the record that ends at `last_seq`. Return its entries."""
        self.journal.close(last_seq)
        entries, self.effects = self.effects, []
        self.bytes = self.event_bytes = self._dropped_at = 0
        self.keyspace.limit_unmerged()
        return entries

    def roll_back(self, *, logged: bool = False) -> None:
        """Undo the open batch, and the uncommitted records if `logged` is set. `undo_some` finishes a long rollback."""
        self._reset_libraries_since(0)
        self._undoing[:0] = self.journal.take(logged=logged)
        self.effects = []
        self.bytes = self.event_bytes = self._dropped_at = 0
        self.is_partial = False
        if logged:
            self.watches.clear()
        self._touched.clear()
        self.undo_some(UNDO_SLICE)

    @property
    def is_rolling_back(self) -> bool:
        return bool(self._undoing)

    def undo_some(self, count: int) -> bool:
        """Undo up to `count` steps of a rollback, or fewer if they take long. Return whether more remain."""
        until_s = self.host.stopwatch() + UNDO_S
        while self._undoing:
            steps = self._undoing[-1].steps
            stride = min(count, UNDO_STRIDE, len(steps) // STEP)
            self.keyspace.undo(steps, len(steps) - STEP * stride)
            count -= stride
            if not steps:
                self._undoing.pop()
            if count <= 0 or self.host.stopwatch() >= until_s:
                break
        return bool(self._undoing)
