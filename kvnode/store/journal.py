"""The leader's undo journal. It holds the inverse of every change that is not committed yet, grouped by record."""

from __future__ import annotations

from typing import Any, Final

from kvnode.store.table import FREE_SLICE, Collection, Garbage

OPEN: Final = 2**62 - 1
"""Stands for the seq of the batch that is not logged yet. This is the largest integer that mypyc compares inline."""
STEP: Final = 3
LARGE_COUNT: Final = 100
"""If a batch holds more than this many old values, each with more than this many elements, they are freed in slices."""


class Batch:
    """The changes of one record.

    `steps` is a flat list with STEP items per change: the target, the name or position in it, and the old contents.
    `changed` has the keys that changed, and `changes_all` is set if a database was replaced. Neither tells databases
    apart, which at worst makes a read wait for one more commit. `padding` counts the zeros added to strings, which are
    not in the log but stay in memory until the batch is dropped."""

    def __init__(self) -> None:
        self.last_seq = OPEN
        self.steps: list[Any] = []
        self.changed: set[bytes | str] = set()
        self.changes_all = False
        self.padding = 0
        self.large: dict[int, Any] = {}

    def add(self, target: Any, where: Any, old: Any) -> None:
        self.steps.append(target)
        self.steps.append(where)
        self.steps.append(old)
        if old is not None and type(old) is not bytes:
            count = len(old) if isinstance(old, list) else old.count if isinstance(old, Collection) else 0
            if count > LARGE_COUNT:
                self.large[len(self.large)] = old


class Journal:
    """The inverses of the leader's uncommitted changes.

    `batches` is ordered oldest first. `open` is its last element while that is not logged, and None otherwise."""

    def __init__(self, garbage: Garbage) -> None:
        self.batches: list[Batch] = []
        self.open: Batch | None = None
        self._garbage = garbage

    def begin(self) -> None:
        """Record changes from now on, until `close`."""
        if self.open is None:
            self.open = Batch()
            self.batches.append(self.open)

    def close(self, last_seq: int) -> None:
        if self.open is not None:
            self.open.last_seq = last_seq
            self.open = None

    def commit(self, seq: int) -> None:
        """Drop the batches up to `seq`."""
        while self.batches and self.batches[0].last_seq <= seq:
            batch = self.batches.pop(0)
            if len(batch.large) > LARGE_COUNT:
                self._garbage.append(batch.large)
            if len(batch.steps) > STEP * FREE_SLICE:
                self._garbage += (batch.steps, batch.changed)

    def take(self, *, logged: bool) -> list[Batch]:
        """Remove and return the open batch, or all batches if `logged` is set."""
        count = len(self.batches) if logged else int(self.open is not None)
        taken = self.batches[len(self.batches) - count :]
        del self.batches[len(self.batches) - count :]
        self.open = None
        return taken

    def seq_of(self, key: bytes | str) -> int:
        """Return the last seq of the newest batch that changed `key`, or 0."""
        batches = self.batches
        for i in range(len(batches) - 1, -1, -1):
            batch = batches[i]
            if batch.changes_all or key in batch.changed:
                return batch.last_seq
        return 0

    def padding_after(self, seq: int) -> int:
        padding = 0
        for batch in self.batches:
            if batch.last_seq > seq:
                padding += batch.padding
        return padding

    @property
    def last_seq(self) -> int:
        return self.batches[-1].last_seq if self.batches else 0
