"""Lists: elements in the order of their insertion. No list is empty."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

from kvnode import versions
from kvnode.reply import CommandError
from kvnode.store.contents import Contents
from kvnode.store.effects import AFTER_KEY, Effect, Entry, existing, split
from kvnode.store.native import mypyc_attr
from kvnode.store.sequence import Deque, ListValue
from kvnode.store.types.interface import WRONG_TYPE, ValueType
from kvnode.store.types.packed import (
    CREATED_BYTES,
    PACKED_BYTES,
    SEPARATOR,
    SMALL,
    STAYS_PACKED,
    UNPACKED_BYTES,
    escape,
    offset_of,
    pack,
    unpack,
)

LIST_SLICE: Final = 10_000
"""The elements that are read or removed in one step, which takes about a millisecond."""
SPARSE_SHIFT: Final = 5
"""If at most one in 32 elements of a range is removed, each is removed singly. The journal then holds only those."""


@mypyc_attr(acyclic=True)
class PackedList(ListValue):
    __slots__ = ("data",)

    def __init__(self, data: bytes, count: int, size: int) -> None:
        self.data = data
        self.count = count
        self.size = size

    def footprint(self) -> int:
        return PACKED_BYTES + len(self.data) if SMALL.allows(self.count, self.size) else super().footprint()

    def unpacked_bytes(self) -> int:
        return UNPACKED_BYTES * self.count

    def copy(self) -> ListValue:
        return PackedList(self.data, self.count, self.size)

    def _offset(self, position: int, count: int) -> int:
        if position < 0 or count < 0 or position + count > self.count:
            raise IndexError("the range is outside the list")
        return offset_of(self.data, len(self.data) - 1, self.count, position)

    def _is_escaped(self) -> bool:
        return len(self.data) > self.size + self.count + 1

    def read(self, start: int, stop: int) -> list[bytes]:
        return unpack(self.data, self._offset(start, stop - start), stop - start, self._is_escaped())

    def splice(self, at: int, count: int, added: Any) -> list[bytes]:
        start = self._offset(at, count)
        removed = self._remove(start, self._offset(at + count, 0), count) if count else []
        if len(added) == 1 and (at == 0 or at == self.count):  # Pushes are faster without slices.
            item: bytes = added[0]
            if at:
                self.data = b"%b%b%b" % (self.data, escape(item), SEPARATOR)
            else:
                self.data = b"%b%b%b" % (SEPARATOR, escape(item), self.data)
            self.count += 1
            self.size += len(item)
        elif added:
            self.data = b"%b%b%b" % (self.data[:start], pack(added), self.data[start + 1 :])
            self.count += len(added)
            self.size += sum(map(len, added))
        return removed

    def _remove(self, start: int, end: int, count: int) -> list[bytes]:
        """Remove the `count` items between the separators at two offsets."""
        data, is_escaped = self.data, self._is_escaped()
        removed = [data[start + 1 : end]] if count == 1 and not is_escaped else unpack(data, start, count, is_escaped)
        self.data = data[: start + 1] if end == len(data) - 1 else data[:start] + data[end:] if start else data[end:]
        self.count -= count
        for item in removed:
            self.size -= len(item)
        return removed


def list_of(value: Any) -> ListValue | None:
    """Return a key's value if it is a list or None. Raises CommandError for another type."""
    if value is None or isinstance(value, ListValue):
        return value
    raise CommandError(WRONG_TYPE)


def _checked(value: Any) -> ListValue:
    if not isinstance(value, ListValue):
        raise TypeError("the value is not a list")
    return value


def _size_of(elements: tuple[bytes, ...]) -> int:
    size = 0
    for element in elements:
        size += len(element)
    return size


def _deque_of(contents: Contents, elements: Any) -> Deque:
    list_ = Deque(contents.garbage)
    list_.splice(0, 0, elements)
    return list_


def _push(contents: Contents, key: bytes, elements: tuple[bytes, ...], is_left: bool) -> int:
    """Return the new length."""
    if not elements:
        raise ValueError("there is no element to push")
    value = contents.lookup(key)
    if value is None:
        count, size = len(elements), _size_of(elements)
        contents.created_bytes += CREATED_BYTES
        is_small = SMALL.allows(count, size)
        contents.put(key, PackedList(pack(elements), count, size) if is_small else _deque_of(contents, elements))
        return count
    list_ = _with_space(contents, key, _checked(value), elements)
    contents.splice(key, list_, 0 if is_left else list_.count, 0, elements)
    return list_.count


