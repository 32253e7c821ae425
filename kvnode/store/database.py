"""A database: keys with their values and expiry times, and a sorted index of the keys for KEYS, RANGE and digests.

Inserting into the index costs more than the write itself, so the index is updated lazily: when the node is idle, and
before a read that needs it. A busy node whose keys come and go, as in a cache, would still have to insert and remove
each of them to release their names. It *relists* the database instead: it empties the index, and takes the table's keys
as the unmerged ones.
"""

from __future__ import annotations

from collections import defaultdict
from typing import Any, Final

from sortedcontainers import SortedList, SortedSet

from kvnode.store.expiries import Expiries
from kvnode.store.key_batches import take_last
from kvnode.store.key_index import add_sorted, take_all
from kvnode.store.scan_order import GROUPED_START, GroupedOrder
from kvnode.store.table import Garbage, Table, free_some

DATABASES: Final = 16

MERGE_SLICE: Final = 2_000  # keys, at 2 to 4 microseconds each
MERGE_SLICE_BYTES: Final = 1024 * 1024
UNMERGED_SPARE: Final = 10 * MERGE_SLICE
REMOVED_SPARE_BYTES = 1024 * 1024
REMOVED_BYTES_PER_KEY: Final = 50
"""Deleted keys may take the spare bytes, plus this many for each existing key."""
RELIST_SLICE = 50_000  # keys, at 20 to 50 nanoseconds each
"""This and the spare bytes are not Final, so that tests can lower them."""

DATABASE_BYTES: Final = 2_000
"""The memory of an empty database."""
KEY_BYTES: Final = 140
EXPIRY_BYTES: Final = 110
"""The memory that each key, and each expiry time, takes in addition to the key and the value."""


def key_overhead(key: bytes, has_ttl: bool) -> int:
    """Return what a key counts toward `maxmemory` besides its value."""
    return KEY_BYTES + len(key) + (EXPIRY_BYTES + len(key) if has_ttl else 0)


class Saved:
    """What an open snapshot needs to know about the changes since it was taken.

    `keys` maps each changed key to its value and expiry time before the first change. `unindexed` holds keys of the
    snapshot that the index may lack.

    The snapshot reads only the keys in `wanted`, unless that is None. It reads the contents of a value that can change
    in place only if that is an instance of `copied`."""

    def __init__(self, wanted: set[bytes] | None, copied: tuple[type, ...]) -> None:
        self.wanted = wanted
        self.copied = copied
        self.keys: dict[bytes, tuple[Any, int]] = {}
        self.unindexed: Any = SortedSet()


class _Relisting:
    """`names` will have all keys once those of `dicts` are added. It may also have duplicates and deleted keys."""

    def __init__(self, dicts: list[dict[bytes, Any]], removed_bytes: int) -> None:
        self.names: list[bytes] = []
        self.dicts = list(dicts)
        self.removed_before_bytes = removed_bytes

    def list_some(self) -> bool:
        """Return whether more keys remain."""
        end = len(self.names) + RELIST_SLICE
        while self.dicts and len(self.names) < end:
            self.names.extend(self.dicts.pop())
        return bool(self.dicts)


