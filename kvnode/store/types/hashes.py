"""Hashes: fields with their values and expiry times."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from hashlib import blake2b
from itertools import chain
from typing import Any, Final

from kvnode import versions
from kvnode.store.contents import Contents
from kvnode.store.effects import AFTER_KEY, Effect, Entry, existing, split
from kvnode.store.native import mypyc_attr
from kvnode.store.table import ELEMENT_BYTES, TABLE_BYTES, Garbage, Map, Table
from kvnode.store.types.interface import DIGEST_BYTES, DIGEST_ITEM_BYTES, DIGEST_SLICE_BYTES, DigestPiece, length_of
from kvnode.store.types.packed import (
    EQUALS,
    SEPARATOR,
    SMALL,
    escape,
    find,
    offset_of,
    unescape,
    unpack,
)
from kvnode.store.types.sorted_sets import SORTED_SET, AnySortedSet, PackedSortedSet, SortedSet
from kvnode.store.types.tables import PackedMap, TableType

LISTPACK_FIELDS_MAX: Final = 512
LISTPACK_BYTES_MAX: Final = 64
EXPIRES_MS_MAX: Final = 2**46 - 1
"""The latest expiry time of a field, as in Redis."""
TIME_BYTES: Final = len(str(EXPIRES_MS_MAX))
PACKED_TIMES_BYTES: Final = 120
"""The memory that the expiry times of a packed hash take in addition to their string."""

_TEMPLATES: Final = [SEPARATOR + (b"%b" + EQUALS + b"%b" + SEPARATOR) * count for count in range(SMALL.count + 1)]
"""The format of a packed hash, by its number of fields."""
_FIELDS_MARK: Final = b"\xff\xff\xff\xfe"
_new_hash: Final = blake2b(digest_size=DIGEST_BYTES).copy  # Copying is twice as fast as constructing.
# Compiled code would otherwise look these methods up for each call.
_update_hash: Final[Any] = blake2b.update
_end_hash: Final[Any] = blake2b.digest
_from_bytes: Final[Any] = int.from_bytes


class FieldTimes(SortedSet):
    """Maps the fields that have a TTL to their expiry times."""

    def footprint(self) -> int:
        return super().footprint() if self.count else 0


_NO_TIMES: Final = FieldTimes([])


class Hash(Table):
    """A large hash. `times` stays when it is emptied, because the journal may refer to it."""

    times: SortedSet | None = None

    def footprint(self) -> int:
        return super().footprint() + (0 if self.times is None else self.times.footprint())

    def first_expiry_ms(self) -> int:
        return _first_expiry_ms(self)

    def last_expiry_ms(self) -> int:
        return _last_expiry_ms(self)

    def copy(self) -> Table:
        copy: Any = super().copy()
        if times_of(self).count:
            copy.times = times_of(self).copy()
        return copy  # type: ignore[no-any-return]


@mypyc_attr(acyclic=True)
class PackedHash(PackedMap):
    """A small hash in its packed form. Each element of `data` is a field, EQUALS and a value."""

    __slots__ = ()

    def large_footprint(self) -> int:
        return TABLE_BYTES + ELEMENT_BYTES * self.count + self.size

    def _is_escaped(self) -> bool:
        return len(self.data) > self.size + 2 * self.count + 1

    def _value(self, at: int, name: bytes, end: int) -> bytes:
        """Return the value of the field between the separators at two offsets."""
        if self._is_escaped():
            return unescape(self.data[at + len(escape(name)) + 2 : end])
        return self.data[at + len(name) + 2 : end]

    def get(self, name: bytes) -> Any:
        at = self.search(name, EQUALS, len(self.data))
        return None if at < 0 else self._value(at, name, find(self.data, SEPARATOR, at + 1))

    def put(self, name: bytes, value: Any) -> Any:
        data = self.data
        old: bytes | None = None
        at = self.search(name, EQUALS, len(data))
        if at < 0:
            at = end = len(data) - 1
        else:
            end = find(data, SEPARATOR, at + 1)
            old = self._value(at, name, end)
            self.count -= 1
            self.size -= len(name) + len(old)
        if value is None:
            self.data = data[:at] + data[end:]
        else:
            self.data = b"".join([data[: at + 1], escape(name), EQUALS, escape(value), data[end:]])
            self.count += 1
            self.size += len(name) + len(value)
        return old

    def name_at(self, position: int) -> bytes:
        at = offset_of(self.data, len(self.data) - 1, self.count, position)
        return unescape(self.data[at + 1 : find(self.data, EQUALS, at)])

    def sorted_items(self) -> list[Any]:
        if not self.count or self._is_escaped() or find(self.data, b"\0") >= 0:
            return super().sorted_items()
        pairs = self.data[1:-1].replace(EQUALS, b"\0").split(SEPARATOR)  # With the lowest byte, they sort by field.
        pairs.sort()
        return b"\0".join(pairs).split(b"\0")

    def items(self) -> dict[bytes, Any]:
        flat = unpack(self.data.replace(EQUALS, SEPARATOR), 0, 2 * self.count, self._is_escaped())
        return {flat[i]: flat[i + 1] for i in range(0, len(flat), 2)}


@mypyc_attr(acyclic=True)
class PackedTimes(PackedSortedSet):
    """The FieldTimes of a packed hash. They count as packed only while the hash does, which sets `is_small`."""

    __slots__ = ("is_small",)

    def __init__(self, times: PackedMap, is_small: bool) -> None:
        super().__init__(times.data, times.count, times.size)
        self.is_small = is_small

    def footprint(self) -> int:
        if not self.count:
            return 0
        return PACKED_TIMES_BYTES + len(self.data) if self.is_small else self.large_footprint()


@mypyc_attr(acyclic=True)
class PackedTimedHash(PackedHash):
    """A packed hash that has had field TTLs. Other hashes save the memory of the attribute."""

    __slots__ = ("times",)

    def __init__(self, fields: PackedMap, times: PackedMap) -> None:
        super().__init__(fields.data, fields.count, fields.size)
        self.times = PackedTimes(times, SMALL.allows(fields.count, fields.size))

    def footprint(self) -> int:
        return super().footprint() + self.times.footprint()

    def put(self, name: bytes, value: Any) -> Any:
        old = super().put(name, value)
        self.times.is_small = SMALL.allows(self.count, self.size)
        return old

    def first_expiry_ms(self) -> int:
        return _first_expiry_ms(self)

    def last_expiry_ms(self) -> int:
        return _last_expiry_ms(self)

    def copy(self) -> Map:
        return PackedTimedHash(self, self.times)

    def for_lookups(self, count: int) -> Map:
        return self  # An unpacked table would lack the times.


def _are_distinct_fields(items: tuple[bytes, ...]) -> bool:
    """Return whether `items` are one or more fields, each followed by its value, and no field occurs twice."""
    for i in range(2, len(items), 2):
        if items[i] <= items[i - 2]:  # The fields in a checkpoint are sorted, which saves hashing them.
            return len(items) == 2 * len(set(items[::2]))
    return len(items) > 0 and not len(items) & 1


def pack_plain_hash(items: tuple[bytes, ...]) -> PackedHash | None:
    """Pack alternating fields and values in one step. Return None unless they are a small hash without escapes."""
    count = len(items) >> 1
    if count >= len(_TEMPLATES) or not _are_distinct_fields(items):
        return None
    text = b"".join(items)
    if not SMALL.allows(count, len(text)) or len(escape(text)) > len(text):
        return None
    return PackedHash(_TEMPLATES[count] % items, count, len(text))


def times_of(value: Any) -> AnySortedSet:
    """Return the expiry times of any value's fields."""
    if isinstance(value, PackedTimedHash):
        return value.times
    return value.times if isinstance(value, Hash) and value.times is not None else _NO_TIMES


