"""Visits every key of this node, in slices, to find what fills the memory and which keys are queues.

A sample alone would miss one huge key among millions, so the census looks at the type and size of every value. Only
the costly step, grouping by prefix, uses a sample. That has every large key, and every nth of the others.

A queue that nothing identifies is still a long list or sorted set, so the census keeps the longest of those too.

Writes continue meanwhile, so the result is not a snapshot.
"""

from __future__ import annotations

from collections.abc import Iterator
from heapq import nlargest
from itertools import islice
from typing import Any, Final, NamedTuple

from kvnode.access.patterns import PatternSet
from kvnode.node.cache.rules import CacheRules
from kvnode.node.usage.backlog import depth_of
from kvnode.node.usage.libraries import OTHER, QUEUE_CLASSES, Queue, candidates, may_be_other_queue, queues_in
from kvnode.node.usage.prefixes import Group, Key, group_by_prefix
from kvnode.store.database import Database
from kvnode.store.execution.slicing import Work
from kvnode.store.keyspace import KeySpace
from kvnode.store.table import memory_of
from kvnode.store.types.lists import LIST
from kvnode.store.types.registry import type_name, type_of
from kvnode.store.types.sorted_sets import SORTED_SET

SAMPLE_KEYS: Final = 10_000
"""The size of the sample, which the databases share in proportion to their keys."""
DATABASE_SAMPLE_KEYS_MIN: Final = 1_000
LARGEST_MAX: Final = 10
QUEUES_MAX: Final = 100
LONGEST_MAX: Final = 10
LENGTH_MIN: Final = 10
"""The census keeps ten lists and ten sorted sets, if they have at least ten elements."""
BATCH_KEYS: Final = 500
"""The values of a batch stay in the CPU's cache between the passes over them."""
DICT_STRIDE: Final = 16
"""Each dict of a database has a random share of its keys, so a large one is sampled in only every 16th dict."""
SKIMMED_KEYS_MAX: Final = 50_000
"""A larger dict is copied and then examined in slices, which takes longer in all but has shorter steps."""
SAMPLED_WORK: Final = 10
QUEUE_WORK: Final = 50


class DatabaseUsage(NamedTuple):
    """`keys` and `memory` are exact, and `groups` come from `sampled_keys` of the keys."""

    number: int
    keys: int
    memory: int
    sampled_keys: int
    groups: list[Group]


