"""Lists a bounded part of a folder's log or checkpoints, so that an archiver's work does not grow with the archive."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import groupby
from typing import NamedTuple

from kvnode.admin.history.archive.names import Listed, leading_seq, parse_name
from kvnode.admin.history.archive.stores.store import Store

WINDOW_OBJECTS = 4900
"""The size of a window. It takes five requests, and holds an hour of unmerged runs and weeks of merged ones."""
PROBE_OBJECTS = 900
"""The size of a window while the end is searched for. It takes one request."""
SEQS_MIN = 4
"""A window has the objects of this many seqs, even if checkpoints have thousands of parts."""


class Window(NamedTuple):
    """Consecutive objects, starting with the names of `from_seq`. `has_more` says whether others follow."""

    from_seq: int
    objects: list[Listed]
    has_more: bool


class Listing:
    """The objects of one `kind`, in the order of their names. Threads may share it."""

    def __init__(self, store: Store, prefix: str, kind: str) -> None:
        self._store, self._prefix, self._kind = store, prefix, kind
        self._newest_from_seq = 0  # where `newest` started the last time

    def objects(self, from_seq: int = 0) -> Iterator[Listed]:
        for name, size in self._store.objects(self._prefix + self._kind, f"{from_seq:020}" if from_seq else ""):
            if listed := parse_name(f"{self._kind}/{name}", size):
                yield listed

    def window(self, from_seq: int = 0, size: int | None = None) -> Window:
        objects: list[Listed] = []
        for seqs, (_, group) in enumerate(groupby(self.objects(from_seq), leading_seq)):
            if len(objects) >= (size or WINDOW_OBJECTS) and seqs >= SEQS_MIN:
                return Window(from_seq, objects, has_more=True)
            objects += group
        return Window(from_seq, objects, has_more=False)

    def newest(self, near_seq: int, is_enough: Callable[[list[Listed]], object]) -> Window:
        """Return a window that reaches the end, which is probably at `near_seq`. A small listing is returned whole."""
        window = self.window(self._newest_from_seq)
        if window.from_seq and not is_enough(window.objects):
            window = self.window()
        if window.has_more:
            window = self._search_end(window, near_seq, is_enough)
        self._newest_from_seq = window.from_seq
        return window

    def _search_end(self, first: Window, near_seq: int, is_enough: Callable[[list[Listed]], object]) -> Window:
        """Find the last objects.

        A store lists only forward, so this takes growing steps from `near_seq`, and then bisects."""
        sample = first.objects[-PROBE_OBJECTS // 2 :]
        step = leading_seq(sample[-1]) - leading_seq(sample[0]) + 1
        too_early, too_late = first.from_seq, None
        seq = max(near_seq - step, leading_seq(sample[0]), too_early + 1)
        while seq > too_early:
            window = self.window(seq, PROBE_OBJECTS)
            if window.has_more:
                too_early = seq
            elif is_enough(window.objects):
                return window
            else:
                too_late = seq
            seq = too_early + step if too_late is None else max((too_early + too_late) // 2, too_late - step)
            step *= 4
        return Window(first.from_seq, list(self.objects(first.from_seq)), has_more=False)  # The end is unusable.
