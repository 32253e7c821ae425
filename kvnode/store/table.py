"""The mapping behind keys, expiry times and collections. No operation on it pauses the node, however large it is.

A full dict is copied into a larger one all at once, which takes longer than an election timeout with millions of keys.
A large table is therefore spread over many dicts. It is also sorted, scanned and freed incrementally.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import islice
from random import Random
from sys import getrefcount
from typing import TYPE_CHECKING, Any, Final

from kvnode.store.native import mypyc_attr
from kvnode.store.scan_order import ScanOrder

if TYPE_CHECKING:
    from mypy_extensions import i64

SPREAD_MIN: Final = 1_000
"""A table with more elements than this is spread over PARTITIONS dicts."""
PARTITIONS: Final = 128
HASH_SHIFT: Final = 48
"""The upper bits of a name's hash choose its dict, because the dict itself uses the lower bits."""
SORT_SLICE: Final = 4_096
REMOVED_SHIFT: Final = 3
"""A list for random picks is dropped when more than an eighth of its names have been removed."""
FREE_SLICE: Final = 10_000
FREE_BYTES_SHIFT: Final = 11
"""Freeing 2 KiB costs about as much as freeing one small element."""
SLOT_BYTES_MAX: Final = 128
"""A dict that takes more for each element is rebuilt. Growth alone leaves at most 120."""

TABLE_BYTES: Final = 350
ELEMENT_BYTES: Final = 115
"""The memory that a table, and each of its elements, takes in addition to the names and values."""

Garbage = list[Any]
"""Dicts and lists that are no longer used. `free_some` empties them incrementally."""


@mypyc_attr(acyclic=True)
class Collection:
    """A value that changes in place. `count` is the number of its elements, and `size` is the memory of their data.

    A node may hold millions of packed values, so their classes have slots, and no header for the cycle collector."""

    __slots__ = ("count", "size")

    def __init__(self) -> None:
        self.count = 0
        self.size = 0

    def footprint(self) -> int:
        """Return the bytes that the value counts for, in constant time and from the contents alone."""
        raise NotImplementedError

    def unpacked_bytes(self) -> int:
        """Estimate the memory of the objects that a read of all elements creates, because they are stored packed."""
        return 0

    def first_expiry_ms(self) -> int:
        """Return when the first element expires, or 0 if none has a TTL."""
        return 0

    def last_expiry_ms(self) -> int:
        """Return when the last element expires, or 0 if one has no TTL."""
        return 0

    def copy(self) -> Collection:
        """Return a value with the same contents that later changes do not affect."""
        raise NotImplementedError


@mypyc_attr(acyclic=True)
class Map(Collection):
    """Maps names to values, which are never None. It is a `Table`, or a packed value (types/tables.py)."""

    __slots__ = ()

    def get(self, name: bytes) -> Any:
        raise NotImplementedError

    def put(self, name: bytes, value: Any) -> Any:
        """Set an element, or remove it if `value` is None. Return the old value, which undoes the change."""
        raise NotImplementedError

    def cut(self, start: Any, count: int) -> list[Any]:
        """Remove `count` consecutive elements of an ordered table, and return them as tuples of value and name.

        `start` is a rank in a sorted set, and a name in a sorted table. Raises IndexError if there are too few."""
        raise NotImplementedError

    def copy(self) -> Map:
        raise NotImplementedError

    def pick(self, random: Random) -> bytes:
        raise NotImplementedError

    def unpacked(self) -> Table:
        """Return the elements as a table for reading, which is valid until the next change."""
        raise NotImplementedError

    def for_lookups(self, count: int) -> Map:
        """Return this map or `unpacked`, whichever is faster for `count` calls of `get`."""
        return self

    def sorted_items(self) -> list[Any]:
        """Return alternating names and values, sorted by name."""
        return self.unpacked().sorted_items()

    def sorted_slices(self) -> Iterator[list[Any]]:
        """Yield `sorted_items` in slices, which take a few milliseconds and may be empty.

        The first step copies the references, so the table may change afterwards."""
        if self.count <= SORT_SLICE:
            yield self.sorted_items()
            return
        table = self.copy().unpacked()
        for names in sorted_names(table.dicts):
            yield table.items_of(names)

    def names(self) -> list[bytes]:
        """Return a new list of all names, in any order."""
        return [name for dict_ in self.unpacked().dicts for name in dict_]


