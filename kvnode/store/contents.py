"""What there is: keys, their values and deadlines; changed here alone, one key at a time.

Dicts hold the values (partitions.py). An ordered index of the keys serves RANGE, KEYS and the digest; keeping it up to
date with each new key would cost more than the write itself, so it is lazy: `_touched` collects the keys that came or
went since, and `merge_some` brings the index up to date, in idle moments and before an ordered read. SCAN has an order
of its own (scan_order.py), which is there when somebody scans, and goes by `_touched` too.

    values        key -> value, the truth; others only read it
    deadlines     of those keys that have one
    undo          where it is noted what each key was before it changes, by who may have to go back (evaluation.py)
    now_ms        the cluster time of this turn
    random        for RANDOMKEY; the same draws each time, as a simulation wants it
    index         SortedList of the keys as of the last merge
    _touched      the keys that came or went since then, in order; one that did so again is there again
    _has_gone     whether one of these went. If not, none is in the index, and none is there twice
    _touched_max  how many may be there; reckoned anew when there are more, for it grows with the keys
    _watching     the snapshots of this state; of `_snapshots`, which may be of one that FLUSHALL has put aside

    always:       a key that is in one of values and index alone is in _touched

Nothing here takes long at once, however many keys there are: the dicts grow one at a time; merging, the freeing of what
nobody needs any more, and ordered reads (snapshot.py) all go slice by slice, and the caller decides when.
"""

from __future__ import annotations

from random import Random
from typing import Any, Final

from sortedcontainers import SortedList

from kvnode.store.before import Before
from kvnode.store.deadlines import Deadlines
from kvnode.store.limits import DEFAULT_LIMITS, Limits
from kvnode.store.partitions import Partitions, rest_of
from kvnode.store.scan_order import ScanOrder
from kvnode.store.slices import take_last
from kvnode.store.snapshot import Snapshot
from kvnode.store.values import Elements, string_of

MERGE_SLICE: Final = 2_000  # keys; 2 to 4 microseconds each
MERGE_SLICE_BYTES: Final = 1024 * 1024
"""A key is compared with some twenty others, for all its length where they begin alike."""
TOUCHED_SPARE: Final = 10 * MERGE_SLICE
"""How many more than two for each key that there is may be in `_touched`: otherwise keys that come and go all the time
would pile up there."""
FREE_SLICE: Final = 10_000  # keys; half a microsecond each
FREE_SLICE_BYTES: Final = 16 * 1024 * 1024  # given back to the system, where values are large: some milliseconds
FREED_AT_ONCE_MAX: Final = 10_000
KEPT: Final = -1
"""As a deadline: the one that the key has."""
SOON_MS: Final = 500
"""More than what members think of the log's time may differ."""

Aside = tuple[Partitions, Deadlines, Any, list[bytes], bool, int, ScanOrder | None, list[Snapshot]]
"""All that there was."""


