"""What commands read. There is one keyspace, and on the leader it includes changes that are not committed yet.

Safety: a reply is valid only once everything that the command saw is committed. `View.seen` tracks how far that is.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from itertools import islice
from typing import Any, Final

from kvnode.store.contents import LIBRARIES, SCRIPTS, SETTINGS
from kvnode.store.database import MERGE_SLICE, MERGE_SLICE_BYTES, Database, Saved
from kvnode.store.glob import Pattern
from kvnode.store.key_batches import CATCH_UP_MAX, take_last
from kvnode.store.keyspace import KeySpace
from kvnode.store.libraries import Library
from kvnode.store.table import Collection, Table
from kvnode.store.types.strings import string_of

READ_SLICE: Final = 2_000  # keys

MUTABLE: Final[tuple[type, ...]] = (bytearray, Collection)
"""The types of the values that can change in place."""

DETACHED: Final = "detached"
"""A long read yields this once it no longer reads the live keyspace, but only a snapshot or a copy."""


class View:
    """A command's read access to the keyspace.

    `seen` is the last seq of the newest uncommitted batch that was read: OPEN for the open one, or 0 for none. The
    caller resets it. Only READONLY reads set `hides_expired`, to hide expired keys and fields that are not deleted."""

    def __init__(self, keyspace: KeySpace, *, hides_expired: bool = False) -> None:
        self.keyspace = keyspace
        self.limits = keyspace.limits
        self.hides_expired = hides_expired
        self.seen = 0

    @property
    def now_ms(self) -> int:
        return self.keyspace.now_ms

    def lookup(self, key: bytes) -> Any:
        """Return the value of `key`, of any type, or None."""
        keyspace = self.keyspace
        if keyspace.journal.batches:
            self._see(keyspace.journal.seq_of(key))
        if self.hides_expired and keyspace.is_expired(key):
            return None
        value = keyspace.db.get(key)
        if keyspace.uses is not None:
            keyspace.uses.note(key, value is not None)
        return value

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a string, or None. Raises CommandError for another type."""
        return string_of(self.lookup(key))

    def expires_ms(self, key: bytes) -> int:
        """Return the expiry time of a key that has been looked up, or 0 if it has none."""
        return self.keyspace.expires_ms(key)

    def loaded_scripts(self) -> Table:
        self._see(self.keyspace.journal.seq_of(SCRIPTS))
        return self.keyspace.scripts

    def libraries(self) -> dict[bytes, Library]:
        self._see(self.keyspace.journal.seq_of(LIBRARIES))
        return self.keyspace.libraries

    def setting(self, name: bytes) -> bytes:
        self._see(self.keyspace.journal.seq_of(SETTINGS))
        return self.keyspace.settings.get(name, b"")

    def see_all(self) -> None:
        self._see(self.keyspace.journal.last_seq)

    def _see(self, seq: int) -> None:
        if seq > self.seen:
            self.seen = seq


class Copies(View):
    """Copies of some keys, made in one step, for a read that takes several turns. No other key may be read."""

    def __init__(self, view: View, keys: list[bytes]) -> None:
        super().__init__(view.keyspace)
        self._values: dict[bytes, Any] = {}
        self._expiries: dict[bytes, int] = {}
        for key in keys:
            if key not in self._values:
                value = view.lookup(key)
                self._values[key] = value.copy() if issubclass(type(value), MUTABLE) else value
                self._expiries[key] = view.expires_ms(key)

    def lookup(self, key: bytes) -> Any:
        return self._values[key]

    def expires_ms(self, key: bytes) -> int:
        return self._expiries[key]


