"""Reduces log entries to one change per key, and applies such changes to the entries of a checkpoint.

A change is the key's new string value without a TTL, None if the key was deleted, or a triple (base, edits, last):

    base    what the edits start from: a string value, None for a missing key, KEEP for the key's earlier state, or
            (source,) for the earlier state of a key that was renamed to this one
    edits   the key's effects, each packed with msgpack and without the key; large edits are an iterable of pieces
    last    None, or a final (verb, argument) that is not packed yet, because a repeat of that verb supersedes it

Packed effects take no more memory than they do in the log, however busy the key is. Only the scratch keyspace
interprets them, so this module needs no code for any value type.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from heapq import merge
from itertools import chain
from operator import itemgetter
from typing import Any, Final

import msgpack

from kvnode import versions
from kvnode.invariant import InvariantError
from kvnode.store.database import DATABASES
from kvnode.store.effects import Entry
from kvnode.store.keyspace import KEY_EFFECTS, LIBRARY_EFFECTS, MARKERS, MESSAGE_EFFECTS, SCRIPT_EFFECTS, KeySpace
from kvnode.store.setting_names import is_deletion
from kvnode.store.types.registry import effects_of
from kvnode.store.verbs import DELETIONS

Run = Iterable[tuple[bytes, Any]]
"""Pairs of key and change, sorted by key."""

KEEP: Final = True
PIECE_BYTES: Final = 64 * 1024
"""Edits are decoded and applied in pieces of this size."""
KEY_OVERHEAD_BYTES: Final = 120
TRIPLE_OVERHEAD_BYTES: Final = 260
"""The memory that each key, and in addition each triple, takes beyond its size in the log."""


class Preamble:
    """The changes to what belongs to no key: the version, identity, members, settings, libraries and scripts."""

    def __init__(self) -> None:
        self._version = 0
        self._identity = b""
        self._members: Entry | None = None
        self._settings: dict[bytes, bytes] = {}
        self._libraries: dict[bytes, Entry] = {}  # the last entry for each name
        self._scripts: set[bytes] = set()
        self._flushed_scripts = False

    def add(self, entry: Entry) -> None:
        if entry[0] == "VERSION":
            self._version = max(self._version, entry[1])
        elif entry[0] == "IDENTITY":
            self._version = max(self._version, versions.IDENTITIES, *entry[2:])
            self._identity = self._identity or entry[1]
        elif entry[0] == "MEMBERS":
            self._members = entry
        elif entry[0] == "SETTING":
            self._settings[entry[1]] = entry[2]
        elif entry[0] in LIBRARY_EFFECTS:
            self._libraries[entry[1]] = entry
        elif entry[0] == "SCRIPTLOAD":
            self._scripts.add(entry[1])
        else:
            self._scripts.clear()
            self._flushed_scripts = True

    def fold(self, before: Iterator[Entry]) -> tuple[list[Entry], Iterator[Entry]]:
        """Read the start of the previous checkpoint. Return the new preamble and that checkpoint's keys.

        Safety: below version 2 there is no preamble, because members compare checkpoint digests with release 0.2.0."""
        version, identity, scripts = self._version, self._identity, set(self._scripts)
        members = self._members
        settings = dict(self._settings)
        libraries = dict(self._libraries)
        keys: Iterator[Entry] = iter(())
        for entry in before:
            if entry[0] == "VERSION":
                version = max(version, entry[1])
            elif entry[0] == "IDENTITY":
                identity = entry[1]
            elif entry[0] == "MEMBERS":
                members = members or entry
            elif entry[0] == "SETTING":
                settings.setdefault(entry[1], entry[2])
            elif entry[0] == "FUNCTIONLOAD":
                libraries.setdefault(entry[1], entry)
            elif entry[0] != "SCRIPTLOAD":
                keys = chain([entry], before)
                break
            elif not self._flushed_scripts:
                scripts.add(entry[1])
        preamble: list[Entry] = [("VERSION", version)] if version else []
        if identity:
            preamble.append(("IDENTITY", identity))
        if members:
            preamble.append(members)
        preamble += [("SETTING", *each) for each in sorted(settings.items()) if not is_deletion(*each)]
        preamble += [libraries[name] for name in sorted(libraries) if libraries[name][0] == "FUNCTIONLOAD"]
        preamble += [("SCRIPTLOAD", source) for source in sorted(scripts)]
        return preamble, keys


class LogChanges:
    """The changes that consecutive entries make, by database. `flushed` has the databases that they emptied."""

    def __init__(self, preamble: Preamble) -> None:
        self.flushed: set[int] = set()
        self._pack = msgpack.Packer().pack  # The databases share it, because its buffer is large.
        self.databases: dict[int, KeyChanges] = {0: KeyChanges(self._pack)}
        self._preamble = preamble

    @property
    def overhead_bytes(self) -> int:
        return sum([changes.overhead_bytes for changes in self.databases.values()])

    def add(self, entries: Sequence[Entry]) -> None:
        """Add the next entries. Raises InvariantError for an unknown one."""
        first = self.databases[0]
        for entry in entries:
            verb: str = entry[0]
            if first.add(verb, entry):
                continue
            if verb == "TX":
                self.add(entry[1])
            elif verb == "IN":
                self._add_in(entry[1], entry[2])
            elif verb == "FLUSHDB":
                self._flush(0)
            elif verb == "FLUSHALL":
                for number in range(DATABASES):
                    self._flush(number)
            elif (
                verb in ("VERSION", "IDENTITY", "MEMBERS", "SETTING")
                or verb in SCRIPT_EFFECTS
                or verb in LIBRARY_EFFECTS
            ):
                self._preamble.add(entry)
            elif verb not in MARKERS and verb not in MESSAGE_EFFECTS:
                raise InvariantError(f"cannot compact entry into a checkpoint: {entry!r:.200}")

    def _add_in(self, number: int, effect: Entry) -> None:
        changes = self.databases.get(number)
        if changes is None and 0 < number < DATABASES:
            changes = self.databases[number] = KeyChanges(self._pack)
        if changes is not None and effect[0] == "FLUSHDB":
            self._flush(number)
        elif changes is None or not changes.add(effect[0], effect):
            raise InvariantError(f"cannot compact entry into a checkpoint: {('IN', number, effect)!r:.200}")

    def _flush(self, number: int) -> None:
        self.flushed.add(number)
        if number in self.databases:
            self.databases[number].clear()


class KeyChanges:
    """The changes in one database. `has_renamed` is set by a RENAME of a value that precedes them."""

    def __init__(self, pack: Callable[[Any], bytes]) -> None:
        self.has_renamed = False
        self._changes: dict[bytes, Any] = {}
        self._triples = 0
        self._pack = pack

    @property
    def overhead_bytes(self) -> int:
        """An estimate of the memory that the changes take beyond their size in the log."""
        count = len(self._changes)
        return KEY_OVERHEAD_BYTES * count + TRIPLE_OVERHEAD_BYTES * min(count, self._triples)

    def add(self, verb: str, entry: Entry) -> bool:
        """Add the next entry if it is an effect on keys, and return whether it is."""
        if verb == "SET":
            self._changes[entry[1]] = entry[2]
        elif verb in DELETIONS:
            self._changes[entry[1]] = None
        elif verb in KEY_EFFECTS:
            self._edit(verb, entry)
        elif verb == "RENAME":
            self._rename(entry[1], entry[2])
        else:
            return False
        return True

    def clear(self) -> None:
        self._changes.clear()

    def _edit(self, verb: str, entry: Entry) -> None:
        key = entry[1]
        change: Any = self._changes.get(key, KEEP)
        if type(change) is not list:
            if verb == "UPD" and type(change) is bytes:
                self._changes[key] = entry[2]
                return
            change = self._changes[key] = [change, bytearray(), None]
            self._triples += 1
        last = change[2]
        if last is not None and last[0] != verb:
            change[1] += self._pack(last)
            change[2] = None
        if verb == "EXPIREAT":
            change[2] = "EXPIREAT", entry[2]  # The literal is shared by all keys, unlike a decoded verb.
        elif verb == "UPD":
            change[2] = "UPD", entry[2]
        else:
            effect = list(entry)
            del effect[1]
            change[1] += self._pack(effect)

    def _rename(self, source: bytes, target: bytes) -> None:
        """Safety: both keys change. The source is deleted, and the target continues the source's history."""
        change: Any = self._changes.get(source, KEEP)
        if change is KEEP:
            change = [KEEP, bytearray(), None]
            self._triples += 1
        if type(change) is list and change[0] is KEEP:
            change[0] = (source,)
            self.has_renamed = True
        self._changes[target] = change
        self._changes[source] = None

    def in_order(self) -> Iterator[tuple[bytes, Any]]:
        changes = self._changes
        for key in sorted(changes):
            yield key, changes[key]


