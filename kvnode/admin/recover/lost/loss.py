"""The removed elements of one key.

type     an element's name             its value
string   None                          the string
hash     the field                     the value, and the expiry time as text or None
set      the member                    None
zset     the member                    the score as text
list     its Rank (list_replay.py)     the element
stream   a table and a name in it      as in XLOAD; STREAM_HEADER has the operands of XSETID
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, groupby
from operator import itemgetter
from typing import Any

from kvclient.migration.pieces import HASH, LIST, SET, STREAM, STRING, ZSET
from kvnode.admin.recover.lost.earlier import DIGEST_BYTES, digest_of
from kvnode.admin.recover.values import ENTRIES
from kvnode.store.effects import Entry, split

STREAM_HEADER = -1, b""


def elements_of(effects: Sequence[Entry]) -> dict[Any, Any]:
    """Return the elements of any value but a list, from its effects in a checkpoint."""
    found: dict[Any, Any] = {}
    for verb, _, *fields in effects:
        if verb == "SET":
            found[None] = fields[0]
        elif verb == "HSET":
            found |= {name: (value, None) for name, value in _pairs(fields)}
        elif verb == "HEXPIREAT":
            found |= {name: (found[name][0], time) for name, time in _pairs(fields)}
        elif verb == "SADD":
            found |= dict.fromkeys(fields)
        elif verb == "ZADD":
            found |= {member: score for score, member in _pairs(fields)}
        elif verb == "XSETID":
            found[STREAM_HEADER] = fields
        else:
            found |= {(fields[0], name): value for name, value in _pairs(fields[1:])}
    return found


def _pairs(fields: list[Any]) -> Iterator[tuple[Any, Any]]:
    return zip(fields[::2], fields[1::2], strict=True)


def effects_from(type: bytes, key: bytes, elements: dict[Any, Any]) -> list[Entry]:
    """The reverse of `elements_of`."""
    if type == STRING:
        return [("SET", key, elements[None])]
    items = sorted(elements.items(), key=itemgetter(0))
    if type in (LIST, SET):
        return [*split("RPUSH" if type == LIST else "SADD", key, map(itemgetter(type == LIST), items))]
    if type == ZSET:
        return [*split("ZADD", key, chain.from_iterable(map(reversed, items)), 2)]
    if type == HASH:
        times = sorted(((name, time) for name, (_, time) in items if time), key=lambda each: int(each[1]))
        values = chain.from_iterable((name, value) for name, (value, _) in items)
        return [*split("HSET", key, values, 2), *split("HEXPIREAT", key, chain.from_iterable(times), 2)]
    effects: list[Entry] = [("XSETID", key, *elements[STREAM_HEADER])]
    for table, rows in groupby(items[1:], key=lambda item: item[0][0]):
        flat = chain.from_iterable((name[1], value) for name, value in rows)
        effects += [("XLOAD", key, table, *each[2:]) for each in split("XLOAD", key, flat, 2)]
    return effects


class Loss:
    """What the undone entries removed from a key, and has not come back.

    `type` is b"" until something is lost. `is_whole` says that the key itself was deleted, and `seqs` which entry
    removed each element."""

    def __init__(self) -> None:
        self.type = b""
        self.expires_ms = 0
        self.is_whole = False
        self.elements: dict[Any, Any] = {}
        self.seqs: dict[Any, int] = {}
        self.was_recovered = False
        self.superseded = 0
        """The number of elements that clients have written or removed since."""
        self.overwritten: set[Any] = set()
        """The strings and fields that clients have set since. They stay here for the preview while the key exists."""
        self._by_digest: dict[bytes, list[Any]] = {}

    def add(self, seq: int, type: bytes, expires_ms: int, elements: dict[Any, Any], *, is_whole: bool) -> None:
        """Add removed elements. Unless it was overwritten, each keeps its first value, and the key its first type."""
        if not self.elements:
            self.type, self.is_whole = type, False
        if type != self.type or (type == STREAM and self.is_whole):
            return
        if not self.is_whole:
            self.expires_ms, self.is_whole = expires_ms, is_whole
        self._by_digest = {}
        for name, value in elements.items():
            # A stream's header and groups must be recent enough for all its entries.
            if name not in self.elements or name in self.overwritten or (type == STREAM and name[0] != ENTRIES):
                self.elements[name], self.seqs[name] = value, seq
                self.overwritten.discard(name)

    def overwrite(self, type: bytes, names: Iterable[Any]) -> None:
        if type == self.type:
            self.overwritten.update(self.elements.keys() & names)

    def supersede(self, type: bytes, names: Iterable[Any]) -> None:
        for name in names if type == self.type else ():
            if name in self.elements:
                del self.elements[name]
                self.superseded += 1

    def drop_overwritten(self) -> None:
        """Forget the overwritten elements, because their key is gone and can no longer keep them out."""
        self.supersede(self.type, self.overwritten)
        self.overwritten = set()

    def cancel(self, digests: bytes | None, was_undone: Callable[[int], bool]) -> None:
        """Forget what a recovery has written. `was_undone` tells whether that one undid the entry with a given seq."""
        before = len(self.elements)
        if digests is None or self.type in (STRING, STREAM):
            self.elements = {name: value for name, value in self.elements.items() if not was_undone(self.seqs[name])}
            if self.type == STREAM and STREAM_HEADER not in self.elements:
                self.elements = {}
        else:
            if not self._by_digest:
                for name, value in self.elements.items():
                    self._by_digest.setdefault(digest_of(value if self.type == LIST else name), []).append(name)
            counts = Counter(digests[at : at + DIGEST_BYTES] for at in range(0, len(digests), DIGEST_BYTES))
            for digest, count in counts.items():
                equal = self._by_digest.get(digest, ())
                for name in [name for name in equal if name in self.elements and was_undone(self.seqs[name])][:count]:
                    del self.elements[name]
        self.was_recovered |= len(self.elements) < before
