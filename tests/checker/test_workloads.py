"""Tests for the operations that each workload generates and the faults that its quick check detects."""

from __future__ import annotations

from math import inf
from random import Random
from typing import Any

import pytest

from tests.checker.expiry import OPERATIONS_PER_KEY, ExpiringKeys
from tests.checker.history import FAIL, OK, UNKNOWN, Error, History, Operation
from tests.checker.models import KINDS
from tests.checker.transactions import Bundles, Transactions, Transfers
from tests.checker.workloads import (
    KEYS,
    OPERATIONS_PER_KEY_MAX,
    UNKNOWN_PER_KEY_MAX,
    Bank,
    Counters,
    Lists,
    Registers,
    Workload,
)


def answered(kind: str, result: Any, at: tuple[float, float], argument: Any = None, key: Any = b"k") -> Operation:
    return Operation(1, kind, key, argument, *at, OK, result)


def unanswered(kind: str, at: float, argument: Any = None) -> Operation:
    return Operation(2, kind, b"k", argument, at, inf, UNKNOWN)


APPENDED = [
    answered("APPEND", 2, (0, 1), b"a;"),
    answered("APPEND", 4, (2, 3), b"b;"),
    answered("GET", b"a;b;", (4, 5)),
]
ACCOUNTS = (b"k.0", b"k.1", b"k.2")
MOVED = answered("MSET", b"OK", (0, 1), (b"1", b"2", b"999997"), ACCOUNTS)

FOR_3_S = answered("SET", b"OK", (0, 0.25), (b"v", b"PX", b"3000"))

FAULTS: list[tuple[Workload, str, History]] = [
    (Registers(), "nobody wrote", [answered("GET", b"1", (0, 1))]),
    (Registers(), "without a valid write", [answered("UPD", b"OK", (0, 1), b"1"), answered("GET", b"2", (0, 1))]),
    (Registers(), "without a valid write", [answered("GET", b"1", (0, 1)), answered("UPD", b"OK", (2, 3), b"1")]),
    (
        Registers(),
        "without a valid write",
        [unanswered("UPD", 0, b"1")._replace(status=FAIL), answered("GETSET", b"1", (2, 3), b"2")],
    ),
    (Counters(), "to the same total", [answered("INCR", 1, (0, 9)), answered("INCR", 1, (0, 9))]),
    (Counters(), "had been 1", [answered("INCR", 1, (0, 1)), answered("GET", None, (2, 3))]),
    (Counters(), "had been 2", [unanswered("INCR", 0), answered("GET", b"2", (4, 5)), answered("INCR", 2, (6, 7))]),
    (
        Counters(),
        "more than all",
        [answered("INCR", 1, (0, 1)), answered("GET", b"2", (2, 3)), answered("INCR", 3, (4, 5))],
    ),
    (Counters(), "no number", [answered("GET", b"x", (0, 1))]),
    (Lists(), "its writer is: None", [answered("GET", b"a;", (0, 1))]),
    (
        Lists(),
        "its writer is: 2",
        [unanswered("APPEND", 0, b"a;")._replace(status=FAIL), answered("GET", b"a;", (2, 3))],
    ),
    (Lists(), "is twice", [unanswered("APPEND", 0, b"a;"), answered("GET", b"a;a;", (2, 3))]),
    (Lists(), "not a prefix", [*APPENDED, answered("GET", b"b;", (0, 9))]),
    (Lists(), "no element ends there", [*APPENDED, answered("GET", b"a;b", (0, 9))]),
    (
        Lists(),
        "2 bytes long before",
        [answered("GET", b"a;", (0, 1)), unanswered("APPEND", 0, b"a;"), answered("GET", None, (2, 3))],
    ),
    (Lists(), "4 bytes long before", [*APPENDED[:2], answered("GET", b"a;", (6, 7))]),
    (Lists(), "has b'b;' in its place", [*APPENDED[::2], answered("APPEND", 4, (0, 9), b"c;")]),
    (
        Lists(),
        "two elements in one place",
        [answered("APPEND", 2, (0, 9), b"a;"), answered("APPEND", 2, (0, 9), b"b;")],
    ),
    (Lists(), "not been asked for yet", [*APPENDED, answered("GET", b"a;b;", (1, 1.5))]),
    (
        Lists(),
        "not been asked for yet",
        [unanswered("APPEND", 0, b"b;"), answered("GET", b"a;b;", (2, 3)), unanswered("APPEND", 5, b"a;")],
    ),
    (Lists(), "bytes long before", [answered("APPEND", 1, (0, 1), b"a;")]),
    (Lists(), "invalid reply", [answered("GET", Error("what"), (0, 1))]),
    (Bank(), "sum is wrong", [MOVED, answered("MGET", (b"1", b"2", b"3"), (2, 3), None, ACCOUNTS)]),
    (Bank(), "sum is wrong", [MOVED, answered("MGET", (b"1", b"2", None), (2, 3), None, ACCOUNTS)]),
    (Bank(), "without a valid write", [MOVED, answered("MGET", (b"2", b"1", b"999997"), (2, 3), None, ACCOUNTS)]),
    (
        Bank(),
        "without a valid write",
        [MOVED._replace(status=FAIL), answered("MGET", MOVED.argument, (2, 3), None, ACCOUNTS)],
    ),
    (Bank(), "without a valid write", [answered("MGET", MOVED.argument, (-2, -1), None, ACCOUNTS), MOVED]),
    (Bank(), "invalid reply", [answered("MGET", Error("what"), (2, 3), None, ACCOUNTS)]),
    (Transfers(), "sum is wrong", [answered("MGET", (b"a=-3", b"a=3", b"b=1"), (2, 3), None, ACCOUNTS)]),
    (ExpiringKeys(width=1, tolerance_s=1), "0.5 s before its expiry", [FOR_3_S, answered("GET", None, (1, 1.5))]),
    (ExpiringKeys(width=1, tolerance_s=1), "0.5 s after its expiry", [FOR_3_S, answered("GET", b"v", (4.75, 5))]),
]