class _Candidates:
    """The names of one dict in a list, for random picks.

    Safety: `names` has each name of the dict exactly once. Its other names are in `removed`."""

    def __init__(self, dict_: dict[bytes, Any]) -> None:
        self.names = list(dict_)
        self.removed: set[bytes] = set()

    def update(self, name: bytes, is_added: bool) -> bool:
        """Note that a name was added or removed. Return False once so many are removed that a new list is better."""
        if not is_added:
            self.removed.add(name)
        elif name in self.removed:
            self.removed.remove(name)
        else:
            self.names.append(name)
        return len(self.removed) <= len(self.names) >> REMOVED_SHIFT

    def pick(self, random: Random) -> bytes:
        while True:
            name = self.names[int(random.random() * len(self.names))]
            if name not in self.removed:
                return name


class Table(Map):
    """A Map that spreads its items over several dicts as it grows, so that no resize pauses the node."""

    def __init__(self, garbage: Garbage, items: dict[bytes, Any] | None = None) -> None:
        """`items` makes a read-only table, whose `size` is not computed."""
        self.garbage = garbage
        self.dicts: list[dict[bytes, Any]] = [{} if items is None else items]
        self.count = 0 if items is None else len(items)
        self.size = 0
        self._mask: i64 = 0
        self._order: ScanOrder | None = None
        self._candidates: list[_Candidates | None] | None = None  # for each dict, from the first pick on

    def __del__(self) -> None:
        # Only the last reference may trigger this. A value that left its key may live on in the journal or a snapshot.
        if self._mask or self.size >> FREE_BYTES_SHIFT > FREE_SLICE:
            self.garbage += self.dicts
        if self._candidates is not None:
            self.garbage += [each.names for each in self._candidates if each is not None]
        self._drop_order()

    def footprint(self) -> int:
        return TABLE_BYTES + ELEMENT_BYTES * self.count + self.size

    def _dict_of(self, name: bytes) -> dict[bytes, Any]:
        hash_: i64 = hash(name)  # A machine word avoids allocating an integer object.
        return self.dicts[(hash_ >> HASH_SHIFT) & self._mask]

    def get(self, name: bytes) -> Any:
        return self._dict_of(name).get(name)

    def put(self, name: bytes, value: Any) -> Any:
        dict_ = self._dict_of(name)
        old = dict_.get(name)
        if value is not None:
            dict_[name] = value
            if old is None:
                self.size += len(name) + memory_of(value)
                self._count_changed(name, 1)
            else:
                self.size += memory_of(value) - memory_of(old)
        elif old is not None:
            del dict_[name]
            _shrink(dict_)
            self.size -= len(name) + memory_of(old)
            self._count_changed(name, -1)
        return old

    def _count_changed(self, name: bytes, by: int) -> None:
        self.count += by
        if self._order is not None and self._order.touch(name) > self.footprint():
            self._drop_order()  # Its pending names now take more memory than the table.
        if self._candidates is not None:
            number = (hash(name) >> HASH_SHIFT) & (PARTITIONS - 1)
            candidates = self._candidates[number]
            if candidates is not None and not candidates.update(name, by > 0):
                self._candidates[number] = None
        if not self._mask and self.count > SPREAD_MIN:
            self._spread(PARTITIONS)
        elif self._mask and self.count < SPREAD_MIN // 2:
            self._spread(1)

    def _new_dict(self) -> dict[bytes, Any]:
        return {}

    def _spread(self, partitions: int) -> None:
        old, self.dicts = self.dicts, [self._new_dict() for _ in range(partitions)]
        self._mask = partitions - 1
        self._candidates = None
        for dict_ in old:
            for name, value in dict_.items():
                self._dict_of(name)[name] = value

    def copy(self) -> Table:
        """Return a table of the same class that shares the names and values.

        The copy is freed in one step, as it was made. Otherwise copies could pile up faster than they are freed."""
        copy = type(self)([])
        copy.dicts = [dict_.copy() for dict_ in self.dicts]
        copy.count, copy.size, copy._mask = self.count, self.size, self._mask
        return copy

    def unpacked(self) -> Table:
        return self

    def items_of(self, names: list[bytes]) -> list[Any]:
        """Return these names, each followed by its value."""
        items: list[Any] = []
        for name in names:
            items.append(name)
            items.append(self.get(name))
        return items

    def sorted_items(self) -> list[Any]:
        return self.items_of(sorted(self.names()))

    def pick(self, random: Random) -> bytes:
        """Return a uniformly random name, in amortized constant time. The table must not be empty."""
        position = random.randrange(self.count)
        if not self._mask:
            return next(islice(self.dicts[0], position, None))
        number = 0
        while position >= len(self.dicts[number]):
            position -= len(self.dicts[number])
            number += 1
        if self._candidates is None:
            self._candidates = [None for _ in self.dicts]
        candidates = self._candidates[number]
        if candidates is None:
            candidates = self._candidates[number] = _Candidates(self.dicts[number])
        return candidates.pick(random)

    def page(self, place: int, count: int, bytes_max: int) -> tuple[list[bytes], int] | None:
        """Return a page of a scan (see `ScanOrder.page`), or None if the order needs more calls to catch up."""
        if self._order is None:
            self._order = ScanOrder(self.dicts)
        return None if self._order.update_some(self.get) else self._order.page(place, count, bytes_max)

    def _drop_order(self) -> None:
        if self._order is not None:
            self.garbage += self._order.lists()
            self._order = None