def _first_expiry_ms(fields: Map) -> int:
    times = times_of(fields)
    return int(times.score_at(0)) if times.count else 0


def _last_expiry_ms(fields: Map) -> int:
    times = times_of(fields)
    return int(times.score_at(times.count - 1)) if 0 < times.count == fields.count else 0


def expires_ms_of(value: Any, field: bytes) -> int:
    """Return a field's expiry time, or 0 if it has none."""
    return int(times_of(value).get(field) or 0)


def expired_count(value: Any, now_ms: int) -> int:
    return times_of(value).rank_of_score(float(now_ms), True)


# Effects


def _hset(contents: Contents, entry: Entry) -> int:
    """Return the number of new fields."""
    if len(entry) % 2:
        raise ValueError("hash field has no value")
    return _write(contents, entry[1], entry[2::2], entry[3::2])


def _hdel(contents: Contents, entry: Entry) -> None:
    existing(contents, entry)
    _write(contents, entry[1], entry[2:], (None,) * (len(entry) - 2))


def _write(contents: Contents, key: bytes, names: tuple[bytes, ...], values: tuple[bytes | None, ...]) -> int:
    had_times = contents.db.field_expiries.count > 0 and _remove_times(contents, key, names)
    added = HASH.write(contents, key, names, values)
    if had_times:
        contents.index_fields(key)
    return added