@pytest.mark.parametrize(("workload", "text", "history"), FAULTS)
def test_faults_are_found(workload: Workload, text: str, history: History) -> None:
    assert any(text in fault for fault in workload.faults(history)), workload.faults(history)


def test_valid_histories_pass_the_quick_checks() -> None:
    assert Lists().faults([*APPENDED, answered("GET", b"a;", (0, 3)), unanswered("APPEND", 0, b"c;")]) == []
    assert Counters().faults([unanswered("INCR", 0), answered("INCR", 2, (1, 2)), answered("GET", b"2", (3, 4))]) == []
    assert Bank().faults([MOVED, answered("MGET", (None,) * 3, (0, 1), None, ACCOUNTS)]) == []
    timed = [FOR_3_S, answered("GET", None, (2, 2.5)), answered("GET", b"v", (4, 5)), answered("GET", None, (0.1, 0.2))]
    assert ExpiringKeys(width=1, tolerance_s=1).faults(timed) == []
    assert Registers().faults([answered("UPD", b"OK", (0, 1), b"1"), answered("GET", b"1", (0, 1))]) == []


@pytest.mark.parametrize("workload", [Registers(), Registers(mixed=True), Counters(), Lists(), Bank()])
def test_keys_are_replaced_at_their_operation_limits(workload: Workload) -> None:
    random = Random(1)
    count: dict[Any, int] = {}
    unknown: dict[Any, int] = {}
    arguments = []
    for _ in range(5000):
        request = workload.next(random)
        count[request.key] = count.get(request.key, 0) + 1
        arguments += [request.argument] if request.argument else []
        if random.random() < 0.01:
            workload.keys.note_unknown(request.key)
            unknown[request.key] = unknown.get(request.key, 0) + 1
    assert max(count.values()) == OPERATIONS_PER_KEY_MAX
    assert max(unknown.values()) <= UNKNOWN_PER_KEY_MAX
    assert len(set(arguments)) == len(arguments), "arguments must be unique"
    assert len(count) > 5000 / OPERATIONS_PER_KEY_MAX
    assert KEYS == 5


def test_expiring_key_is_set_once_and_then_only_read() -> None:
    timers, random = ExpiringKeys(width=3, tolerance_s=1), Random(1)
    kinds_by_key: dict[Any, list[str]] = {}
    for _ in range(500):
        request = timers.next(random)
        kinds_by_key.setdefault(request.key, []).append(request.kind)
    assert len(kinds_by_key) > 500 / OPERATIONS_PER_KEY
    assert all(kinds == ["SET"] + ["GET"] * (len(kinds) - 1) for kinds in kinds_by_key.values())


@pytest.mark.parametrize("workload", [Transfers(width=1), Bundles(width=1)])
def test_serial_transactions_preserve_the_sum_and_write_unique_values(workload: Transactions) -> None:
    random = Random(1)
    state: dict[bytes, bytes | None] = {}
    written: set[bytes] = set()
    for number in range(100):
        keys, watched = workload.begin(random)
        kind, key, argument = workload.execute(random, keys, watched, [*map(state.get, watched)])
        result, changes = KINDS[kind].evaluate(state.get, key, argument)
        assert result is not None
        values = {value for value in changes.values() if value is not None}
        assert not values & written
        written |= values
        state |= changes
        held = tuple(map(state.get, keys))
        assert workload.faults([answered("MGET", held, (number, number), None, keys)]) == []  # type: ignore[attr-defined]
