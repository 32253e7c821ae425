"""What the key space holds without that which a leader has evaluated and nobody has committed yet.

At a follower that is all of it. Who reads here need not wait, and never has to take back what it said.

Safety: A key stays until the log says that it has gone, whatever the time is here: another node's clock may be behind,
and show it again. Only who reads what may be old (READONLY) does without what is past its deadline (`hides_past`).
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import Any, Final

from sortedcontainers import SortedList

from kvnode.store.before import Before
from kvnode.store.evaluation import Layer
from kvnode.store.keyspace import KeySpace
from kvnode.store.partitions import Partitions
from kvnode.store.script_sources import LoadedScripts
from kvnode.store.snapshot import Snapshot
from kvnode.store.values import string_of

CHANGES_MAX: Final = 20_000
"""Reads of all keys wait while more than that is not committed: looking through it takes some milliseconds."""


class Committed:
    def __init__(self, keyspace: KeySpace, layers: Sequence[Layer] = (), *, hides_past: bool = False) -> None:
        """`layers`: those of the evaluation."""
        self.keyspace = keyspace
        self._hides_past = hides_past
        self.limits = keyspace.limits
        self._layers = layers

    @property
    def now_ms(self) -> int:
        return self.keyspace.now_ms

    def loaded_scripts(self) -> LoadedScripts:
        return next((layer.scripts for layer in self._layers if layer.scripts is not None), self.keyspace.scripts)

    # Some keys

    def lookup(self, key: bytes) -> Any:
        """As the key space has it; a value that has changed inside since is another object."""
        if self._hides_past and 0 < self.deadline(key) <= self.now_ms:
            return None
        if not self._layers:
            return self.keyspace.values.get(key)
        before = self._before(key)
        if key not in before.values:
            return self.keyspace.values.get(key)
        value, elements = before.values[key], before.elements.get(key)
        return value.earlier(elements) if elements else value

    def get(self, key: bytes) -> bytes | None:
        """The value of a string."""
        value = self.lookup(key)
        return value if type(value) is bytes else string_of(value)

    def deadline(self, key: bytes) -> int:
        """When a key that is there goes, in log time; 0: it stays."""
        if not any(key in layer.values or layer.aside for layer in self._layers):
            return self.keyspace.deadline(key)
        before = self._before(key)
        return before.deadlines.get(key, 0) if key in before.values else self.keyspace.deadline(key)

    def has_overdue(self, keys: list[bytes]) -> bool:
        """Whether one of these is past its deadline, and still there."""
        if not self.keyspace.deadlines.count and not any(layer.deadlines or layer.aside for layer in self._layers):
            return False
        return any(0 < self.deadline(key) <= self.now_ms for key in keys)

    def _before(self, key: bytes) -> Before:
        """What is known of this key alone."""
        found = Before()
        for layer in self._layers:
            if layer.aside is not None and key not in found.values:
                values, deadlines = layer.aside[:2]
                found.note(key, values.get(key), deadlines.get(key))
            if key in layer.values:
                found.note(key, layer.values[key], layer.deadlines.get(key, 0))
                found.add_elements(key, layer)
        return found

    # All keys

    def wait(self) -> Generator[Any, None, None]:
        """Until it can be told which keys there are. A pause is True: nothing has been read yet."""
        while self.keyspace.merge_some() or not self.is_clear:
            yield True

    @property
    def is_clear(self) -> bool:
        """After a FLUSHALL it is not, nor after very many changes, before these are committed."""
        layers = self._layers
        return not layers or (
            sum([layer.count() for layer in layers]) <= CHANGES_MAX and all(layer.aside is None for layer in layers)
        )

    def may_have_expired(self, time_ms: int) -> bool:
        """Return False if the delete of every key that expired by `time_ms` is certainly committed."""
        if self.keyspace.deadlines.may_have_past(time_ms) or not self.is_clear:
            return True
        return any(0 < deadline_ms <= time_ms for layer in self._layers for deadline_ms in layer.deadlines.values())

    def came_and_gone(self) -> tuple[set[bytes], list[bytes]]:
        """The keys that there are in the key space, and not here; those that there are here alone. Where it is not
        clear, in the key space that a FLUSHALL has put aside."""
        came: set[bytes] = set()
        gone: list[bytes] = []
        known: set[bytes] = set()
        values = self._values
        for layer in self._layers:
            if layer.aside is not None:
                break
            for key, value in layer.values.items():
                if key not in known:
                    known.add(key)
                    is_there = key in values
                    if is_there and value is None:
                        came.add(key)
                    elif value is not None and not is_there:
                        gone.append(key)
        return came, gone

    @property
    def _values(self) -> Partitions:
        """With all that is committed, and more."""
        for layer in self._layers:
            if layer.aside is not None:
                return layer.aside[0]
        return self.keyspace.values

    def __len__(self) -> int:
        came, gone = self.came_and_gone()
        return len(self._values) - len(came) + len(gone)

    def snapshot(self) -> Snapshot:
        """To be closed after use."""
        came, gone = self.came_and_gone()
        snapshot = self.keyspace.snapshot()
        if not self._hides_past:
            snapshot.now_ms = 0
        snapshot.came, snapshot.gone = came, SortedList(gone)
        for layer in self._layers:
            for key, value in layer.values.items():
                snapshot.note(key, value, layer.deadlines.get(key, 0))
                snapshot.add_elements(key, layer)
        return snapshot


def take_snapshot(view: Committed) -> Generator[Any, None, Snapshot]:
    """`with (yield from take_snapshot(view)) as it:`. A pause is True: nothing has been read yet."""
    yield from view.wait()
    return view.snapshot()