class Database(Table):
    """Maps keys to values. Every key that is in only one of the table and `index` is in `_unmerged`."""

    def __init__(self, garbage: Garbage) -> None:
        super().__init__(garbage)
        self.expiries = Expiries(garbage)
        self.field_expiries = Expiries(garbage)
        """For each hash with field TTLs, the time at which its first field expires."""
        self.hash_expiries = Expiries(garbage)
        """For each hash whose fields all have a TTL, the time at which its last field expires."""
        self.index: Any = SortedList()
        self.snapshots: list[Saved] = []
        self._unmerged: list[bytes] = []
        self._unmerged_before = 0  # the size of `_unmerged` after the last proportional merge
        self._removed_bytes = 0  # If it is 0, the unmerged keys are distinct, and none is in the index.
        self._grouped_order: GroupedOrder | None = None
        self.relistings = 0
        """How often the index has been emptied."""
        self._relisting: _Relisting | None = None
        self._outdated: Garbage = []  # the lists that the last relisting has replaced

    def __del__(self) -> None:
        self.garbage += (self._unmerged, self.index)
        self.garbage += self._outdated
        self._stop_relisting()
        self._drop_grouped_order()
        super().__del__()

    def _new_dict(self) -> dict[bytes, Any]:
        """Return a subclass of dict, which the garbage collector always tracks and can therefore freeze.

        Before Python 3.14, a plain dict of strings is untracked. Its first stream would turn it into a new object, and
        the next automatic collection would visit all its keys."""
        return defaultdict()

    @property
    def memory(self) -> int:
        expiries = self.expiries.count + self.field_expiries.count + self.hash_expiries.count
        names = self.expiries.size + self.field_expiries.size + self.hash_expiries.size
        return self.size + KEY_BYTES * self.count + names + EXPIRY_BYTES * expiries

    @property
    def has_ttls(self) -> bool:
        return self.expiries.count > 0 or self.field_expiries.count > 0

    def is_expiry_quiet(self, now_ms: int) -> bool:
        """Return True if active expiry has nothing to do."""
        return self.expiries.is_quiet(now_ms) and self.field_expiries.is_quiet(now_ms)

    def any_expired(self, keys: list[bytes], now_ms: int) -> bool:
        """Return whether one of `keys`, or a field of one, has expired by `now_ms`."""
        return self.expiries.any_expired(keys, now_ms) or self.field_expiries.any_expired(keys, now_ms)

    def blocking_index(self, now_ms: int, *, reads_fields: bool) -> Expiries | None:
        """Return an index that may have expired data which a read of any key, or of any field, could see."""
        for index in (self.expiries, self.field_expiries if reads_fields else self.hash_expiries):
            if index.may_have_expired(now_ms):
                return index
        return None

    @property
    def unmerged(self) -> int:
        return len(self._unmerged)

    @property
    def may_index_deleted_keys(self) -> bool:
        return self._removed_bytes > 0

    def unmerged_with(self, prefix: bytes, start: int, end: int) -> list[bytes]:
        """Return the unmerged keys at these positions that have a prefix. A key keeps its position until its merge."""
        return [key for key in self._unmerged[start:end] if key.startswith(prefix)]

    def page(self, place: int, count: int, bytes_max: int) -> tuple[list[bytes], int] | None:
        if place < GROUPED_START:
            return super().page(place, count, bytes_max)
        if self._grouped_order is None:
            self._grouped_order = GroupedOrder(self._unmerged, self.index)
        return self._grouped_order.page(self.get, place, count, bytes_max)

    def _drop_grouped_order(self) -> None:
        if self._grouped_order is not None:
            self.garbage += self._grouped_order.lists()
            self._grouped_order = None

    def _count_changed(self, name: bytes, by: int) -> None:
        self._unmerged.append(name)
        if self._grouped_order is not None and self._grouped_order.touch(name) > self.footprint():
            self._drop_grouped_order()
        if by < 0:
            self._removed_bytes += KEY_BYTES + len(name)
        elif self._relisting is not None:
            self._relisting.names.append(name)
        super()._count_changed(name, by)

    def save(self, key: bytes) -> None:
        """Safety: open snapshots save a key before it changes, and copy its value if that could change in place."""
        copy: Any = None  # The snapshots share one.
        for saved in self.snapshots:
            if key not in saved.keys and (saved.wanted is None or key in saved.wanted):
                value: Any = self.get(key)
                if issubclass(type(value), saved.copied):
                    value = copy = value.copy() if copy is None else copy
                saved.keys[key] = value, self.expiries.time_of(key)

    def merge_some(self, count: int = MERGE_SLICE) -> bool:
        """Update the index for up to `count` keys, and return whether more remain."""
        added = take_last(self._unmerged, count, MERGE_SLICE_BYTES)
        if self._removed_bytes:
            keys, added = sorted(set(added)), []
            for key in keys:
                if self.get(key) is None:
                    self._unindex(key)
                else:
                    added.append(key)
            if not self._unmerged:
                self._removed_bytes = 0
        else:
            added.sort()
        if added:
            add_sorted(self.index, added)
        return bool(self._unmerged)

    def _unindex(self, key: bytes) -> None:
        """Safety: an open snapshot still finds a key that was deleted after it was taken, whether indexed or not."""
        self.index.discard(key)
        for saved in self.snapshots:
            if saved.wanted is None and key in saved.keys and saved.keys[key][0] is not None:
                saved.unindexed.add(key)

    def release_removed(self) -> bool:
        """Do a slice of work if deleted keys take too much memory. Return whether more remains."""
        if self._outdated:
            free_some(self._outdated, RELIST_SLICE)
            return True
        excess = self._removed_bytes - REMOVED_SPARE_BYTES
        is_due = excess > 1 and excess > REMOVED_BYTES_PER_KEY * self.count  # A relisting leaves 1 at least.
        if not is_due or self._is_index_in_use():
            self._stop_relisting()
            return is_due and self.merge_some()
        relisting = self._relisting = self._relisting or _Relisting(self.dicts, self._removed_bytes)
        if not relisting.list_some():
            self._outdated += (self._unmerged, take_all(self.index))
            self._unmerged, self._unmerged_before, self._relisting = relisting.names, len(relisting.names), None
            # Safety: This is never 0, because a key that was added meanwhile may be listed twice.
            self._removed_bytes = max(1, self._removed_bytes - relisting.removed_before_bytes)
            self.relistings += 1
        return True

    def _is_index_in_use(self) -> bool:
        """Safety: A read that is going through the index and the unmerged keys would miss those that move back."""
        is_grouping = self._grouped_order is not None and self._grouped_order.is_grouping
        return is_grouping or any(saved.wanted is None for saved in self.snapshots)

    def _stop_relisting(self) -> None:
        if self._relisting is not None:
            self.garbage.append(self._relisting.names)
            self._relisting = None

    def limit_unmerged(self) -> None:
        """Merge in proportion to the changes since the last call, if keys pile up despite `release_removed`."""
        added = len(self._unmerged) - self._unmerged_before
        if added > 0 and len(self._unmerged) > UNMERGED_SPARE + 2 * (self.count + len(self.index)):
            self.merge_some(min(2 * added, UNMERGED_SPARE))
        self._unmerged_before = len(self._unmerged)