def _shrink(dict_: dict[bytes, Any]) -> None:
    """Release the slots of removed elements, which a dict keeps. It stays the same object, for scans that hold it."""
    count = len(dict_)
    if (count < 8 or not count & 7) and dict_.__sizeof__() > SLOT_BYTES_MAX * (count + 2):
        kept = dict(dict_.items())  # `copy` may keep the slots too.
        dict_.clear()
        dict_.update(kept)


def sorted_names(dicts: Iterable[dict[bytes, Any]]) -> Iterator[list[bytes]]:
    """Yield the names in a table's dicts in order, in slices that may be empty. Each dict is read in one step."""
    runs: list[list[bytes]] = []
    work = 0
    for dict_ in dicts:
        runs.append(sorted(dict_))
        work += len(dict_)
        if work > SORT_SLICE:
            work = 0
            yield []
    # The first run is a random sample of the names, so its elements divide all runs into ranges of similar size.
    step = SORT_SLICE // len(runs)
    starts = [0] * len(runs)
    for pivot in [*runs[0][step::step], None]:
        names: list[bytes] = []
        for number, run in enumerate(runs):
            end = len(run) if pivot is None else bisect_left(run, pivot, starts[number])
            names += run[starts[number] : end]
            starts[number] = end
        yield sorted(names)
    while runs:
        if len(runs.pop()) > SPREAD_MIN:  # Freeing all runs in one step would take long too.
            yield []


def memory_of(value: Any) -> int:
    """Return the bytes that a value counts for. The result depends on the content alone, so all members agree on it."""
    if isinstance(value, bytes):
        return len(value)
    if isinstance(value, Collection):
        return value.footprint()
    return len(value) if isinstance(value, bytearray) else 0


def memory_to_read(value: Any) -> int:
    """Estimate the memory that it takes to copy and return a whole value."""
    return 2 * memory_of(value) + (value.unpacked_bytes() if isinstance(value, Collection) else 0)


def _is_last_in_use(garbage: Garbage) -> bool:
    """Safety: A container is emptied only if nothing else refers to it.

    A long read may still iterate over the parts of a value that is gone. Compiled code even drops a local variable
    after its last use. A new list gives the reference count of an unused container, which depends on the build."""
    garbage.append([])
    unused = getrefcount(garbage[-1])
    del garbage[-1]
    return getrefcount(garbage[-1]) > unused


def free_some(garbage: Garbage, budget: int = FREE_SLICE) -> bool:
    """Free about `budget` elements, and return whether any are left."""
    while garbage and budget > 0:
        if _is_last_in_use(garbage):
            del garbage[-1]
            continue
        container = garbage.pop()
        while container and budget > 0:
            freed = container.popitem()[1] if isinstance(container, dict) else container.pop()
            if type(freed) is tuple and len(freed) == 3 and freed[0] == "IN":  # An effect outside database 0.
                freed = freed[2]
            if type(freed) is list or (type(freed) is tuple and len(freed) > 8):  # An effect may have many fields.
                budget -= len(freed)
            elif not isinstance(freed, Collection):
                budget -= memory_of(freed) >> FREE_BYTES_SHIFT
            elif isinstance(container, dict):  # A list of journal steps mostly refers to tables that live on.
                budget -= min(freed.count, SPREAD_MIN)
            budget -= 1
        if container:
            garbage.append(container)
    return bool(garbage)