def _with_space(contents: Contents, key: bytes, list_: ListValue, added: tuple[bytes, ...]) -> ListValue:
    """Return the list, or its replacement in the large form if the added elements need that."""
    if isinstance(list_, PackedList) and not STAYS_PACKED.allows(
        list_.count + len(added), list_.size + _size_of(added)
    ):
        list_ = _deque_of(contents, list_.read(0, list_.count))
        contents.create(key, list_)
    return list_


def _shrink(contents: Contents, key: bytes, list_: ListValue) -> None:
    """Delete a list that has become empty, or pack one that has become small."""
    if not list_.count:
        contents.put(key, None)
    elif isinstance(list_, Deque) and SMALL.allows(list_.count, list_.size):
        contents.put(key, PackedList(pack(list_.read(0, list_.count)), list_.count, list_.size))


def _replace(contents: Contents, key: bytes, list_: ListValue, at: int, count: int, elements: Any) -> Any:
    """Return the removed elements."""
    if at == 0 and count == list_.count and not elements:
        contents.put(key, None)
        return list_.read(0, count)
    removed = contents.splice(key, list_, at, count, elements)
    _shrink(contents, key, list_)
    return removed


def _lpush(contents: Contents, entry: Entry) -> int:
    return _push(contents, entry[1], entry[:1:-1], True)


def _rpush(contents: Contents, entry: Entry) -> int:
    return _push(contents, entry[1], entry[2:], False)


def _lpop(contents: Contents, entry: Entry) -> Any:
    _, key, count = entry
    return _replace(contents, key, _checked(existing(contents, entry)), 0, count, ())


def _rpop(contents: Contents, entry: Entry) -> Any:
    _, key, count = entry
    list_ = _checked(existing(contents, entry))
    return _replace(contents, key, list_, list_.count - count, count, ())


def _lsplice(contents: Contents, entry: Entry) -> None:
    list_ = _with_space(contents, entry[1], _checked(existing(contents, entry)), entry[4:])
    _replace(contents, entry[1], list_, entry[2], entry[3], entry[4:])


def _lrem(contents: Contents, entry: Entry) -> None:
    """The first element of the range is the one to remove, so that the entry need not hold it."""
    _, key, at, count = entry
    list_ = _checked(existing(contents, entry))
    elements = list_.read(at, at + count)
    unwanted = elements[0]
    matches = elements.count(unwanted)
    if matches > count >> SPARSE_SHIFT:
        contents.splice(key, list_, at, count, [element for element in elements if element != unwanted])
    else:
        offset = -1
        for removed in range(matches):
            offset = elements.index(unwanted, offset + 1)
            contents.splice(key, list_, at + offset - removed, 1, ())
    _shrink(contents, key, list_)


class ListType(ValueType):
    def dump(self, value: Any) -> Iterator[list[bytes]]:
        return _checked(value).slices(0, value.count, LIST_SLICE)

    def load(self, key: bytes, items: Iterable[bytes]) -> Iterator[Entry]:
        return split("RPUSH", key, items)

    def extent(self, value: Any) -> tuple[int, int]:
        return value.count, value.size

    def encoding(self, value: Any) -> str:
        return "quicklist"


_LSPLICE: Final = Effect(
    _lsplice,
    "key index:int count:int elements",
    repeated=1,
    version=versions.COLLECTIONS,
    adds=slice(4, None),
    removes_count=True,
)
_LSPLICE.form = "bnn"  # A splice that only removes has no elements.

LIST: Final[ListType] = ListType(
    "list",
    (Deque, PackedList),
    {
        "LPUSH": Effect(_lpush, "key elements", repeated=1, version=versions.COLLECTIONS, adds=AFTER_KEY),
        "RPUSH": Effect(_rpush, "key elements", repeated=1, version=versions.COLLECTIONS, adds=AFTER_KEY),
        "LPOP": Effect(_lpop, "key count:int", version=versions.COLLECTIONS, removes_count=True),
        "RPOP": Effect(_rpop, "key count:int", version=versions.COLLECTIONS, removes_count=True),
        "LSPLICE": _LSPLICE,
        "LREM": Effect(_lrem, "key index:int count:int", version=versions.RANGE_REMOVALS, removes_count=True),
    },
)
