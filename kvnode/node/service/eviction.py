"""Eviction: near `maxmemory`, the leader deletes the cache keys that have been used least.

A *hand* passes all cache keys in each *lap*, as in the CLOCK algorithm. It lowers the use count of each key, and evicts
one whose count is 0. It moves after each turn's commands, so evictions share their record. A write that still finds no
room moves the hand itself, on its turn's budget. Among popular keys, and always under `volatile-ttl`, it evicts from a
sample of the whole cache instead. docs/internals/design/eviction.md has the reasons.

Safety: Keys are evicted only between commands, so no script or transaction sees a key vanish.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from kvnode.node.cache.hand import lap
from kvnode.node.cache.pool import VISIT_BYTES_SHIFT, Pool
from kvnode.node.cache.sizes import whole_databases
from kvnode.node.context import NodeContext
from kvnode.node.service.batches import Batches
from kvnode.node.sessions.sessions import Sessions
from kvnode.store.use_counts import LFU_USES_MAX, USES_MAX, UseCounts

TARGET_PERCENT: Final = 99
VISITS_MAX = 1_000
"""The keys that the hand passes in one slice. It is not Final, so that tests can lower it."""
SPARED_PER_EVICTION: Final = 64
PATIENCE_MAX = 30_000
"""Each eviction lets the hand spare more keys, up to this many in a row. After that, it evicts one from the pool."""
REST_MS: Final = 1_000.0
REST_MS_PER_VISIT: Final = 0.02
"""After a lap without a cache key, the hand rests until a write needs it, or for about twenty times the lap's work."""
UNMERGED_MAX: Final = 500
SAMPLE_INTERVAL_MS: Final = 1_000.0


