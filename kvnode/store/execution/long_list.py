"""A long reply that is freed in slices. This module is not compiled, because mypyc does not support list subclasses."""

from __future__ import annotations

from kvnode.reply import Reply
from kvnode.store.table import SPREAD_MIN, Garbage


class LongList(list[Reply]):
    """Freeing a million scores at once would stall the node, so the parts keep them alive until `free_some` runs."""

    def __init__(self, garbage: Garbage) -> None:
        self._garbage = garbage
        self._parts: list[list[Reply]] = []

    def __del__(self) -> None:
        if len(self) > SPREAD_MIN:
            self._garbage += self._parts

    def add(self, part: list[Reply]) -> None:
        """Append the elements of `part`, which nothing else may use afterwards."""
        self.extend(part)
        self._parts.append(part)