class Snapshot(View):
    """A database at one moment, for a read that takes several turns. Use it in a `with` statement.

    It shares the database, which saves keys for it before they change. That costs memory only for concurrent writes."""

    def __init__(
        self,
        view: View,
        *,
        keys: list[bytes] | None = None,
        copied: tuple[type, ...] = MUTABLE,
        db: Database | None = None,
    ) -> None:
        """`keys` and `copied` limit what may be read (see `Saved`). `db` defaults to the selected database."""
        super().__init__(view.keyspace, hides_expired=view.hides_expired)
        self._now_ms = view.now_ms
        self._db = view.keyspace.db if db is None else db
        self._saved = Saved(None if keys is None else set(keys), copied)
        self._may_list_deleted_keys = self._db.may_index_deleted_keys
        self._uses = None if keys is None else view.keyspace.uses  # A scan of all keys uses none of them.

    def __enter__(self) -> Snapshot:
        self._db.snapshots.append(self._saved)
        return self

    def __exit__(self, *_exception: object) -> None:
        self._db.snapshots.remove(self._saved)
        if self._saved.keys:
            self._db.garbage.append(self._saved.keys)
        if self._saved.unindexed:
            self._db.garbage.append(self._saved.unindexed)

    def lookup(self, key: bytes) -> Any:
        saved = self._saved.keys.get(key)
        value = self._db.get(key) if saved is None else saved[0]
        if self._uses is not None:
            self._uses.note(key, value is not None)
        return None if self.hides_expired and self._is_expired(key, value) else value

    def _is_expired(self, key: bytes, value: Any) -> bool:
        last_ms = value.last_expiry_ms() if isinstance(value, Collection) else 0
        return 0 < self.expires_ms(key) <= self._now_ms or 0 < last_ms <= self._now_ms

    def expires_ms(self, key: bytes) -> int:
        saved = self._saved.keys.get(key)
        return self._db.expiries.time_of(key) if saved is None else saved[1]

    def slices(
        self, start: bytes | None = None, end: bytes | None = None, *, count: int = READ_SLICE
    ) -> Iterator[list[bytes]]:
        """Yield the keys in [start, end) in order, up to `count` at a time. The snapshot must come from `indexed`."""
        return map(self.existing, self.candidates(start, end, count))

    def existing(self, keys: list[bytes]) -> list[bytes]:
        """Return those of the candidates that are in the snapshot."""
        may_differ = self._may_list_deleted_keys or self._saved.keys or (self.hides_expired and self._db.has_ttls)
        return [key for key in keys if self.lookup(key) is not None] if may_differ else keys

    def include_unmerged(self, pattern: Pattern) -> Generator[None, None, None]:
        """Make candidates of the matching keys that are not indexed yet. That is far cheaper than indexing all keys.

        Each match also pays for indexing two keys, so that patterns which match many keys complete the index."""
        db = self._db
        end = db.unmerged
        while end:
            start = max(0, end - READ_SLICE)
            matching = list((yield from pattern.select(db.unmerged_with(pattern.prefix, start, end))))
            while matching and start < db.unmerged:  # Otherwise these keys have been merged.
                keys = take_last(matching, MERGE_SLICE // 2, MERGE_SLICE_BYTES)
                db.merge_some(2 * len(keys))
                if start < db.unmerged:
                    for key in self.existing(keys):
                        self._saved.unindexed.add(key)
                if matching:
                    yield
            end = min(start, db.unmerged)
            yield

    def candidates(self, start: bytes | None, end: bytes | None, count: int = READ_SLICE) -> Iterator[list[bytes]]:
        """Like `slices`, but keys that were deleted before the snapshot, or created after it, may be among them."""
        inclusive = True, False
        while True:  # The index keeps changing, so each slice is looked up afresh.
            keys = list(islice(self._db.index.irange(start, end, inclusive), count))
            if self._saved.unindexed:
                keys = sorted({*keys, *islice(self._saved.unindexed.irange(start, end, inclusive), count)})[:count]
            if not keys:
                return
            start, inclusive = keys[-1], (False, False)
            yield keys
            if len(keys) < count:
                return


def indexed(view: View, *, copied: tuple[type, ...] = MUTABLE) -> Generator[None, None, Snapshot]:
    """Bring the index up to date in slices, and return a snapshot that can list its keys.

    Each slice also covers as many keys as have changed since the last one, so that writers cannot outrun it."""
    added = 0
    while view.keyspace.db.merge_some(MERGE_SLICE + min(added, CATCH_UP_MAX)):
        left = view.keyspace.db.unmerged
        yield
        added = max(0, view.keyspace.db.unmerged - left)
    return Snapshot(view, copied=copied)