def base_of(change: Any) -> Any:
    return change if change is None or type(change) is bytes else change[0]


def pack_edits(entries: Iterable[Entry]) -> Iterator[bytes]:
    """Convert the entries of one key to edits, as they are needed."""
    for entry in entries:
        yield msgpack.packb(entry[:1] + entry[2:])


def pieces_of(edits: Any) -> Iterable[Any]:
    if type(edits) is not bytes and type(edits) is not bytearray:
        pieces: Iterable[Any] = edits
        return pieces
    view = memoryview(edits)
    return [view[at : at + PIECE_BYTES] for at in range(0, len(edits), PIECE_BYTES)]


def merge_runs(runs: Sequence[Run]) -> Iterator[tuple[bytes, list[Any]]]:
    """Yield each key with its changes, without those that a later one replaces. `runs` must be in log order."""
    key = b""
    changes: list[Any] = []
    for next_key, change in merge(*runs, key=itemgetter(0)):  # The merge is stable.
        if changes and next_key != key:
            yield key, changes
            changes = []
        elif changes and base_of(change) is not KEEP:
            changes = []
        key = next_key
        changes.append(change)
    if changes:
        yield key, changes


def fold(before: Iterator[Entry], runs: Sequence[Run], rest: Callable[[], None]) -> Iterator[Entry]:
    """Yield the entries of the state that results from a checkpoint's key entries and `runs`, which contain no renames.

    Keys are sorted, and each has the entries of `effects_of`, so the result depends only on the state."""
    scratch = _Scratch(rest)
    entry = next(before, None)
    for key, changes in merge_runs(runs):
        while entry is not None and entry[1] < key:
            yield entry
            entry = next(before, None)
        first = changes[0]
        base = base_of(first)
        while entry is not None and entry[1] == key:
            if base is KEEP:
                scratch.keyspace.apply([entry])
            entry = next(before, None)
        if len(changes) == 1 and first is base:
            if base is not None:
                yield "SET", key, base
        elif len(changes) == 1 and type(base) is bytes and not first[1] and first[2][0] == "EXPIREAT":
            yield "SET", key, base  # Most keys with a TTL get it together with their value, and need no replay.
            yield "EXPIREAT", key, first[2][1]
        else:
            for change in changes:
                scratch.apply(key, change)
            yield from scratch.take(key)
    if entry is not None:
        yield entry
        yield from before