class Census:
    """One pass over the keys. Its results are complete when `run` has ended.

    It holds no database between slices. After a flush, it would otherwise free all those keys in one step."""

    def __init__(self, keyspace: KeySpace, rules: CacheRules, declared: PatternSet | None) -> None:
        self.databases: list[DatabaseUsage] = []
        self.largest: list[Key] = []
        self.queues: dict[Queue, int] = {}  # the deepest queues, with their depths
        self.longest: dict[str, list[tuple[int, Queue]]] = {LIST.name: [], SORTED_SET.name: []}  # with their lengths
        self.is_sampled = False
        self._keyspace = keyspace
        self._rules = rules
        self._declared = declared
        self._lengths_min: dict[type, int] = dict.fromkeys((*LIST.classes, *SORTED_SET.classes), LENGTH_MIN)
        self._largest_bytes_min = 0  # A smaller value cannot be among the largest.
        # The state for the current database
        self._number = 0
        self._sample: list[Key] = []
        self._stride = self._dict_stride = 1
        self._large_bytes = 0  # A value of this size is always in the sample.
        self._visited = 0

    @property
    def _db(self) -> Database:
        db = self._keyspace.databases.get(self._number)
        return Database([]) if db is None else db

    def run(self) -> Work:
        for number in sorted(self._keyspace.databases):
            self._number = number
            yield from self._visit_database()
            count, memory = self._db.count, self._db.memory
            groups = yield from group_by_prefix(self._sample)
            if count:
                self.databases.append(DatabaseUsage(number, count, memory, len(self._sample), groups))
                self.is_sampled |= self._stride * self._dict_stride > 1
        self._sample = []

    def _visit_database(self) -> Work:
        wanted = max(DATABASE_SAMPLE_KEYS_MIN, SAMPLE_KEYS * self._db.count // max(1, len(self._keyspace)))
        self._sample, self._visited = [], 0
        self._dict_stride = DICT_STRIDE if self._db.count >= DICT_STRIDE * wanted else 1
        self._stride = max(1, self._db.count // (wanted * self._dict_stride))
        self._large_bytes = 2 * self._db.memory // wanted
        for at in range(len(self._db.dicts)):
            if at >= len(self._db.dicts):  # Nearly all keys were deleted, and the rest are now in one dict.
                self.largest = [key for key in self.largest if key.database != self._number]
                self._largest_bytes_min = 0
                yield from self._visit_database()
                return
            is_sampled = at % self._dict_stride == 0
            batches = self._batches(self._db.dicts[at], is_sampled)
            yield len(self._db.dicts[at])
            while batches:
                yield from self._visit(*batches.pop(), is_sampled)

    def _batches(self, dict_: dict[bytes, Any], is_sampled: bool) -> list[tuple[list[bytes], list[Any]]]:
        """Copy the keys and values that need a visit. Most dicts have none, which saves a cache miss for each key."""
        takes_all = is_sampled or len(dict_) > SKIMMED_KEYS_MAX
        rest, taken = iter(dict_.values()), {}
        for start in range(0, len(dict_), BATCH_KEYS):
            values = list(islice(rest, BATCH_KEYS))
            if takes_all or self._may_have_large_value_or_queue(values):
                taken[start] = values
        keys = list(dict_) if taken else []
        return [(keys[start : start + BATCH_KEYS], values) for start, values in taken.items()]

    def _may_have_large_value_or_queue(self, values: list[Any]) -> bool:
        classes = set(map(type, values))
        if not classes.isdisjoint(QUEUE_CLASSES):
            return True
        return max(_sizes(values, classes)) >= min(self._large_bytes, self._largest_bytes_min)

    def _visit(self, keys: list[bytes], values: list[Any], is_sampled: bool) -> Work:
        classes = set(map(type, values))
        sizes = list(_sizes(values, classes))
        size_max = max(sizes)
        weights: dict[int, int] = {}  # by the positions of the sampled keys
        if is_sampled:
            positions = range(-self._visited % self._stride, len(keys), self._stride)
            weights = dict.fromkeys(positions, self._stride * self._dict_stride)
            self._visited += len(keys)
        if size_max >= self._large_bytes:
            weights |= {at: 1 for at, size in enumerate(sizes) if size >= self._large_bytes}
        self._sample += [self._describe(keys[at], values[at], weight) for at, weight in weights.items()]
        if size_max >= self._largest_bytes_min:
            places = nlargest(LARGEST_MAX, range(len(keys)), key=sizes.__getitem__)
            self._add_largest([self._describe(keys[at], values[at]) for at in places])
        yield len(keys) + SAMPLED_WORK * len(weights)
        if not classes.isdisjoint(QUEUE_CLASSES):
            for key, value in candidates(keys, values, self._lengths_min, self._declared):
                queues = queues_in(self._number, self._db, key, value)
                for queue in queues:
                    self._add_queue(queue)
                    yield QUEUE_WORK
                if not queues and type(value) in self._lengths_min:
                    self._add_other(Queue(self._number, OTHER, key), value)
                yield SAMPLED_WORK

    def _describe(self, name: bytes, value: Any, weight: int = 1) -> Key:
        has_ttl = self._db.expiries.time_of(name) > 0
        is_cache = self._rules.is_declared and self._rules.covers(self._number, name, has_ttl)
        return Key(memory_of(value), self._number, name, type_name(value), has_ttl, is_cache, weight)

    def _add_largest(self, keys: list[Key]) -> None:
        self.largest = nlargest(LARGEST_MAX, self.largest + keys)
        if len(self.largest) == LARGEST_MAX:
            self._largest_bytes_min = self.largest[-1].value_bytes + 1

    def _add_other(self, queue: Queue, value: Any) -> None:
        if self._declared is not None and self._declared.matches(queue.name) and may_be_other_queue(queue.name):
            self._add_queue(queue)
        elif value.count >= self._lengths_min[type(value)]:
            kind = type_of(value)
            longest = self.longest[kind.name] = nlargest(LONGEST_MAX, [*self.longest[kind.name], (value.count, queue)])
            if len(longest) == LONGEST_MAX:
                self._lengths_min.update(dict.fromkeys(kind.classes, longest[-1][0] + 1))

    def _add_queue(self, queue: Queue) -> None:
        if queue.separator:
            self.queues.pop(queue, None)  # The equal queue that is there may lack the separator.
        self.queues.setdefault(queue, depth_of(queue, self._db))
        if len(self.queues) > 2 * QUEUES_MAX:
            self.queues = dict(nlargest(QUEUES_MAX + 1, self.queues.items(), key=lambda each: each[1]))


def _sizes(values: list[Any], classes: set[type]) -> Iterator[int]:
    return map(len if classes == {bytes} else memory_of, values)
