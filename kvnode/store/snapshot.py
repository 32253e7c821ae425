"""One moment of the key space, read in slices while it goes on changing.

A read of everything (KEYS, RANGE, the digest) takes longer than a turn may. What it answers must nevertheless be the
state at one seq, and writes must not wait for it. So a snapshot shares the dicts and the index of the key space, and
from then on: the index is not merged (its keys are the keys of that moment), and what changes is noted here before it
does (before.py). That costs memory for what is written during the read, and nothing when no snapshot is open.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, Final

from sortedcontainers import SortedList

from kvnode.invariant import invariant
from kvnode.store.before import Before
from kvnode.store.deadlines import Deadlines
from kvnode.store.limits import Limits
from kvnode.store.partitions import Partitions, rest_of
from kvnode.store.values import Elements, string_of

READ_SLICE: Final = 2_000  # keys


class Snapshot(Before):
    """A context manager: `with` closes it. `now_ms`: what has a deadline up to then is not there any more."""

    def __init__(
        self,
        limits: Limits,
        now_ms: int,
        here: Partitions,
        here_deadlines: Deadlines,
        index: Any,
        open_lists: tuple[list[Snapshot], list[Snapshot]],
        garbage: list[Any],
    ) -> None:
        """`index` is None where it is out of date: the snapshot can tell the values of keys, not which there are.
        `open_lists`: where it is until it is closed. What it alone has held goes to `garbage` then, to be freed bit by
        bit."""
        super().__init__()
        self.limits = limits
        self.now_ms = now_ms
        self._here = here
        self._here_deadlines = here_deadlines
        self._index = index
        self._open_lists = open_lists
        self._garbage = garbage
        self.came: set[bytes] = set()  # keys that the index has, and did not have then …
        self.gone: Any = SortedList()  # … and the opposite
        for snapshots in open_lists:
            snapshots.append(self)

    def __enter__(self) -> Snapshot:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def close(self) -> None:
        for snapshots in self._open_lists:
            snapshots.remove(self)
        if self.values:
            self._garbage.append(rest_of([self.values]))

    def reads(self, part: object) -> bool:
        """Whether `part` of the key space must stay as it is."""
        return part is self._here or part is self._index or part is self._here_deadlines

    def slices(
        self, start: bytes | None = None, end: bytes | None = None, *, count: int = READ_SLICE
    ) -> Iterator[Sequence[bytes]]:
        """The keys in [start, end) in order, in slices of up to `count`. None: from the first, to the last."""
        invariant(self._index is not None, "cannot list the keys of a snapshot whose index was stale")
        if count <= 0 or (start is not None and end is not None and start >= end):
            return
        after, is_first = start, True
        while True:  # the index goes on changing: each slice is looked for anew
            found = list(islice(self._index.irange(after, end, inclusive=(is_first, False)), count))
            is_last = len(found) < count
            last = None if is_last else found[-1]
            if self.came or self.gone:
                gone = self.gone.irange(after, end if is_last else last, inclusive=(is_first, not is_last))
                found = sorted([key for key in found if key not in self.came] + list(gone))
                if len(found) > count:
                    del found[count:]
                    is_last, last = False, found[-1]
            if found:
                yield found
            if is_last:
                return
            after, is_first = last, False

    def index_changed(self, came: Iterable[bytes], gone: Iterable[bytes]) -> None:
        for key in came:
            if key in self.gone:
                self.gone.remove(key)
            else:
                self.came.add(key)
        for key in gone:
            if key in self.came:
                self.came.remove(key)
            else:
                self.gone.add(key)

    def deadline(self, key: bytes) -> int:
        """In log time; 0 where there is none."""
        if key in self.values:
            return self.deadlines.get(key, 0)
        return self._here_deadlines.get(key)

    def living(self, keys: Sequence[bytes]) -> Sequence[bytes]:
        """Those whose time was not up."""
        if not self._here_deadlines.count and not self.deadlines:
            return keys
        return [key for key in keys if not 0 < self.deadline(key) <= self.now_ms]

    def whole(self, key: bytes) -> Any:
        """The value of any key, whatever its deadline; None where there was none."""
        if key not in self.values:
            return self._here.get(key)
        value = self.values[key]
        elements = self.elements.get(key)
        return value.earlier(elements) if elements else value

    def lookup(self, key: bytes) -> Any:
        """The same, None where its time was up."""
        if 0 < self.deadline(key) <= self.now_ms:
            return None
        return self.whole(key)

    def get(self, key: bytes) -> bytes | None:
        """The value of a string."""
        return string_of(self.lookup(key))

    def elements_of(self, key: bytes) -> Iterator[list[tuple[Any, Any]]]:
        """Those of a value of many elements, in no order, in slices between which it may go on changing."""
        value: Elements = self.values[key] if key in self.values else self._here[key]
        dicts = value.dicts()
        changed_then = {}  # how many had changed when this dict was read
        for dict_ in dicts:
            changed = self.elements.get(key, {})
            changed_then[id(dict_)] = len(changed)
            yield [item for item in dict_.items() if item[0] not in changed]
        was = []
        for number, (element, before) in enumerate(self.elements.get(key, {}).items()):
            dict_ = dicts[0] if len(dicts) == 1 else value.of(element)
            if before is not None and number < changed_then[id(dict_)]:
                was.append((element, before))
        yield was