class Eviction:
    """Evicts cache keys on the leader, and keeps every member ready to do so.

    `is_on` says that a cache is declared and the memory is limited. If not, the hot path need not call `run`."""

    def __init__(self, node: NodeContext, sessions: Sessions, batches: Batches, can_serve: Callable[[], bool]) -> None:
        self.is_on = False
        self._node = node
        self._turn = node.turn
        self._keyspace = node.keyspace
        self._evaluation = node.evaluation
        self._limit = node.evaluation.memory_limit
        self._sessions = sessions
        self._batches = batches
        self._can_serve = can_serve
        self._rules, self._bytes_max, self._term = node.cache.rules, 0, -1  # what the state below is valid for
        self._pool = Pool(node.keyspace, self._rules)
        self._ceiling = 0  # above the limit, the size up to which writes may go on
        self._lap: Iterator[tuple[int, list[bytes]]] | None = None
        self._number, self._position = 0, 0  # the hand's database, and its place in `_keys`
        self._keys: list[bytes] = []
        self._patience: int = PATIENCE_MAX  # the keys that the hand may still spare
        self._lap_visits = 0
        self._may_have_keys = False  # the lap has found a cache key, or may have missed one
        self._found_none = False  # see `_is_exhausted`
        self._rest_until_ms = 0.0
        self._whole: set[int] = set()  # the databases that need no index
        self._sample_due_ms = 0.0
        self._relistings: dict[int, int] = {}  # those of the other databases when the lap began

    def _refresh(self) -> None:
        rules, bytes_max, term = self._node.cache.rules, self._limit.bytes_max, self._node.applier.led_term
        if rules is self._rules and bytes_max == self._bytes_max and term == self._term:
            return
        self._rules, self._bytes_max, self._term = rules, bytes_max, term
        self.is_on = rules.is_declared and bytes_max > 0
        self._keyspace.uses = (self._keyspace.uses or UseCounts()) if rules.is_declared else None
        if self._keyspace.uses is not None:
            self._keyspace.uses.uses_max = LFU_USES_MAX if "lfu" in rules.orders else USES_MAX
        self._pool = Pool(self._keyspace, rules)
        self._ceiling = self._keyspace.memory - 1
        self._lap, self._keys, self._position = None, [], 0
        self._found_none, self._rest_until_ms = False, 0.0
        self._whole, self._sample_due_ms = rules.databases, 0.0

    def sweep(self) -> None:
        self._refresh()
        if self._keyspace.uses is not None:
            self._keyspace.uses.fit(len(self._keyspace))
        if self.is_on and self._turn.now_ms >= self._sample_due_ms:
            self._sample_due_ms = self._turn.now_ms + SAMPLE_INTERVAL_MS
            self._whole = whole_databases(self._keyspace, self._rules)

    def _is_exhausted(self) -> bool:
        """Safety: A write gets -OOM only if a whole lap found no cache key, and no write had room since its start."""
        return self._found_none and not self._limit.has_had_room

    def ceiling(self) -> int:
        """Return the size above which growing writes wait for evictions, or 0 if they would wait in vain."""
        self._refresh()
        if not self.is_on or self._is_exhausted() or self._sessions.are_paused:
            return 0
        has_disk_space = self._node.disk.refusal is None and self._node.raft.has_disk_space
        return max(self._bytes_max, self._ceiling) if has_disk_space else 0

    def run(self) -> None:
        """Call this after the commands of a turn."""
        self._refresh()
        if self._merge_index(UNMERGED_MAX):
            self._turn.outputs.wants_turn = True
        if self._node.raft.leading is not None and self._is_due() and self.evict_some() and self._is_due():
            self._turn.outputs.wants_turn = True

    def _is_due(self) -> bool:
        return self.is_on and self._excess() > 0 and self._turn.now_ms >= self._rest_until_ms

    def _excess(self) -> int:
        return self._keyspace.memory - self._bytes_max * TARGET_PERCENT // 100

    def _merge_index(self, unmerged_max: int) -> bool:
        """Update the sorted indexes in which the hand looks up prefixes by one slice. Return whether one is behind."""
        for number, db in self._keyspace.databases.items():
            if self._rules.prefixes and db.unmerged > unmerged_max and number not in self._whole and db.merge_some():
                return True
        return False

    def evict_some(self) -> bool:
        """Move the hand by one slice, or until the data is below the target. Return False if it cannot move now."""
        uses = self._keyspace.uses
        if uses is None or not self.is_on or not self._batches.below_uncommitted_limit:
            return False
        if not self._can_serve() or self._sessions.are_paused:
            return False
        batch_bytes_max = self._node.config.batch_bytes_max
        if self._evaluation.bytes > batch_bytes_max:
            self._batches.propose()
        excess, visits, freed = self._excess(), 0, 0
        visits_max: int = VISITS_MAX
        while freed < excess and visits < visits_max and self._evaluation.bytes <= batch_bytes_max:
            visits += 1
            if self._position < len(self._keys):
                key = self._keys[self._position]
                self._position += 1
                freed += self._visit(key, uses)
                visits += (len(key) >> VISIT_BYTES_SHIFT) + self._pool.visits
                self._pool.visits = 0
            elif not self._advance(uses):
                break
        self._lap_visits += visits
        self._turn.budget -= 1 + visits // 2
        # Far above a lowered limit, writes may use half of what is freed, so that they need not wait for all of it.
        self._ceiling = self._ceiling - freed // 2 if self._keyspace.memory > self._bytes_max else 0
        if freed:
            self._limit.on_evicted()
        self._turn.has_time()
        return True

    def _visit(self, key: bytes, uses: UseCounts) -> int:
        """Return the bytes that were freed."""
        db = self._keyspace.database(self._number)
        if db.get(key) is None or not self._node.cache.has(self._number, key):
            return 0
        self._may_have_keys, self._rest_until_ms = True, 0.0
        number = self._number
        if self._pool.is_by_expiry:
            number, key = self._pool.take(number, key, uses, self._whole)
        elif uses.take(key):
            self._patience -= 1
            if self._patience > 0:
                return 0
            number, key = self._pool.take(number, key, uses, self._whole)
        db = self._keyspace.database(number)
        self._patience, before = min(self._patience + SPARED_PER_EVICTION, PATIENCE_MAX), db.memory
        self._evaluation.evict(number, key)
        return before - db.memory

    def _advance(self, uses: UseCounts) -> bool:
        """Fetch the next keys. Return False at the end of a lap."""
        if self._lap is None:
            self._found_none, self._limit.has_had_room = self._is_exhausted(), False
            self._may_have_keys = self._merge_index(0)
            indexed = self._keyspace.databases.keys() - self._whole if self._rules.prefixes else set()
            self._relistings = {number: self._keyspace.database(number).relistings for number in indexed}
            self._lap, self._lap_visits = lap(self._keyspace, self._rules, self._whole), 0
            uses.start_lap()
        step = next(self._lap, None)
        if step is not None:
            self._number, self._keys, self._position = step[0], step[1], 0
            return True
        self._lap = None
        # Safety: A lap proves nothing if an index was emptied meanwhile.
        has_kept_index = all(self._keyspace.database(at).relistings == count for at, count in self._relistings.items())
        if not self._may_have_keys and has_kept_index:
            self._found_none, self._ceiling = True, 0
            self._rest_until_ms = self._turn.now_ms + REST_MS + REST_MS_PER_VISIT * self._lap_visits
        return False
