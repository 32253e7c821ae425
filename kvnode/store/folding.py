"""The shortest log that makes a state: what it was before, and the entries since, become it anew. Pure.

In the *shortest log* the keys are in the order of their bytes, and each has the entries of `effects_of`. So it is a
function of the state alone: whatever was folded before, in however many steps, it comes out the same.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from heapq import merge
from itertools import chain
from operator import itemgetter
from typing import Any, Final

from kvnode.invariant import InvariantError
from kvnode.store.effects import Entry
from kvnode.store.keyspace import KEY_EFFECTS, MARKERS, SCRIPT_EFFECTS, KeySpace
from kvnode.store.types.table import effects_of

Change = tuple[bytes, Any]
"""A key, and what becomes of it: another value, without a deadline; None, it goes; or a list of entries, which begins
with a SET or a DEL where nothing is left of what was there before."""

_AFRESH: Final = ("SET", "DEL")
_LAST_COUNTS: Final = frozenset(("UPD", "EXPIREAT"))


class Preamble:
    """What entries do to the state that belongs to no key: the cluster version and the loaded scripts."""

    def __init__(self) -> None:
        self._level = 0
        self._scripts: set[bytes] = set()
        self._flushed_scripts = False

    def add(self, entry: Entry) -> None:
        if entry[0] == "VERSION":
            self._level = max(self._level, entry[1])
        elif entry[0] == "SCRIPTLOAD":
            self._scripts.add(entry[1])
        else:
            self._scripts.clear()
            self._flushed_scripts = True

    def fold(self, before: Iterator[Entry]) -> tuple[list[Entry], Iterator[Entry]]:
        """Read the start of the previous checkpoint. Return the new preamble and that checkpoint's keys.

        Safety: below version 2 there is no preamble, because members compare checkpoint digests with release 0.2.0."""
        level, scripts = self._level, set(self._scripts)
        keys: Iterator[Entry] = iter(())
        for entry in before:
            if entry[0] == "VERSION":
                level = max(level, entry[1])
            elif entry[0] != "SCRIPTLOAD":
                keys = chain([entry], before)
                break
            elif not self._flushed_scripts:
                scripts.add(entry[1])
        preamble: list[Entry] = [("VERSION", level)] if level else []
        preamble += [("SCRIPTLOAD", source) for source in sorted(scripts)]
        return preamble, keys


class Changes:
    """What a run of entries does to each key. `forgets_all`: no key that was there before it is left."""

    def __init__(self, preamble: Preamble | None = None) -> None:
        """Runs that follow each other share one `preamble`."""
        self.preamble = preamble or Preamble()
        self.forgets_all = False
        self._values: dict[bytes, Any] = {}

    def __len__(self) -> int:
        return len(self._values)

    def add(self, entries: Sequence[Entry]) -> None:
        """The next ones. Raises InvariantError for an entry that is unknown."""
        values = self._values
        for entry in entries:
            verb: str = entry[0]
            if verb == "SET":
                values[entry[1]] = entry[2]
            elif verb == "DEL":
                values[entry[1]] = None
            elif verb in KEY_EFFECTS:
                self._add_to(entry)
            elif verb == "TX":
                self.add(entry[1])
            elif verb == "FLUSHALL":
                self.forgets_all = True
                values.clear()
            elif verb == "VERSION" or verb in SCRIPT_EFFECTS:
                self.preamble.add(entry)
            elif verb not in MARKERS:
                raise InvariantError(f"cannot compact entry into a checkpoint: {entry!r:.200}")

    def _add_to(self, entry: Entry) -> None:
        """To what is known of its key."""
        verb, key = entry[:2]
        before = self._values.get(key, [])
        if type(before) is not list:
            if verb == "UPD":
                self._values[key] = entry[2]
                return
            before = [_afresh(key, before)]
        if verb in _LAST_COUNTS and before and before[-1][0] == verb:
            before.pop()
        before.append(entry)
        self._values[key] = before

    def in_order(self) -> Iterator[Change]:
        """By the bytes of the keys."""
        values = self._values
        for key in sorted(values):
            yield key, values[key]


def _afresh(key: bytes, value: bytes | None) -> Entry:
    return ("DEL", key) if value is None else ("SET", key, value)


def joined(runs: Iterable[Iterable[Change]]) -> Iterator[Change]:
    """The changes of runs that follow each other, as if they were one; each run is in order."""
    found = list(runs)
    if len(found) == 1:  # most often
        yield from found[0]
        return
    last: Change | None = None
    for change in merge(*found, key=itemgetter(0)):  # of equal keys those of the earlier run first
        if last is not None and last[0] == change[0]:
            last = change[0], _one_after_the_other(change[0], last[1], change[1])
        else:
            if last is not None:
                yield last
            last = change
    if last is not None:
        yield last


def _one_after_the_other(key: bytes, first: Any, second: Any) -> Any:
    if type(second) is not list or second[0][0] in _AFRESH:
        return second
    return [*(first if type(first) is list else [_afresh(key, first)]), *second]


def fold(shortest: Iterable[Entry], changes: Iterable[Change]) -> Iterator[Entry]:
    """The shortest log of the state that another shortest log makes, and then `changes`, which are in order."""
    old = iter(shortest)
    entry = next(old, None)
    scratch = KeySpace()
    for key, change in changes:
        while entry is not None and entry[1] < key:
            yield entry
            entry = next(old, None)
        before: list[Entry] = []
        while entry is not None and entry[1] == key:
            before.append(entry)
            entry = next(old, None)
        if type(change) is list:
            yield from _replayed(scratch, key, before, change)
        elif change is not None:
            yield "SET", key, change
    if entry is not None:
        yield entry
        yield from old


def _replayed(scratch: KeySpace, key: bytes, before: list[Entry], change: list[Entry]) -> Iterator[Entry]:
    """`scratch`: an empty key space, and so again afterwards."""
    verbs = [entry[0] for entry in change]
    if verbs == ["SET", "EXPIREAT"]:  # what has a deadline is most often set with it
        yield from change
        return
    if verbs[0] in _AFRESH:
        before = []
        if verbs[0] == "DEL":
            change = change[1:]
    scratch.apply(before)
    scratch.apply(change)
    value = scratch.values.get(key)
    if value is not None:
        yield from effects_of(key, value, scratch.deadlines.get(key))
        scratch.put(key, None)
    scratch.merge_some()
