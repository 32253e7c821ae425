"""Lists the flushes and deletions in a log.

The log does not say which client removed something. Entries therefore count as one burst if they follow each other
closely, are of the same Kind, and their keys have the same prefix. That separates a mistake from the application's
routine.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from heapq import heappop, heappush
from itertools import chain, islice

from kvnode import versions
from kvnode.admin.history.history import History
from kvnode.admin.recover.finding.flushes import CacheUse, flush_name
from kvnode.admin.recover.finding.removals import BULK, REMOVING, Effects, Removal, removed_by
from kvnode.admin.recover.finding.selection import Name, Scope, Undone, stem_of
from kvnode.admin.recover.finding.sketch import Sketch
from kvnode.store.effects import Entry, unwrap
from kvnode.store.verbs import added_by, effects_in, key_of, removed_count, value_type

KEY_MS, PAUSE_MS_MAX = 250, 3000
"""Each removed key or element extends its burst by KEY_MS, to at most PAUSE_MS_MAX after that removal."""
LARGE = 100
LISTED_MAX, ROUTINE_LISTED_MAX = 5, 2
"""The limit for flushes, and for the deletions of each size."""
SPANS_MAX, ELEMENT_SPANS_MAX = 10, 500
"""The ranges of seqs in a command. For deleted keys, --deletions-only can skip the entries in between instead."""
PARTS_MAX, SMALL_KEPT_MAX = 10, 1000
"""The small deletions that are listed with a large one, and those that wait for a large one to end."""
STEMS_MAX = 3
EVICTED_PREFIXES_MAX = 1000
CAPPED_MAX = 1000
"""An entry that adds to a key and removes up to this many elements from it keeps it at its usual length."""
_PREFIX = re.compile(rb"[A-Za-z_{][A-Za-z_{}-]{0,39}[:/.]")
_STEM = re.compile(rb"[^:]+:")


class Kind(Enum):
    KEYS = auto()
    BATCHES = auto()
    """Each entry deletes many keys or a large one. A small deletion just afterward may be the application's."""
    ROUTINE = auto()
    """Each entry deletes a few keys and writes others, as when a job finishes."""
    ELEMENTS = auto()
    LOWEST = auto()
    """Each entry removes the lowest members of a sorted set, as a scheduler does with the jobs that are due."""
    FEW_ELEMENTS = auto()
    """Each entry removes a few elements. The burst is listed if their key is not refilled meanwhile."""
    UNCLEAR_LIST = auto()
    UNCLEAR_ZSET = auto()
    """Each entry deletes one such key in an older log, where a range removal or a rename may look the same."""
    EVICTED = auto()
    """Collections with one prefix were evicted, and may have been queues. The span has all evictions in the log."""