class Contents:
    def __init__(self, limits: Limits = DEFAULT_LIMITS) -> None:
        self.limits = limits
        self.now_ms = 0
        self.random = Random(0)
        self.undo: Before | None = None
        self.garbage: list[Any] = []  # what can be popped from
        self._snapshots: list[Snapshot] = []
        self._start_empty()

    def _start_empty(self) -> None:
        self.values = Partitions()
        self.deadlines = Deadlines()
        self.index: Any = SortedList()
        self._touched: list[bytes] = []
        self._has_gone = False
        self._touched_max = TOUCHED_SPARE
        self._scan_order: ScanOrder | None = None
        self._watching: list[Snapshot] = []

    def __repr__(self) -> str:
        return f"KeySpace keys={len(self)} unmerged={len(self._touched)} snapshots={len(self._snapshots)}"

    def __len__(self) -> int:
        return len(self.values)

    # Looking

    def lookup(self, key: bytes) -> Any:
        """The value of `key`, of whatever type; None where there is none.

        Safety: an expired key stays visible until it is deleted. A hidden key would return when time goes back."""
        return self.values.get(key)

    def get(self, key: bytes) -> bytes | None:
        """The value of a string."""
        return string_of(self.lookup(key))

    def deadline(self, key: bytes) -> int:
        """When a key that is there goes, in log time; 0: it stays."""
        return self.deadlines.get(key)

    def is_past(self, key: bytes) -> bool:
        return 0 < self.deadlines.get(key) <= self.now_ms

    def expects(self, key: bytes) -> bool:
        """Whether the key is to go soon, or should have gone."""
        return 0 < self.deadlines.get(key) <= self.now_ms + SOON_MS

    # Changing

    def put(self, key: bytes, value: Any, deadline_ms: int = KEPT) -> None:
        """Give `key` another value; None: it goes, and its deadline with it. `deadline_ms`: 0 for none."""
        dict_ = self.values.of(key)
        old = dict_.get(key)
        if self._watching:
            self._note(key, old)
        elif (undo := self.undo) is not None and key not in undo.values:
            if self.deadlines.count:
                undo.note(key, old, self.deadlines.get(key))
            else:
                undo.values[key] = old  # the same without a call, for a SET
        if value is not None:
            dict_[key] = value
            if old is None:
                self._touched.append(key)
            if deadline_ms != KEPT and (deadline_ms or self.deadlines.count):
                self.deadlines.put(key, deadline_ms)
        elif old is not None:
            del dict_[key]
            self._touched.append(key)
            self._has_gone = True
            if self.deadlines.count:
                self.deadlines.put(key, 0)

    def put_deadline(self, key: bytes, deadline_ms: int) -> None:
        """0: it stays for good."""
        if self.undo is not None or self._watching:
            self._note(key, self.values.get(key))
        self.deadlines.put(key, deadline_ms)

    def put_elements(self, key: bytes, value: Elements, elements: list[tuple[Any, Any]]) -> None:
        """Change some of the value that `key` has; None: an element goes."""
        self._note(key, value)
        noting: list[Before] = [*self._watching]
        if self.undo is not None:
            noting.append(self.undo)
        for element, now in elements:
            for before in noting:
                before.note_element(key, value, element)
            value.put(element, now)

    def _note(self, key: bytes, value: Any) -> None:
        if self.undo is not None:
            self.undo.note(key, value, self.deadlines.get(key))
        if self._watching:
            for snapshot in self._watching:
                snapshot.note(key, value, self.deadlines.get(key))

    def put_aside(self) -> Aside:
        """Begin with nothing. What there was stays as it is, and can be brought back."""
        aside = (
            self.values,
            self.deadlines,
            self.index,
            self._touched,
            self._has_gone,
            self._touched_max,
            self._scan_order,
            self._watching,
        )
        self._start_empty()
        return aside

    def bring_back(self, aside: Aside) -> None:
        self.throw_away(self.put_aside())
        (
            self.values,
            self.deadlines,
            self.index,
            self._touched,
            self._has_gone,
            self._touched_max,
            self._scan_order,
            self._watching,
        ) = aside

    def go_back(self, before: Before, count: int) -> bool:
        """Let up to `count` keys, or elements, be again what they were. True: more are left."""
        while before.values and count > 0:
            key = next(reversed(before.values))
            value = before.values[key]
            if self.values.get(key) is not value:
                self.put(key, value)
            elements = before.elements.get(key)
            if elements:
                some = [elements.popitem() for _ in range(min(count, len(elements)))]
                self.put_elements(key, value, some)
                count -= len(some)
                if elements:
                    return True
            deadline_ms = before.deadlines.get(key, 0)
            if self.deadlines.get(key) != deadline_ms:
                self.put_deadline(key, deadline_ms)
            del before.values[key]
            count -= 1
        return bool(before.values)

    # The ordered index

    def merge_some(self, count: int = MERGE_SLICE) -> bool:
        """Bring the index up to date by up to `count` keys. True: there is more to do, call again."""
        touched, values, index = self._touched, self.values, self.index
        came = take_last(touched, count, MERGE_SLICE_BYTES)
        if self._scan_order is not None:
            self._scan_order.removed(came)
            if self._scan_order.unseen > TOUCHED_SPARE + 2 * len(values):
                self._give_up_scan_order()  # since somebody scanned so much has changed that another is made as soon
        gone: list[bytes] = []
        if self._has_gone:
            slice_ = set(came)
            came = [key for key in slice_ if key in values and key not in index]
            gone = [key for key in slice_ if key not in values and key in index]
            for key in gone:
                index.remove(key)
            self._has_gone = bool(touched)
        came.sort()
        for key in came:  # `update` would sort everything again where the index is small
            index.add(key)
        for snapshot in self._watching:
            snapshot.index_changed(came, gone)
        return bool(touched)

    def limit_touched(self, added: int) -> None:
        """After so many changes; merges in proportion to them, so that this never takes long either."""
        if len(self._touched) > self._touched_max:
            self._touched_max = TOUCHED_SPARE + 2 * (len(self.values) + len(self.index))
            if len(self._touched) > self._touched_max and added > 0:
                self.merge_some(2 * added)

    def snapshot(self) -> Snapshot:
        """The key space as it is now, to be closed after use. To go through its keys, merge the index before."""
        index = None if self._touched else self.index
        open_lists = self._snapshots, self._watching
        return Snapshot(self.limits, self.now_ms, self.values, self.deadlines, index, open_lists, self.garbage)

    # The order of SCAN

    def scan_order(self) -> ScanOrder:
        """To be asked for at each slice of a scan, and brought up to date before it is read."""
        if self._scan_order is None:
            self._scan_order = ScanOrder(self.values, self._touched)
        return self._scan_order

    def _give_up_scan_order(self) -> None:
        if self._scan_order is not None:
            self.garbage += self._scan_order.parts()
            self._scan_order = None

    # Freeing what nobody needs any more: a million keys take a tenth of a second, so it is done bit by bit

    def throw_away(self, aside: Aside) -> None:
        values, deadlines, index, touched, _, _, scan_order, _ = aside
        if scan_order is not None:
            self.garbage += scan_order.parts()
        self.garbage += [touched, index, deadlines, values]

    def forget(self, before: Before) -> None:
        """Nobody goes back there any more."""
        if len(before.values) > FREED_AT_ONCE_MAX:
            self.garbage.append(rest_of([before.values]))

    def free_some(self, count: int = FREE_SLICE) -> bool:
        """Free up to `count` of the keys that nobody needs any more. True: there is more to do, call again."""
        garbage = self.garbage
        freed_bytes = 0
        while garbage and count > 0 and freed_bytes < FREE_SLICE_BYTES:
            position = len(garbage) - 1  # what is freed may leave more behind it
            last = garbage[position]
            if any(snapshot.reads(last) for snapshot in self._snapshots):
                break
            try:
                while count > 0 and freed_bytes < FREE_SLICE_BYTES:
                    freed = last.pop()
                    if type(freed) is bytes:
                        freed_bytes += len(freed)
                    count -= 1
            except IndexError:
                del garbage[position]
        return bool(garbage)
