"""The replicated state and the primitives that change it.

Each primitive is its own inverse: `put` returns the old value, and `splice` returns the items that it removed. While
the journal has an open batch, each call records that inverse. Value types therefore need no undo code.

Safety: nothing changes the state except through the methods of `Contents`, and undo runs newest first.

Lookups and primitives act on the selected database, so value types and commands need not know that there are several.

Safety: database 0 is selected at rest. Code that selects another one goes back before it returns or yields.
"""

from __future__ import annotations

from dataclasses import replace
from random import Random
from typing import Any, Final

from kvnode.packing import COPY_BYTES, splice_in_slices
from kvnode.store import events
from kvnode.store.database import DATABASE_BYTES, MERGE_SLICE, Database
from kvnode.store.expiries import Expiries
from kvnode.store.journal import STEP, Journal
from kvnode.store.libraries import Function, Library
from kvnode.store.limits import DEFAULT_LIMITS, Limits
from kvnode.store.sequence import ListValue
from kvnode.store.table import FREE_SLICE, Collection, Garbage, Map, Table, free_some
from kvnode.store.watches import Watches

KEEP: Final = -1
"""As an expiry time: the key keeps the one that it has."""
SCRIPTS: Final = "scripts"
LIBRARIES: Final = "libraries"
SETTINGS: Final = "settings"
"""These stand for the loaded scripts, the libraries and the cluster's settings among the changed keys of a batch."""
BACKLOG_SHIFT: Final = 9
BACKLOG_SLICES_MAX: Final = 16
"""Every 512 containers of garbage add a slice to a step of freeing, so that it keeps up with the writes."""