def _hexpireat(contents: Contents, entry: Entry) -> None:
    key, fields = entry[1], HASH.checked(existing(contents, entry))
    if type(fields) is PackedHash:
        fields = PackedTimedHash(fields, PackedSortedSet())
        contents.put(key, fields)
    elif isinstance(fields, Hash) and fields.times is None:
        fields.times = FieldTimes(contents.garbage)
    for i in range(2, len(entry), 2):
        if fields.get(entry[i]) is None:
            raise KeyError("the field is missing")
        contents.put_element(key, times_of(fields), entry[i], float(_parse_time(entry[i + 1])))
    contents.index_fields(key)


def _hpersist(contents: Contents, entry: Entry) -> None:
    existing(contents, entry)
    if not _remove_times(contents, entry[1], entry[2:]):
        raise ValueError("the value has no field TTLs")
    contents.index_fields(entry[1])


def _remove_times(contents: Contents, key: bytes, names: tuple[bytes, ...]) -> bool:
    """Return whether the hash had any field TTLs."""
    times = times_of(contents.lookup(key))
    if not times.count:
        return False
    for name in names:
        contents.put_element(key, times, name, None)
    return True


def _parse_time(text: bytes) -> int:
    expires_ms = int(text[: TIME_BYTES + 1])
    if not 0 < expires_ms <= EXPIRES_MS_MAX or b"%d" % expires_ms != text:
        raise ValueError("the expiry time is invalid")
    return expires_ms


# Dumps and digests


def _time_slices(times: AnySortedSet) -> Iterator[list[bytes]]:
    """Yield alternating fields and expiry times, ordered by time and then by field."""
    for pairs in times.slices(0, times.count):
        yield [part for pair in pairs for part in (pair[1], b"%d" % int(pair[0]))]


def _digest(mark: bytes, table: Map) -> Iterator[DigestPiece]:
    total = work = 0
    for dict_ in table.unpacked().dicts:
        for field, each in dict_.items():
            value = each if isinstance(each, bytes) else b"%d" % int(each)
            total += _hash_field(field, value)
            work += 2 * DIGEST_ITEM_BYTES + len(field) + len(value)
            if work > DIGEST_SLICE_BYTES:
                yield b"", work
                work = 0
    yield _encode_sum(mark, table.count, total), work


def digest_of_fields(items: tuple[bytes, ...]) -> bytes | None:
    """Return the digest of a hash from its alternating fields and values, or None if they are not distinct fields."""
    if not _are_distinct_fields(items):
        return None
    total = 0
    for i in range(0, len(items), 2):
        total += _hash_field(items[i], items[i + 1])
    return _encode_sum(_FIELDS_MARK, len(items) >> 1, total)


def _hash_field(field: bytes, value: bytes) -> int:
    hashed = _new_hash()
    _update_hash(hashed, b"%b%b%b" % (length_of(field), field, value))
    number: int = _from_bytes(_end_hash(hashed))
    return number


def _encode_sum(mark: bytes, count: int, total: int) -> bytes:
    total %= 1 << 8 * DIGEST_BYTES
    return mark + count.to_bytes(8, "big") + total.to_bytes(DIGEST_BYTES, "big")


