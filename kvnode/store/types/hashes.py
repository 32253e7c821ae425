"""Hashes: fields and their values. No hash is without fields."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, islice
from operator import itemgetter
from random import Random
from typing import Any, Final

from kvnode.reply import CommandError
from kvnode.store.contents import Contents
from kvnode.store.effects import Entry
from kvnode.store.scan_order import ScanOrder, place_of
from kvnode.store.types.interface import Effect, ValueType, existing
from kvnode.store.values import (
    SPREAD_MIN,
    WRONG_TYPE,
    Elements,
)

ENTRY_BYTES: Final = 64 * 1024
PAIR_BYTES: Final = 10  # what msgpack puts before a field and its value, at most


class Hash(Elements):
    def earlier(self, before: dict[Any, Any]) -> Any:
        return EarlierHash(self, before)

    @property
    def is_large(self) -> bool:
        """Whether to go through all fields takes so long that it is done in slices."""
        return bool(self._mask) and len(self) > SPREAD_MIN

    def all(self) -> dict[bytes, bytes]:
        """Of a hash that is not large."""
        found: dict[bytes, bytes] = {}
        for dict_ in self.dicts():
            found.update(dict_)
        return found

    def pick(self, random: Random) -> tuple[bytes, bytes]:
        """One of its fields, and the value: each is as likely."""
        number = random.randrange(len(self))
        for dict_ in self._dicts:
            if number < len(dict_):
                break
            number -= len(dict_)
        field: bytes = next(islice(dict_, number, None))
        return field, dict_[field]

    def update_order(self) -> bool:
        """Before a page is read. True: there is more to do, call again."""
        return self._in_order().update_some()

    def page(self, place: int, count: int, bytes_max: int) -> tuple[list[bytes], int]:
        """Fields in the order of HSCAN, see there; and the place where the next page begins."""
        return self._in_order().page(place, count, bytes_max)

    def _in_order(self) -> ScanOrder:
        if self._order is None:
            if not self._mask:
                self._spread()  # later the order would still look at the one dict
            self._order = ScanOrder(self.shared(), [])
        return self._order


class EarlierHash(Hash):
    """What a hash was before some of its fields changed. It is not to be changed itself."""

    def __init__(self, now: Hash, before: dict[Any, Any]) -> None:
        """`before`: what these fields were, None where there was none."""
        super().__init__([])
        self._now = now
        self._before = before

    def get(self, key: Any) -> Any:
        return self._before[key] if key in self._before else self._now.get(key)

    def __contains__(self, key: Any) -> bool:
        return self.get(key) is not None

    def __len__(self) -> int:
        now = self._now
        return len(now) + sum([(was is not None) - (field in now) for field, was in self._before.items()])

    @property
    def is_large(self) -> bool:
        return self._now.is_large or len(self._before) > SPREAD_MIN

    def dicts(self) -> list[dict[Any, Any]]:
        before = self._before
        same = [{field: value for field, value in dict_.items() if field not in before} for dict_ in self._now.dicts()]
        return [*same, {field: was for field, was in before.items() if was is not None}]

    def update_order(self) -> bool:
        return self._now.update_order()

    def page(self, place: int, count: int, bytes_max: int) -> tuple[list[bytes], int]:
        now, before = self._now, self._before
        fields, end = now.page(place, count, bytes_max)
        fields = [field for field in fields if field not in before or before[field] is not None]
        gone = [field for field, was in before.items() if was is not None and field not in now]
        return fields + [field for field in gone if place <= place_of(field) < end], end


def hash_of(value: Any) -> Hash | None:
    """None where there is none. Raises CommandError for another type."""
    if value is None or isinstance(value, Hash):
        return value
    raise CommandError(WRONG_TYPE)


def _hset(contents: Contents, entry: Entry) -> None:
    key = entry[1]
    value = contents.values.get(key)
    if value is None:
        value = Hash(contents.garbage)
        contents.put(key, value)
    contents.put_elements(key, value, [(entry[i], entry[i + 1]) for i in range(2, len(entry), 2)])


def _hdel(contents: Contents, entry: Entry) -> None:
    """The key goes with its last field."""
    key = entry[1]
    value = existing(contents, entry)
    contents.put_elements(key, value, [(field, None) for field in entry[2:]])
    if not len(value):
        contents.put(key, None)


def _dump(value: Hash) -> list[bytes]:
    """Each field and its value, in the order of the fields' bytes."""
    pairs = sorted([pair for dict_ in value.dicts() for pair in dict_.items()], key=itemgetter(0))
    return list(chain.from_iterable(pairs))


def _load(key: bytes, items: list[bytes]) -> Iterator[Entry]:
    """HSETs of up to ENTRY_BYTES each."""
    if len(items) % 2:
        raise ValueError("hash field has no value")
    start = size = 0
    for at in range(0, len(items), 2):
        more = len(items[at]) + len(items[at + 1]) + PAIR_BYTES
        if size and size + more > ENTRY_BYTES:
            yield ("HSET", key, *items[start:at])
            start, size = at, 0
        size += more
    yield ("HSET", key, *items[start:])


def _size(value: Hash) -> int:
    return sum([sum(map(len, dict_)) + sum(map(len, dict_.values())) for dict_ in value.dicts()])


_EFFECTS: Final = {
    "HSET": Effect(_hset, "bbb", repeated=2, level=1),
    "HDEL": Effect(_hdel, "bb", repeated=1, level=1),
}
HASH: Final = ValueType("hash", (Hash, EarlierHash), _EFFECTS, _dump, _load, _size)