class Contents:
    """The replicated data, with the primitives that change it.

    `databases` has those that were used, by number. `db` is the selected one, and `number` is its number.

    `scripts` maps SHA1 to source for SCRIPT LOAD. `now_ms` is this turn's cluster time."""

    def __init__(self, limits: Limits = DEFAULT_LIMITS) -> None:
        self.limits = replace(limits)
        self.now_ms = 0
        self.random = Random(0)  # A fixed seed keeps simulations repeatable.
        self.garbage: Garbage = []
        self.journal = Journal(self.garbage)
        self.watches = Watches()
        self.number = 0
        self.db = Database(self.garbage)
        self.databases: dict[int, Database] = {0: self.db}
        self.has_several = False
        """Whether `databases` has more than `db`. The hot path tests this instead of going through them."""
        self.scripts = Table(self.garbage)
        self.libraries: dict[bytes, Library] = {}
        self.functions: dict[bytes, Function] = {}
        """The functions of all libraries, by their names in lower case."""
        self.settings: dict[bytes, bytes] = {}
        self.event_classes = 0
        """The keyspace notifications that `settings` turn on (events.py)."""
        self.is_expiry_behind = False
        """On the leader: active expiry has left a backlog in this turn, so a command may wait for it (`Expiring`)."""
        self.created_bytes = 0
        """The memory of the databases and the values of `create` that were made since `MemoryLimit` reset this."""

    def __repr__(self) -> str:
        return f"KeySpace keys={len(self)} batches={[batch.last_seq for batch in self.journal.batches]}"

    def __len__(self) -> int:
        """Return the number of keys in all databases."""
        return sum([db.count for db in self.databases.values()])

    @property
    def memory(self) -> int:
        """The bytes that all databases count toward `maxmemory`."""
        if not self.has_several:
            return self.db.memory
        return sum([db.memory for db in self.databases.values()])

    @property
    def size(self) -> int:
        """The bytes of the keys and values in all databases."""
        if not self.has_several:
            return self.db.size
        return sum([db.size for db in self.databases.values()])

    # Databases

    def select(self, number: int) -> None:
        if number != self.number:
            self.db = self.database(number)
            self.number = number

    def database(self, number: int) -> Database:
        """Return a database, which is created on its first use. A flush replaces it."""
        if number == self.number:
            return self.db
        db = self.databases.get(number)
        if db is None:
            db = self.databases[number] = Database(self.garbage)
            self.has_several = True
        return db

    def lookup_in(self, number: int, key: bytes) -> Any:
        """Like `lookup`, in any database."""
        return self.database(number).get(key)

    def may_have_expired(self) -> bool:
        """Return False if it is certain that no database holds an expired key or field."""
        return any(db.blocking_index(self.now_ms, reads_fields=True) is not None for db in self.databases.values())

    # The selected database

    def lookup(self, key: bytes) -> Any:
        """Return the value of `key`, of any type, or None.

        Safety: an expired key stays visible until it is deleted. A hidden key would return when time goes back."""
        return self.db.get(key)

    def expires_ms(self, key: bytes) -> int:
        """Return the key's expiry time, or 0 if it has none."""
        return self.db.expiries.time_of(key)

    def is_expired(self, key: bytes) -> bool:
        """Return whether the key has expired, or is a hash whose fields all have."""
        if 0 < self.db.hash_expiries.time_of(key) <= self.now_ms:
            return True
        return 0 < self.db.expiries.time_of(key) <= self.now_ms

    def has_expired_fields(self, key: bytes) -> bool:
        return 0 < self.db.field_expiries.time_of(key) <= self.now_ms

    # Deferred work

    def merge_some(self) -> bool:
        """Update the indexes of all databases for a slice of keys, and return whether more remain."""
        if not self.has_several:
            return self.db.merge_some()
        left = MERGE_SLICE
        for db in self.databases.values():
            count = db.unmerged
            if count and (left <= 0 or db.merge_some(left)):
                return True
            left -= count
        return False

    def limit_unmerged(self) -> None:
        if not self.has_several:
            self.db.limit_unmerged()
            return
        for db in self.databases.values():
            db.limit_unmerged()

    def free_some(self) -> bool:
        """Release a slice of the memory that deleted keys and values hold, and return whether more remains."""
        has_more = self.db.release_removed()
        if self.has_several:
            for db in self.databases.values():
                has_more = has_more or db.release_removed()
        slices = min(1 + (len(self.garbage) >> BACKLOG_SHIFT), BACKLOG_SLICES_MAX)
        return free_some(self.garbage, slices * FREE_SLICE) or has_more

    # Changes

    def put(self, key: bytes, value: Any, expires_ms: int = KEEP) -> None:
        """Set a key's value, or delete the key if `value` is None. An `expires_ms` of 0 removes the TTL."""
        self._will_change(key)
        db = self.db
        old = db.put(key, value)
        self._record(db, key, old)
        if value is None:
            expires_ms = 0
        if expires_ms != KEEP and (expires_ms or db.expiries.count):
            self._put_expiry(db.expiries, key, expires_ms)
        if db.field_expiries.count and isinstance(old, Collection) and old.first_expiry_ms():
            self.index_fields(key)

    def create(self, key: bytes, value: Collection) -> None:
        """Like `put` for a collection that takes far more memory than the entry that creates it."""
        self.created_bytes += value.footprint()
        self.put(key, value)

    def put_expiry(self, key: bytes, expires_ms: int) -> None:
        self._will_change(key)
        self._put_expiry(self.db.expiries, key, expires_ms)

    def index_fields(self, key: bytes) -> None:
        """Note when the first and the last field of a hash expire, after a change of its fields or their TTLs."""
        db, value = self.db, self.db.get(key)
        first_ms = last_ms = 0
        if isinstance(value, Collection):
            first_ms, last_ms = value.first_expiry_ms(), value.last_expiry_ms()
        if first_ms != db.field_expiries.time_of(key):
            self._put_expiry(db.field_expiries, key, first_ms)
        if last_ms != db.hash_expiries.time_of(key):
            self._put_expiry(db.hash_expiries, key, last_ms)

    def _put_expiry(self, expiries: Expiries, key: bytes, expires_ms: int) -> None:
        old = expiries.put(key, expires_ms or None)
        if expires_ms or old is not None:
            self._record(expiries, key, old)

    def put_element(self, key: bytes, table: Map, name: bytes, value: Any) -> Any:
        """Change one element of `table`, which is (part of) the value of `key`. Return the element's old value."""
        self._will_change(key)
        old = self._put_element(table, name, value)
        self._record(table, name, old)
        return old

    def _put_element(self, table: Map, name: bytes, value: Any) -> Any:
        before = table.footprint()
        old = table.put(name, value)
        self.db.size += table.footprint() - before
        return old

    def cut(self, key: bytes, table: Map, start: Any, count: int) -> None:
        """Like `put_element` with None for consecutive elements (see `Map.cut`), but faster."""
        self._will_change(key)
        before = table.footprint()
        for pair in table.cut(start, count):
            self._record(table, pair[1], pair[0])
        self.db.size += table.footprint() - before

    def splice(self, key: bytes, sequence: bytearray | ListValue, at: int, count: int, items: Any) -> Any:
        """Replace `count` items from position `at` of `sequence`, which is the value of `key`. Return those items."""
        self._will_change(key)
        removed = self._splice(sequence, at, count, items)
        self._record(sequence, (at, len(items)), removed)
        return removed

    def _splice(self, sequence: bytearray | ListValue, at: int, count: int, items: Any) -> Any:
        if isinstance(sequence, ListValue):
            before = sequence.footprint()
            elements = sequence.splice(at, count, items)
            self.db.size += sequence.footprint() - before
            return elements
        if count > COPY_BYTES:
            removed = splice_in_slices(sequence, at, count, items)
        else:
            removed = bytes(sequence[at : at + count])
            sequence[at : at + count] = items
        self.db.size += len(items) - len(removed)
        return removed

    def flush(self) -> None:
        """Empty all databases."""
        self._keep_only({})

    def flush_selected(self) -> None:
        self._keep_only({number: db for number, db in self.databases.items() if number != self.number})

    def _keep_only(self, kept: dict[int, Database]) -> None:
        if self.journal.open is not None:
            self.journal.open.changes_all = True
        if len(self) == sum([db.count for db in kept.values()]):
            return  # The journal would otherwise hold an empty database for each repeated flush.
        self.created_bytes += DATABASE_BYTES * (len(self.databases) - len(kept))
        for number, key in list(self.watches.of):
            if number not in kept and self.lookup_in(number, key) is not None:
                self.mark_watches(number, key)
        self._record(self, "databases", self.databases)
        self._set_databases(kept)

    def _set_databases(self, databases: dict[int, Database]) -> None:
        if self.number not in databases:
            databases[self.number] = Database(self.garbage)
        self.databases, self.db = databases, databases[self.number]
        self.has_several = len(databases) > 1

    def put_script(self, sha: bytes, source: bytes) -> None:
        self._scripts_will_change()
        self._record(self.scripts, sha, self.scripts.put(sha, source))

    def flush_scripts(self) -> None:
        self._scripts_will_change()
        self._record(self, "scripts", self.scripts)
        self.scripts = Table(self.garbage)

    def _scripts_will_change(self) -> None:
        if self.journal.open is not None:
            self.journal.open.changed.add(SCRIPTS)

    def put_library(self, name: bytes, library: Library | None) -> None:
        """Add or replace a library, or delete it if `library` is None."""
        if self.journal.open is not None:
            self.journal.open.changed.add(LIBRARIES)
        self._record(self.libraries, name, self._put_library(name, library))

    def _put_library(self, name: bytes, library: Library | None) -> Library | None:
        old = self.libraries.pop(name, None)
        if old is not None:
            for function in old.functions.values():
                self.functions.pop(function.name.lower(), None)
        if library is not None:
            self.libraries[name] = library
            for function in library.functions.values():
                self.functions[function.name.lower()] = function
        return old

    def replace_settings(self, settings: dict[bytes, bytes]) -> None:
        if self.journal.open is not None:
            self.journal.open.changed.add(SETTINGS)
        self._record(self, "settings", self.settings)
        self._record(self, "event_classes", self.event_classes)
        self.settings = settings
        self.event_classes = events.parse_classes(settings.get(events.SETTING, b""))

    def _will_change(self, key: bytes) -> None:
        batch = self.journal.open
        if batch is not None:
            batch.changed.add(key)
            if self.watches.of:
                self.mark_watches(self.number, key)
        if self.db.snapshots:
            self.db.save(key)

    def mark_watches(self, number: int, key: bytes) -> None:
        watching = self.watches.of.get((number, key))
        if watching is not None:
            self._record(self.watches, (number, key), watching)
            self.watches.changed_in(number, key)

    def _record(self, target: Any, where: Any, old: Any) -> None:
        """Safety: a step outside database 0 names its database, whose size changes when the step is undone."""
        batch = self.journal.open
        if batch is not None:
            if self.number:
                target = self.number, target
            batch.add(target, where, old)

    def undo(self, steps: list[Any], position: int) -> None:
        """Undo and remove the steps of a journal batch from `position` on."""
        selected = self.number
        for i in range(len(steps) - STEP, position - 1, -STEP):
            target, where, old = steps[i], steps[i + 1], steps[i + 2]
            number = 0
            if isinstance(target, tuple):
                number, target = target
            self.select(number)
            if target is self and where == "databases":
                self._set_databases(old)
            elif target is self:
                setattr(self, where, old)
            elif target is self.watches:
                self.watches.undo_change(where, old)
            elif target is self.libraries:
                self._put_library(where, old)
            elif not isinstance(target, Map):
                self._splice(target, where[0], where[1], old)
            elif target is self.db or isinstance(target, Expiries) or target is self.scripts:
                target.put(where, old)
            else:
                self._put_element(target, where, old)
        self.select(selected)
        del steps[position:]