@dataclass(slots=True)
class Deletion:
    """A flush, or a burst of entries that deleted `keys` keys and removed `elements` elements."""

    spans: list[range]
    """Between two of these, another entry has removed something. Above `spans_max`, the last has such entries too."""
    time_ms: int
    flush: str = ""
    kind: Kind = Kind.KEYS
    pattern: bytes | None = None
    """A pattern that all its keys match."""
    example: Name = (0, b"")
    stems: dict[bytes, Name] = field(default_factory=dict)
    """The first deleted key with each of the first few stems."""
    largest: Name = (0, b"")
    """The key that lost the most elements in one entry."""
    has_several: bool = False
    """Other keys have lost elements too."""
    keys: int = 0
    elements: int = 0
    weight: int = 0
    """An estimate of all keys and elements that are gone."""
    others: int = 0
    """The number of other entries that removed something meanwhile."""
    pushed: int = 0
    """How many elements lists got meanwhile, if its kind is LOWEST."""
    is_cache: bool = False
    last_ms: int = 0
    parts: list[Deletion] = field(default_factory=list)
    """The small deletions at the same time."""
    has_routine: bool = False
    has_dequeues: bool = False
    """Another entry removed a few elements just before one of its own, as when a job is dequeued and then deleted."""

    @property
    def is_unclear(self) -> bool:
        return self.kind in (Kind.UNCLEAR_LIST, Kind.UNCLEAR_ZSET)

    @property
    def is_scheduling(self) -> bool:
        """Whether it looks like a scheduler that takes due jobs, and enqueues them in later entries."""
        return 0 < self.elements <= self.pushed

    @property
    def is_usual(self) -> bool:
        return self.is_cache or self.is_scheduling or self.kind in (Kind.ROUTINE, Kind.FEW_ELEMENTS)

    def adopt(self, others: Iterable[Deletion]) -> None:
        near = (
            each for each in others if self.time_ms - KEY_MS < each.last_ms and each.time_ms < self.last_ms + KEY_MS
        )
        self.parts += islice(near, PARTS_MAX - len(self.parts))

    @property
    def spans_max(self) -> int:
        return SPANS_MAX if self.keys else ELEMENT_SPANS_MAX

    @property
    def is_exact(self) -> bool:
        return len(self.spans) <= self.spans_max and (self.has_routine or not self.has_dequeues)

    @property
    def undone(self) -> Undone:
        """The entries for its command.

        Safety: The entries in between may be workers' steps, and undoing those would repeat finished jobs."""
        if self.is_exact:
            return Undone(tuple(self.spans), evicted=self.kind is Kind.EVICTED)
        return Undone(
            (range(self.spans[0].start, self.spans[-1].stop),), deletions_only=bool(self.keys) and not self.has_routine
        )


def recent_deletions(source: History, scope: Scope, report: Callable[[int], None]) -> tuple[list[Deletion], int]:
    """Return the latest deletions of each size in log order, and the number of those that are left out.

    Safety: A mistake can have small parts, such as a queue's schedule. Those at the time of a listed large deletion are
    listed too, however many the application has made since."""
    latest: dict[tuple[object, ...], list[Deletion]] = {}
    small: deque[Deletion] = deque(maxlen=SMALL_KEPT_MAX)
    total = 0
    for deletion in _Finder(source, scope).deletions(report):
        if deletion.kind is Kind.FEW_ELEMENTS and deletion.weight < (BULK if scope.pattern is None else 1):
            continue
        total += 1
        own_kind = deletion.kind if deletion.is_unclear or deletion.kind is Kind.EVICTED else None
        sizes = deletion.weight >= LARGE and not deletion.is_usual, deletion.weight >= BULK
        group = bool(deletion.flush), own_kind, deletion.is_usual, *sizes
        similar = sorted([*latest.get(group, ()), deletion], key=lambda each: each.spans[-1].stop)
        latest[group] = similar[-(ROUTINE_LISTED_MAX if deletion.is_usual else LISTED_MAX) :]
        if deletion.is_usual or deletion.flush or deletion.kind is Kind.EVICTED:
            continue
        if deletion.weight >= BULK:
            deletion.adopt(small)
        else:
            small.append(deletion)
            for large in chain.from_iterable(latest.values()):
                large.adopt([deletion] * (large.weight >= BULK and not large.is_usual))
    shown = {id(part): part for each in chain.from_iterable(latest.values()) for part in (each, *each.parts)}
    return sorted(shown.values(), key=lambda each: each.spans[0].start), total - len(shown)


@dataclass(slots=True)
class _Burst:
    """A deletion that later entries may still join. `number` counts the entries with removals up to its last one."""

    deletion: Deletion
    number: int
    open_until_ms: int = 0
    most_elements: int = 0

    def add_entry(self, seq: int, number: int) -> None:
        deletion, spans = self.deletion, self.deletion.spans
        others, self.number = number - self.number - 1, number
        deletion.others += others
        start = seq if not spans or (others and len(spans) <= deletion.spans_max) else spans.pop().start
        spans.append(range(start, seq + 1))

    def add_elements(self, elements: dict[Name, int]) -> None:
        deletion = self.deletion
        for name, count in elements.items():
            deletion.has_several |= bool(deletion.elements) and name != deletion.largest
            deletion.elements += count
            if count > self.most_elements:
                self.most_elements, deletion.largest = count, name


