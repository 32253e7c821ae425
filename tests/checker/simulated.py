"""Generates linearizable histories, and plants stale reads in them, to test the checkers.

Each operation takes effect at one instant between its invocation and its return. Entries are logged in kvnode's format,
and replies carry seqs. A failed operation never takes effect. An operation with an unknown outcome takes effect at most
once, at any time after its invocation. Times are small integers so that many of them coincide.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from math import inf
from random import Random
from typing import Any, NamedTuple

from tests.checker.history import FAIL, OK, UNKNOWN, History, Operation
from tests.checker.lists import length
from tests.checker.models import Changes, evaluate, may_write, value_of
from tests.checker.real_time import floors
from tests.checker.workloads import Request, by_key, counter_value

DELAY_MAX = 6
LATE_MAX = 100
"""The maximum delay before an operation with an unknown outcome takes effect."""


class Run(NamedTuple):
    history: History
    log: list[tuple[int, Sequence[Any]]]


def simulate(
    random: Random,
    next_request: Callable[[Random], Request],
    processes: int,
    operations: int,
    unknown: float = 0.0,
    failing: float = 0.0,
    pause_max: int = DELAY_MAX,
) -> Run:
    """Generate a history and its log. `unknown` and `failing` are the fractions of operations with those outcomes.

    A process sends its next request within `pause_max` of a reply.
    """
    unsorted = schedule_operations(random, processes, operations, unknown, failing, pause_max)
    ordered = sorted(unsorted, key=lambda item: item[0].invoked)
    scheduled = []
    for operation, effect in ordered:
        kind, key, argument = next_request(random)
        scheduled.append((operation._replace(kind=kind, key=key, argument=argument), effect))
    return _run(random, scheduled)


def schedule_operations(
    random: Random, processes: int, operations: int, unknown: float, failing: float, pause_max: int
) -> Iterator[tuple[Operation, float]]:
    """Yield operations that have only times and a status, each with the time at which it takes effect."""
    for number in range(processes):
        process, now = number, random.randrange(DELAY_MAX)
        for _ in range(number, operations, processes):
            effect = now + random.randrange(DELAY_MAX)
            returned: float = effect + random.randrange(DELAY_MAX)
            blank = Operation(process, "", None, None, now, returned, OK)
            now = int(returned) + random.randint(1, pause_max)
            drawn = random.random()
            if drawn < unknown:
                late = random.choice((effect, effect + random.randrange(LATE_MAX), inf))
                yield blank._replace(returned=inf, status=UNKNOWN), late
                process += processes  # An unknown outcome retires the process.
            elif drawn < unknown + failing:
                yield blank._replace(status=FAIL), inf
            else:
                yield blank, effect


def _run(random: Random, scheduled: list[tuple[Operation, float]]) -> Run:
    state: dict[bytes, bytes] = {}
    log: list[tuple[int, Sequence[Any]]] = [(1, ("NOOP",))]
    history = [operation for operation, _ in scheduled]
    effects = [(effect, random.random(), number) for number, (_, effect) in enumerate(scheduled) if effect < inf]
    for _, _, number in sorted(effects):
        operation = history[number]
        result, changes = evaluate(state.get, operation)
        if changes:
            log.append((len(log) + 1, _entry(operation, state, changes)))
            _apply(changes, state)
        if operation.status is OK:
            history[number] = operation._replace(result=result, seq=len(log))
        if random.random() < 0.02:
            log.append((len(log) + 1, ("NOOP",)))
    return Run(history, log)


def _apply(changes: Changes, state: dict[bytes, bytes]) -> None:
    for key, value in changes.items():
        if value is None:
            del state[key]
        else:
            state[key] = value


def _entry(operation: Operation, state: dict[bytes, bytes], changes: Changes) -> Sequence[Any]:
    if operation.kind == "APPEND" and operation.key in state:
        return ("APPEND", operation.key, operation.argument)
    verb = "UPD" if operation.kind == "UPD" else "SET"
    effects = [("DEL", key) if value is None else (verb, key, value) for key, value in changes.items()]
    return effects[0] if len(effects) == 1 else ("TX", effects)


def plant_stale_read(random: Random, history: History) -> History | None:
    """Return the history with one read made provably stale, or None if no read is suitable."""
    number_of = {id(operation): number for number, operation in enumerate(history)}
    choices = [
        (number_of[id(read)], result, seq)
        for operations in by_key(history).values()
        for read, result, seq in _stale(operations)
    ]
    if not choices:
        return None
    number, result, seq = random.choice(choices)
    seq = random.choice((seq, history[number].seq))  # The reply reports either the old seq or the current one.
    return [*history[:number], history[number]._replace(result=result, seq=seq), *history[number + 1 :]]


def _stale(operations: History) -> Iterator[tuple[Operation, Any, int | None]]:
    """Yield reads of one key, each with a stale result and the seq at which that result was correct."""
    kinds = {operation.kind for operation in operations}
    if "INCR" in kinds:
        return _shrunk(operations, counter_value)
    return _shrunk(operations, length) if "APPEND" in kinds else _overwritten(operations)


def _overwritten(operations: History) -> Iterator[tuple[Operation, Any, int | None]]:
    """Yield reads paired with values that were overwritten before the read was invoked.

    Each value is written once. Its write returned before a second successful write or DEL was invoked, which returned
    before the read was invoked. Every valid order has them in that sequence, and nothing can restore the value.
    """
    writes = [operation for operation in operations if operation.status is OK and may_write(operation)]
    for read in operations:
        if read.kind in ("GET", "MGET") and read.status is OK:
            overwritten = max((write.invoked for write in writes if write.returned < read.invoked), default=-inf)
            for write in writes:
                if write.returned < overwritten and write.argument is not None:
                    yield read, value_of(write), write.seq


def _shrunk(operations: History, height: Callable[[Operation], int]) -> Iterator[tuple[Operation, Any, int | None]]:
    """Yield reads paired with results below one that was returned earlier. Counters and lists never shrink."""
    reads = [operation for operation in operations if operation.kind == "GET" and operation.status is OK]
    for read, floor in floors(operations, height):
        if read.kind == "GET" and read.status is OK:
            for other in reads:
                if height(other) < floor:
                    yield read, other.result, other.seq