class _Scratch:
    """A keyspace in which the changes of one key at a time are replayed."""

    def __init__(self, rest: Callable[[], None]) -> None:
        self.keyspace = KeySpace()
        self._rest = rest
        self._unpacker = msgpack.Unpacker(max_buffer_size=0)

    def apply(self, key: bytes, change: Any) -> None:
        keyspace, base = self.keyspace, base_of(change)
        if type(base) is bytes:
            keyspace.apply([("SET", key, base)])
        if change is base:
            return
        edits, last = change[1], change[2]
        if type(edits) in (bytes, bytearray) and len(edits) <= PIECE_BYTES:
            if edits:
                self._apply_piece(key, edits)
        else:
            for piece in pieces_of(edits):
                self._apply_piece(key, piece)
                self._free()
                self._rest()
        if last is not None:
            keyspace.apply([(last[0], key, last[1])])

    def _apply_piece(self, key: bytes, piece: Any) -> None:
        self._unpacker.feed(piece)
        entries: list[Entry] = []
        for effect in self._unpacker:
            effect.insert(1, key)
            entries.append(tuple(effect))
        self.keyspace.apply(entries)

    def take(self, key: bytes) -> Iterator[Entry]:
        """Yield the entries that recreate `key`, and remove it."""
        keyspace = self.keyspace
        if keyspace.lookup(key) is not None:
            yield from effects_of(key, keyspace.lookup(key), keyspace.expires_ms(key))
            keyspace.apply([("DEL", key)])
        self._free()

    def _free(self) -> None:
        """Do the deferred work that a node does between turns. Without it, deleted keys and values stay in memory."""
        while self.keyspace.merge_some() or self.keyspace.free_some():
            pass