class HashType(TableType):
    """The ValueType of hashes.

    A dump has the fields with their values. Any that have a TTL follow with their times, and then their number.

    Safety: such a dump has an odd number of items, which earlier releases refuse."""

    def pack(self, items: dict[bytes, Any], size: int) -> PackedMap:
        parts = [b"%b%b%b%b" % (SEPARATOR, escape(name), EQUALS, escape(value)) for name, value in items.items()]
        parts.append(SEPARATOR)
        return PackedHash(b"".join(parts), len(items), size)

    def build(self, garbage: Garbage, items: dict[bytes, Any], old: Map | None) -> Map:
        """Safety: the fields keep their TTLs in the new form."""
        new: Any = super().build(garbage, items, old)
        times = times_of(old)
        if times.count and isinstance(new, PackedHash):
            return PackedTimedHash(new, SORTED_SET.pack(times.unpacked().dicts[0], times.size))
        if times.count:
            new.times = FieldTimes(garbage)
            for pair in times.between(0, times.count):
                new.times.put(pair[1], pair[0])
        return new  # type: ignore[no-any-return]

    def dump(self, value: Any) -> Iterator[list[bytes]]:
        if not times_of(value).count:
            return self.read(value).sorted_slices()
        copy = value.copy()
        return chain(copy.sorted_slices(), _time_slices(copy.times), [[b"%d" % copy.times.count]])

    def load(self, key: bytes, items: Iterable[bytes]) -> Iterator[Entry]:
        fields = list(items)
        times: list[bytes] = []
        if len(fields) % 2:
            length = 2 * int(fields.pop())
            if not 0 < 2 * length <= len(fields):
                raise ValueError("the number of field TTLs is invalid")
            fields, times = fields[:-length], fields[-length:]
            if not set(times[::2]) <= set(fields[::2]) or not all(map(_parse_time, times[1::2])):
                raise ValueError("a field with a TTL is missing")
        return chain(split("HSET", key, fields, 2), split("HEXPIREAT", key, times, 2))

    def entries(self, key: bytes, value: Any) -> Iterator[Entry]:
        """Unlike `load`, this does not hold the whole dump."""
        yield from split("HSET", key, chain.from_iterable(self.read(value).sorted_slices()), 2)
        if times_of(value).count:
            yield from split("HEXPIREAT", key, chain.from_iterable(_time_slices(times_of(value))), 2)

    def digest(self, value: Any) -> Iterator[DigestPiece]:
        """Yield `ff ff ff fe`, the number of fields (8 bytes) and the sum of their hashes modulo 2^128 (16 bytes).

        A field's hash is the BLAKE2b of its length (4 bytes), the field and the value. Any expiry times follow in the
        same way, in decimal and after `ff ff ff fb`."""
        fields = self.read(value).copy()
        yield from _digest(_FIELDS_MARK, fields)
        if times_of(fields).count:
            yield from _digest(b"\xff\xff\xff\xfb", times_of(fields))

    def extent(self, value: Any) -> tuple[int, int]:
        count, size = super().extent(value)
        times = times_of(value)
        return count, size + times.size + (TIME_BYTES + 1) * times.count

    def encoding(self, value: Any) -> str:
        fields = self.read(value)
        is_small = fields.count <= LISTPACK_FIELDS_MAX and all(
            max(len(field), len(each)) <= LISTPACK_BYTES_MAX
            for dict_ in fields.unpacked().dicts
            for field, each in dict_.items()
        )
        if not is_small:
            return "hashtable"
        return "listpackex" if times_of(value).count else "listpack"


HASH: Final[HashType] = HashType(
    "hash",
    Hash,
    (PackedHash, PackedTimedHash),
    {
        "HSET": Effect(_hset, "key fields", repeated=2, version=versions.HASHES_AND_EXPIRY, adds=slice(2, None, 2)),
        "HDEL": Effect(_hdel, "key fields", repeated=1, version=versions.HASHES_AND_EXPIRY, removes=AFTER_KEY),
        "HEXPIREAT": Effect(_hexpireat, "key field_deadlines_ms", repeated=2, version=versions.FIELD_EXPIRY),
        "HPERSIST": Effect(_hpersist, "key fields", repeated=1, version=versions.FIELD_EXPIRY),
    },
)
