"""Helpers for commands whose cost is not known in advance, such as searches, set algebra and sorting."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from typing import Any, Final

from kvnode.reply import Reply
from kvnode.store.effects import split
from kvnode.store.evaluation import Evaluation
from kvnode.store.table import SPREAD_MIN, Garbage
from kvnode.store.view import DETACHED, Snapshot, View

WORK_SLICE: Final = 5_000
"""The work between two yields. The unit is one operation on a table, which takes up to half a microsecond."""
STORED_BYTES_AT_ONCE: Final = 1024 * 1024

LongCommand = Generator[Any, None, Reply]
"""A long command. It yields after each slice of a few milliseconds and returns the reply."""

Work = Generator[int, None, Any]
"""A computation that yields how much work it has done since it last yielded."""


def paced(work: Work) -> Generator[Any, None, Any]:
    """Run a computation and return its result. Yield after every WORK_SLICE, and so never if it is short."""
    done = 0
    while True:
        try:
            done += next(work)
        except StopIteration as stop:
            return stop.value
        if done >= WORK_SLICE:
            done = 0
            yield DETACHED


def at_once_or(attempt: LongCommand, otherwise: Callable[[], LongCommand]) -> Reply | LongCommand:
    """Return the reply of `attempt` if it never yields. Otherwise drop it, and return a LongCommand that starts over.

    Safety: an attempt that yields must not have changed anything before its first yield."""
    with Slices(attempt) as slices:
        return otherwise() if slices.run_next() else slices.reply


def on_snapshot(view: View, keys: list[bytes] | None, read: Callable[[View], LongCommand]) -> LongCommand:
    """Run a long read of `keys`, or of any keys if that is None, all as of one moment."""
    view.see_all()  # A snapshot does not track what it reads.
    with Snapshot(view, keys=keys) as snapshot:
        return (yield from read(snapshot))


def store_result(
    store: Evaluation, verb: str, key: bytes, slices: Iterable[list[bytes]], count: int, size: int
) -> LongCommand:
    """Replace `key` with `count` elements of `size` bytes, which effects of type `verb` add. Return `count`.

    This yields only for a large result, and then before the first change."""
    if count:
        store.limits.check(key, b"")
    is_long = count > WORK_SLICE or size > STORED_BYTES_AT_ONCE
    if is_long:
        yield
    if store.lookup(key) is not None:
        store.apply(("DEL", key))
    for elements in slices:
        for effect in split(verb, key, elements):
            store.apply(effect)
            if is_long:
                yield
        if is_long:
            yield
    return count


class Slices:
    """Runs a LongCommand step by step. Use it in a `with` statement, which closes a LongCommand that has not ended."""

    def __init__(self, reading: LongCommand) -> None:
        self._reading = reading
        self.reply: Reply = None

    def __enter__(self) -> Slices:
        return self

    def __exit__(self, *_exception: object) -> None:
        self._reading.close()

    def run_next(self) -> bool:
        """Run one slice and return whether more follow. If not, `reply` is set."""
        try:
            next(self._reading)
        except StopIteration as stop:
            self.reply = stop.value
            return False
        return True


def finish(reading: LongCommand, between: Callable[[], None] = lambda: None) -> Reply:
    """Run all slices at once and return the reply. `between` is called after each slice and may raise."""
    with Slices(reading) as slices:
        while slices.run_next():
            between()
    return slices.reply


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
