"""The base of hashes, sets and sorted sets. It moves a value between its packed form (packed.py) and a `Table`."""

from __future__ import annotations

from random import Random
from typing import Any, Final

from kvnode.reply import CommandError
from kvnode.store.contents import Contents
from kvnode.store.effects import Effect
from kvnode.store.native import mypyc_attr
from kvnode.store.table import Garbage, Map, Table, memory_of
from kvnode.store.types.interface import WRONG_TYPE, ValueType
from kvnode.store.types.packed import (
    CREATED_BYTES,
    PACKED_BYTES,
    SEPARATOR,
    SMALL,
    STAYS_PACKED,
    UNPACKED_BYTES,
    escape,
    find,
)

_NO_GARBAGE: Final[Garbage] = []
_EMPTY: Final = Table(_NO_GARBAGE)
_last_search: Final[list[tuple[bytes, bytes, int]]] = [(b"", b"", -1)]
"""The data, the name and the offset. A command usually looks an element up just before its effect does."""


@mypyc_attr(acyclic=True)
class PackedMap(Map):
    """The base of small hashes, sets and sorted sets, which keep all their elements in `data`."""

    __slots__ = ("data",)

    def __init__(self, data: bytes = SEPARATOR, count: int = 0, size: int = 0) -> None:
        self.data = data
        self.count = count
        self.size = size

    def items(self) -> dict[bytes, Any]:
        """Return the elements in a new dict."""
        raise NotImplementedError

    def large_footprint(self) -> int:
        """Return the footprint of a `Table` with these elements."""
        raise NotImplementedError

    def footprint(self) -> int:
        return PACKED_BYTES + len(self.data) if SMALL.allows(self.count, self.size) else self.large_footprint()

    def unpacked_bytes(self) -> int:
        return UNPACKED_BYTES * self.count

    def copy(self) -> Map:
        return type(self)(self.data, self.count, self.size)

    def unpacked(self) -> Table:
        return Table(_NO_GARBAGE, self.items())

    def for_lookups(self, count: int) -> Map:
        return self if self.are_few(count) else self.unpacked()

    def are_few(self, count: int) -> bool:
        """Return whether searching for `count` elements is faster than unpacking all."""
        return count <= 3 + (self.count >> 4)

    def search(self, name: bytes, after: bytes, end: int) -> int:
        """Return the offset of the separator before a name that is followed by `after` in `data[:end]`, or -1."""
        if len(name) > self.size:
            return -1
        last = _last_search[0]
        if last[0] is self.data and last[1] is name:
            return last[2]
        offset: int = find(self.data, b"%b%b%b" % (SEPARATOR, escape(name), after), 0, end)
        _last_search[0] = self.data, name, offset
        return offset

    def name_at(self, position: int) -> bytes:
        raise NotImplementedError

    def pick(self, random: Random) -> bytes:
        return self.name_at(random.randrange(self.count))


class TableType(ValueType):
    """The base of the ValueTypes of hashes, sets and sorted sets.

    `table_class` is the class of the type's large values, and `packed_classes` are the others. No value is empty.

    A change of form puts a new object under the key, so the journal and long reads keep the old one."""

    def __init__(
        self, name: str, table_class: type[Table], packed_classes: tuple[type, ...], effects: dict[str, Effect]
    ) -> None:
        self._table_class = table_class
        self._packed_class = packed_classes[0]
        super().__init__(name, (table_class, *packed_classes), effects)

    def pack(self, items: dict[bytes, Any], size: int) -> PackedMap:
        """Return the packed form of elements whose data has `size` bytes."""
        raise NotImplementedError

    def _has(self, value: Any) -> bool:
        class_ = type(value)
        return class_ is self._packed_class or class_ is self._table_class or class_ in self.classes

    def check(self, value: Any) -> None:
        """Raise CommandError if the value has another type."""
        if value is not None and not self._has(value):
            raise CommandError(WRONG_TYPE)

    def read(self, value: Any) -> Map:
        """Return a value for reading, or an empty table for None. Raises CommandError for another type."""
        self.check(value)
        return _EMPTY if value is None else value

    def checked(self, value: Any) -> Map:
        """Return the value that an effect changes."""
        if not self._has(value):
            raise TypeError(f"the value is not a {self.name}")
        return value  # type: ignore[no-any-return]

    def write(self, contents: Contents, key: bytes, names: tuple[bytes, ...], values: tuple[Any, ...]) -> int:
        """Set elements, or remove those whose value is None. Return the change in the number of elements."""
        value = contents.lookup(key)
        if value is None:
            contents.created_bytes += CREATED_BYTES
            return self._replace(contents, key, None, _updated({}, names, values))
        table = self.checked(value)
        before = table.count
        is_packed = type(value) is not self._table_class
        if is_packed and not _changes_in_place(value, names, values):
            return self._replace(contents, key, table, _updated(value.items(), names, values)) - before
        for i in range(len(names)):
            contents.put_element(key, table, names[i], values[i])
        self.shrink(contents, key, table)
        return table.count - before

    def shrink(self, contents: Contents, key: bytes, table: Map) -> None:
        """Delete a value that has become empty, or pack one that has become small."""
        if not table.count:
            contents.put(key, None)
        elif SMALL.allows(table.count, table.size) and type(table) is self._table_class:
            self._replace(contents, key, table, table.unpacked().dicts[0])

    def _replace(self, contents: Contents, key: bytes, old: Map | None, items: dict[bytes, Any]) -> int:
        new = self.build(contents.garbage, items, old) if items else None
        if old is not None and isinstance(new, Table):
            contents.create(key, new)
        else:
            contents.put(key, new)
        return len(items)

    def build(self, garbage: Garbage, items: dict[bytes, Any], old: Map | None) -> Map:
        """Return a value with these elements, which takes the place of `old`."""
        size = 0
        for name, value in items.items():
            size += len(name) + memory_of(value)
        if SMALL.allows(len(items), size):
            return self.pack(items, size)
        table = self._table_class(garbage)
        for name, value in items.items():
            table.put(name, value)
        return table

    def extent(self, value: Any) -> tuple[int, int]:
        table = self.read(value)
        return table.count, table.size


def _changes_in_place(packed: PackedMap, names: tuple[bytes, ...], values: tuple[Any, ...]) -> bool:
    size = packed.size
    for i in range(len(names)):
        size += len(names[i]) + memory_of(values[i])
    return packed.are_few(len(names)) and STAYS_PACKED.allows(packed.count + len(names), size)


def _updated(items: dict[bytes, Any], names: tuple[bytes, ...], values: tuple[Any, ...]) -> dict[bytes, Any]:
    for i in range(len(names)):
        if values[i] is None:
            items.pop(names[i], None)
        else:
            items[names[i]] = values[i]
    return items
