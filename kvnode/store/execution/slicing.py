"""Long commands, which run in slices so that they do not stall the node.

How a long command yields
-------------------------
A handler returns either its reply or a `LongCommand`: a generator that yields after a few milliseconds of work and
returns the reply. The node calls `next` once for each slice.

- Other commands run between the slices of a read (`run_long` in node/service/reads.py). Most long reads therefore read
  a copy or a snapshot, and yield DETACHED to tell the node that later writes and rollbacks cannot affect them.
- No other command runs between the slices of a write, and an error rolls all of it back (`run_in_slices` in
  store/running.py). The node still sends heartbeats and replicates.
- Inside EXEC, a command's slices are part of the transaction, which is one long write (store/commands/transactions.py).
  A script cannot yield, so it runs all slices at once.

Safety: a handler that returns a LongCommand has changed nothing, because the node may drop it and call the handler
again.

How to write one
----------------
Write the command as a generator that yields only after a full slice of work. Pass it to `run_read` or `run_write`,
which return the reply directly if it never yields:

    @command("LPOS key element", READ, "Return the index of an element")
    def lpos(view, args):
        return run_read(view, args, _position, COPIES, args[1:2])

    def _position(view, args):
        list_ = list_of(view.lookup(args[1]))
        for index, element in enumerate([] if list_ is None else list_.iterate()):
            if element == args[2]:
                return index
            if (index + 1) % SEARCH_SLICE == 0:
                yield

If the steps differ in cost, write them as `Work` and let `paced` decide when to yield. For a command that is long only
because it has many arguments, set `CommandSpec.splits` instead.

Hot commands that know their size, such as HGETALL, LRANGE and the pops, test it themselves. That saves a short request
the cost of these functions. Their long reads follow the rules of LIVE.

This module is not compiled: mypyc supports no subclass of list, and a snapshot must be released even if its generator
is dropped without being closed.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, nullcontext
from enum import Enum
from typing import Any, Final, TypeVar

from kvnode.reply import CommandError, Reply
from kvnode.store.evaluation import Evaluation
from kvnode.store.table import SPREAD_MIN, Garbage
from kvnode.store.view import DETACHED, Copies, Snapshot, View

LongCommand = Generator[Any, None, Reply]
"""A command that yields after each slice and returns its reply."""

Work = Generator[int, None, Any]
"""A computation that yields how much work it has done since it last yielded."""
WORK_SLICE: Final = 5_000
"""The work in one slice. The unit is one operation on a table, which takes up to half a microsecond."""

Request = TypeVar("Request")
"""A command's arguments, or what its handler has parsed them into."""


class Isolation(Enum):
    """How a long read is protected from the writes that run between its slices."""

    COPIES = "copies"
    """Its values are copied when it starts. That is cheap for lists, sorted sets and streams."""
    SNAPSHOT = "snapshot"
    """A value is copied only when it changes, so the read must look it up again after each yield."""
    LIVE = "live"
    """It reads the live keys. Either it tolerates changes, like a scan, or its first slice copies what it needs."""


COPIES: Final = Isolation.COPIES
SNAPSHOT: Final = Isolation.SNAPSHOT
LIVE: Final = Isolation.LIVE


# For handlers


def run_read(
    view: View,
    request: Request,
    read: Callable[[View, Request], LongCommand],
    isolation: Isolation,
    keys: list[bytes] | None = None,
    *,
    is_short: bool | None = None,
) -> Reply | LongCommand:
    """Return the reply of `read(view, request)` if it is short, and otherwise a LongCommand.

    The first slice is attempted on the live keys. If it yields, a LIVE read continues, and any other starts over in
    isolation. It may then read only `keys`, or any key if it has a SNAPSHOT and `keys` is None. Time is not isolated,
    so it must get `view.now_ms` before it yields.

    A handler that knows the cost passes `is_short`. There is no attempt then, and a short read may yield too."""
    attempt = read(view, request)
    if is_short:
        return finish(attempt)
    if is_short is None:
        try:
            next(attempt)
        except StopIteration as stop:
            return stop.value  # type: ignore[no-any-return]
    if isolation is LIVE:
        return attempt
    attempt.close()
    return _read_isolated(view, request, read, isolation, keys)


def _read_isolated(
    view: View,
    request: Request,
    read: Callable[[View, Request], LongCommand],
    isolation: Isolation,
    keys: list[bytes] | None,
) -> LongCommand:
    """Safety: all slices see the keys as they were at the first one."""
    with _isolate(view, isolation, keys) as isolated, Slices(read(isolated, request)) as slices:
        while slices.run_next():
            yield DETACHED
    return slices.reply


def _isolate(view: View, isolation: Isolation, keys: list[bytes] | None) -> AbstractContextManager[View, None]:
    if isolation is COPIES:
        return nullcontext(Copies(view, keys or []))
    view.see_all()  # A snapshot does not track what it reads.
    return Snapshot(view, keys=keys)


def run_write(
    store: Evaluation, request: Request, write: Callable[[Evaluation, Request], LongCommand]
) -> Reply | LongCommand:
    """Return the reply of `write(store, request)` if it never yields, and otherwise a LongCommand that starts over.

    Safety: the first slice is rolled back unless it completes the command."""
    savepoint = store.savepoint()
    attempt = write(store, request)
    try:
        next(attempt)
    except StopIteration as stop:
        return stop.value  # type: ignore[no-any-return]
    except CommandError:
        store.roll_back_to(savepoint)
        raise
    attempt.close()
    store.roll_back_to(savepoint)
    return write(store, request)


def paced(work: Work) -> Generator[None, None, Any]:
    """Run a computation and return its result. Yield after every WORK_SLICE, and so never if it is short."""
    done = 0
    while True:
        try:
            done += next(work)
        except StopIteration as stop:
            return stop.value
        if done >= WORK_SLICE:
            done = 0
            yield


class LongList(list[Reply]):
    """A long reply that is freed in slices.

    Freeing a million scores at once would stall the node, so the parts keep them alive until `free_some` runs."""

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


# For the code that runs long commands


class Slices:
    """Runs a LongCommand step by step. Use it in a `with` statement, which closes a LongCommand that has not ended."""

    def __init__(self, long_command: LongCommand) -> None:
        self._long_command = long_command
        self.reply: Reply = None

    def __enter__(self) -> Slices:
        return self

    def __exit__(self, *_exception: object) -> None:
        self._long_command.close()

    def run_next(self) -> bool:
        """Run one slice and return whether more follow. If not, `reply` is set."""
        try:
            next(self._long_command)
        except StopIteration as stop:
            self.reply = stop.value
            return False
        return True


def finish(long_command: LongCommand, between: Callable[[], None] | None = None) -> Reply:
    """Run all slices at once and return the reply. `between` is called after each slice and may raise.

    Hot commands call this, so it avoids the cost of `Slices`."""
    try:
        while True:
            next(long_command)
            if between is not None:
                between()
    except StopIteration as stop:
        return stop.value  # type: ignore[no-any-return]
    except BaseException:
        long_command.close()
        raise