class _Finder:
    """One pass over a log."""

    def __init__(self, source: History, scope: Scope) -> None:
        self._source, self._scope = source, scope
        self._sketch = Sketch(source.end_ms)
        self._bursts: dict[tuple[Kind, bytes | None], _Burst] = {}
        self._draining: dict[Name, Deletion] = {}
        self._scheduling: dict[bytes | None, Deletion] = {}
        """The open bursts of LOWEST."""
        self._dequeues: dict[bytes | None, int] = {}
        """The last entry of each open burst of FEW_ELEMENTS, until a deletion adopts it."""
        self._last_dequeue: tuple[int, bytes | None] = 0, None
        """The number and the pattern of the latest of those."""
        self._ends: list[tuple[int, int, tuple[Kind, bytes | None]]] = []
        """A heap with one item for each open burst: a time before which it does not end, its first seq and its id."""
        self._number = self._time_ms = 0
        self._cache = CacheUse()
        self._shows_causes = False
        self._evictions = range(0)
        self._evicted: dict[bytes | None, Deletion] = {}

    def deletions(self, report: Callable[[int], None]) -> Iterator[Deletion]:
        for block in self._source.state.blocks() if self._source.state else ():
            self._apply([*map(unwrap, block)])
        for record in self._source.records():
            report(record.size)
            self._time_ms = record.time_ms
            yield from self._end(self._due())
            may_remove = REMOVING.search(record.raw)
            for seq, effects in enumerate(map(effects_in, record.entries), record.first_seq):
                if may_remove:
                    yield from self._add_removal(seq, effects)
                if effects and effects[0][1][0] == "EVICT":
                    self._add_eviction(seq, (effects[0][0], key_of(effects[0][1])))
                self._apply(effects)
                if self._draining or self._scheduling:
                    self._count_additions(effects)
        yield from self._end([*self._bursts])
        yield from (replace(deletion, spans=[self._evictions]) for deletion in self._evicted.values())

    def _apply(self, effects: Effects) -> None:
        self._sketch.apply(effects)
        self._cache.apply(effects)
        for _, (verb, *operands) in () if self._shows_causes else effects[:2]:
            if verb == "VERSION" or (verb == "IDENTITY" and len(operands) > 1):
                self._shows_causes |= operands[-1] >= versions.DELETION_CAUSES

    def _add_removal(self, seq: int, effects: Effects) -> Iterator[Deletion]:
        """Add an entry, and yield the deletions that it ends."""
        removal = removed_by([each for each in effects if not self._sketch.is_expiry(*each, self._time_ms)])
        if flush := flush_name(removal.flushed, self._scope):
            if is_cache := self._cache.is_cache(removal.flushed):
                self._number += 1
            else:
                yield from self._end([*self._bursts])
                self._ends.clear()
            yield Deletion([range(seq, seq + 1)], self._time_ms, flush, is_cache=is_cache)
        elif removal.keys or removal.elements:
            yield from self._add(seq, removal, effects)

    def _count_additions(self, effects: Effects) -> None:
        for db, effect in effects:
            if count := len(added_by(effect)):
                if deletion := self._draining.get((db, key_of(effect))):
                    deletion.weight -= count
                for deletion in self._scheduling.values() if value_type(effect) == "list" else ():
                    deletion.pushed += count * (deletion.example[0] == db)

    def _add_eviction(self, seq: int, name: Name) -> None:
        """Note an eviction, and list it if the key was a collection.

        The data of a queue's jobs may have been evicted before or after it, and usually shares its first word."""
        self._evictions = range(self._evictions.start or seq, seq + 1)
        if self._scope.has(*name) and (elements := self._sketch.size(name)):
            stem = _STEM.match(name[1])
            pattern = exact_pattern(stem[0] if stem else name[1])
            pattern = pattern and pattern + b"*" * bool(stem)
            if pattern in self._evicted or len(self._evicted) < EVICTED_PREFIXES_MAX:
                new = Deletion([], self._time_ms, kind=Kind.EVICTED, pattern=pattern, example=name)
                deletion = self._evicted.setdefault(pattern, new)
                deletion.keys += 1
                deletion.weight += elements

    def _due(self) -> Iterator[tuple[Kind, bytes | None]]:
        while self._ends and self._ends[0][0] < self._time_ms:
            _, seq, id = heappop(self._ends)
            if id not in self._bursts:
                continue
            if (until_ms := self._bursts[id].open_until_ms) < self._time_ms:
                yield id
            else:
                heappush(self._ends, (until_ms, seq, id))

    def _end(self, ids: Iterable[tuple[Kind, bytes | None]]) -> Iterator[Deletion]:
        for id in ids:
            deletion = self._bursts.pop(id).deletion
            if deletion.kind is Kind.FEW_ELEMENTS:
                self._draining.pop(deletion.example, None)
                self._dequeues.pop(id[1], None)
            elif deletion.kind is Kind.LOWEST:
                self._scheduling.pop(id[1], None)
            if not deletion.keys and not deletion.has_several and deletion.pattern:
                # Safety: Workers remove elements from other keys with the same prefix.
                deletion.pattern = exact_pattern(deletion.largest[1]) or deletion.pattern
            yield deletion

    def _add(self, seq: int, removal: Removal, effects: Effects) -> Iterator[Deletion]:
        keys = [name for name in removal.keys if self._scope.has(*name)]
        removed = {} if removal.is_handover else removal.elements
        elements = {name: count for name, count in removed.items() if self._scope.has(*name)}
        self._number += bool(keys or elements)
        elements = {
            name: count for name, count in elements.items() if name not in removal.written or count > CAPPED_MAX
        }
        elements |= {name: length for name in keys if (length := self._sketch.size(name, "list"))}
        weight = sum(elements.values()) + sum(max(1, self._sketch.size(name)) for name in keys if name not in elements)
        is_routine = weight < BULK and bool(removal.written)
        if not keys and (not elements or is_routine):
            return
        names = keys or [*elements]
        pattern = _pattern_of(names, is_own=not keys or weight >= BULK)
        if keys:
            kind = Kind.ROUTINE if is_routine else self._kind_of_deletion([*removal.keys], weight, pattern)
        else:
            kind = self._kind_of_removal(weight, pattern, effects)
        id = kind, pattern if self._scope.pattern is None or not keys else None
        # Safety: A scheduler empties its key again and again, and the mistake may be only the last of those entries.
        if (open := self._bursts.get(id)) and open.deletion.is_unclear and open.deletion.example == names[0]:
            yield from self._end([id])
        burst = self._burst_for(seq, *id, names[0])
        burst.add_entry(seq, self._number)
        burst.deletion.has_routine |= removal.is_routine
        if kind is Kind.FEW_ELEMENTS:
            self._dequeues[pattern], self._last_dequeue = seq, (self._number, pattern)
        elif kind is Kind.KEYS:
            self._adopt_dequeue(burst.deletion, pattern)
        burst.open_until_ms = min(
            max(burst.open_until_ms, self._time_ms) + KEY_MS * weight, self._time_ms + PAUSE_MS_MAX
        )
        deletion = burst.deletion
        deletion.keys += len(keys)
        deletion.last_ms = self._time_ms
        for name in keys[:BULK]:
            if len(deletion.stems) < STEMS_MAX:
                deletion.stems.setdefault(stem_of(name[1]), name)
        # An entry may remove one job from several keys, of which only the first is checked for additions.
        deletion.weight += elements[names[0]] if kind is Kind.FEW_ELEMENTS else weight
        deletion.is_cache &= all(self._cache.rules.covers(db, key, False) for db, key in names)
        burst.add_elements(elements)
        if elements and pattern != _pattern_of([*names, *elements], is_own=True):
            deletion.pattern = None

    def _kind_of_deletion(self, keys: list[Name], weight: int, pattern: bytes | None) -> Kind:
        if len(keys) == 1 and not self._shows_causes:
            for type, kind in ("zset", Kind.UNCLEAR_ZSET), ("list", Kind.UNCLEAR_LIST):
                if self._sketch.size(keys[0], type):
                    return kind
        has_batches = (Kind.BATCHES, pattern if self._scope.pattern is None else None) in self._bursts
        return Kind.BATCHES if weight >= BULK or (has_batches and len(keys) > 1) else Kind.KEYS

    def _kind_of_removal(self, weight: int, pattern: bytes | None, effects: Effects) -> Kind:
        is_lowest = all(self._takes_lowest(db, effect) for db, effect in effects if removed_count(effect))
        kind = Kind.LOWEST if is_lowest else Kind.ELEMENTS
        return kind if weight >= BULK or self._is_last_batch((kind, pattern), effects) else Kind.FEW_ELEMENTS

    def _takes_lowest(self, db: int, effect: Entry) -> bool:
        if effect[0] == "EMPTY":
            return self._sketch.size((db, key_of(effect)), "zset") > 0
        return bool(effect[0] == "ZREMRANGE" and effect[2] == 0)

    def _burst_for(self, seq: int, kind: Kind, pattern: bytes | None, example: Name) -> _Burst:
        id = kind, pattern
        if id not in self._bursts:
            deletion = Deletion([], self._time_ms, "", kind, pattern, example, is_cache=True)
            self._bursts[id] = _Burst(deletion, self._number - 1)
            heappush(self._ends, (self._time_ms, seq, id))
            if kind is Kind.FEW_ELEMENTS:
                self._draining[example] = deletion
            elif kind is Kind.LOWEST:
                self._scheduling[pattern] = deletion
        return self._bursts[id]

    def _adopt_dequeue(self, deletion: Deletion, pattern: bytes | None) -> None:
        if not pattern and self._last_dequeue[0] == self._number - 1:  # No prefix shows what belongs together.
            pattern = self._last_dequeue[1]
        if pattern and (seq := self._dequeues.pop(pattern, 0)):
            self._bursts[Kind.FEW_ELEMENTS, pattern].deletion.weight -= 1
            deletion.spans[0] = range(min(seq, deletion.spans[0].start), deletion.spans[0].stop)
            deletion.has_dequeues = True

    def _is_last_batch(self, id: tuple[Kind, bytes | None], effects: Effects) -> bool:
        """Return whether an entry is the short batch with which a script ends, and no worker's step."""
        burst = self._bursts.get(id)
        return burst is not None and all(
            (db, key_of(effect)) == burst.deletion.example and (count > 1 or effect[0] in ("HDEL", "SREM"))
            for db, effect in effects
            if (count := removed_count(effect))
        )


def _pattern_of(names: list[Name], *, is_own: bool) -> bytes | None:
    """Return a pattern for the keys' common prefix. With `is_own`, a single key without a prefix gets one too."""
    first = names[0][1]
    if (found := _PREFIX.match(first)) and all(key.startswith(found[0]) for _, key in names):
        return found[0] + b"*"
    return exact_pattern(first) if is_own and all(key == first for _, key in names) else None


def exact_pattern(key: bytes) -> bytes | None:
    """Return a pattern for just this key, unless it has a NUL, which a command line cannot hold."""
    return None if b"\0" in key else re.sub(rb"[*?[\\]", rb"\\\g<0>", key)
