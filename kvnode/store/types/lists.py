"""Lists: elements in the order of their insertion. No list is empty."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

from kvnode import versions
from kvnode.reply import CommandError
from kvnode.store.contents import Contents
from kvnode.store.effects import Effect, Entry, existing, split
from kvnode.store.sequence import SEQUENCE_BYTES, Deque
from kvnode.store.types.interface import WRONG_TYPE, ValueType

LIST_SLICE: Final = 10_000
"""The elements that are read or removed in one step, which takes about a millisecond."""
SPARSE_SHIFT: Final = 5
"""If at most one in 32 elements of a range is removed, each is removed singly. The journal then holds only those."""


def list_of(value: Any) -> Deque | None:
    """Return a key's value if it is a list or None. Raises CommandError for another type."""
    if value is None or type(value) is Deque:
        return value
    raise CommandError(WRONG_TYPE)


def _checked(value: Any) -> Deque:
    if type(value) is not Deque:
        raise TypeError("the value is not a list")
    return value


def _push(contents: Contents, key: bytes, elements: Any, is_left: bool) -> int:
    """Return the new length."""
    if not elements:
        raise ValueError("there is no element to push")
    value = contents.lookup(key)
    if value is None:
        list_ = Deque(contents.garbage)
        list_.splice(0, 0, elements)
        contents.created_bytes += SEQUENCE_BYTES  # This saves the second journal step that `create` would need.
        contents.put(key, list_)
    else:
        list_ = _checked(value)
        contents.splice(key, list_, 0 if is_left else list_.count, 0, elements)
    return list_.count


def _replace(contents: Contents, key: bytes, list_: Deque, at: int, count: int, elements: Any) -> Any:
    """Return the removed elements."""
    if at == 0 and count == list_.count and not elements:
        contents.put(key, None)
        return list_.read(0, count)
    return contents.splice(key, list_, at, count, elements)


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
    _replace(contents, entry[1], _checked(existing(contents, entry)), entry[2], entry[3], entry[4:])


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
    if not list_.count:
        contents.put(key, None)


class ListType(ValueType):
    def dump(self, value: Any) -> Iterator[list[bytes]]:
        return _checked(value).slices(0, value.count, LIST_SLICE)

    def load(self, key: bytes, items: Iterable[bytes]) -> Iterator[Entry]:
        return split("RPUSH", key, items)

    def extent(self, value: Any) -> tuple[int, int]:
        return value.count, value.size

    def encoding(self, value: Any) -> str:
        return "quicklist"


_LSPLICE: Final = Effect(_lsplice, "key index:int count:int elements", repeated=1, version=versions.COLLECTIONS)
_LSPLICE.form = "bnn"  # A splice that only removes has no elements.

LIST: Final[ListType] = ListType(
    "list",
    (Deque,),
    {
        "LPUSH": Effect(_lpush, "key elements", repeated=1, version=versions.COLLECTIONS),
        "RPUSH": Effect(_rpush, "key elements", repeated=1, version=versions.COLLECTIONS),
        "LPOP": Effect(_lpop, "key count:int", version=versions.COLLECTIONS),
        "RPOP": Effect(_rpop, "key count:int", version=versions.COLLECTIONS),
        "LSPLICE": _LSPLICE,
        "LREM": Effect(_lrem, "key index:int count:int", version=versions.RANGE_REMOVALS),
    },
)
