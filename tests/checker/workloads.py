"""Client workloads whose replies expose consistency violations, each with a quick check of those replies.

    Registers    SET and GET with unique values; `mixed` adds UPD, SETNX, GETSET, DEL, DELEX, and SET with an expiry
                 time or a condition
    Counters     INCR and GET; INCR returns each total only once
    Lists        APPEND of unique elements, and GET; a read shows the order of all earlier writes
    Bank         MSET and MGET of all of one customer's accounts; money moves between them and the sum is constant

`next(random)` returns a process's next operation as (kind, key, argument). To keep the black-box check tractable, a key
is replaced once it has enough operations, or too many with an unknown outcome (`note_unknown`).

`faults(history)` quickly finds every violation of the kinds that its docstring lists. It does not replace the checkers,
but it is independent of them and describes each violation in one line.

`name` separates the data of workloads that share a cluster.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import count
from random import Random
from typing import Any, NamedTuple, Protocol

from tests.checker import lists, unique
from tests.checker.history import FAIL, OK, History, Operation
from tests.checker.models import integer, value_of
from tests.checker.real_time import LOWEST, floors

OPERATIONS_PER_KEY_MAX = 200
UNKNOWN_PER_KEY_MAX = 5
NEVER_MS = b"100000000000"
KEYS = 5
"""Keys in use at one time."""


class Request(NamedTuple):
    kind: str
    key: Any
    argument: Any = None


class Workload(Protocol):
    keys: KeyPool

    def next(self, random: Random) -> Request: ...

    def faults(self, history: Iterable[Operation]) -> list[str]: ...


class KeyPool:
    """The keys in use. A key is replaced once it has had enough operations."""

    def __init__(self, name: str, width: int, parts: int = 1, *, operations_max: int = OPERATIONS_PER_KEY_MAX) -> None:
        """If `parts` is above 1, each key is a tuple of that many store keys. All keys start with `name`."""
        self.name = name
        self._operations_max = operations_max
        self._new = (_key(b"%b%d" % (name.encode(), number), parts) for number in count())
        self._operations: dict[Any, int] = {}
        self._unknown: dict[Any, int] = {}
        for _ in range(width):
            self._add_key()

    def __repr__(self) -> str:
        return f"KeyPool {self._operations}"

    def _add_key(self) -> None:
        key = next(self._new)
        self._operations[key] = self._unknown[key] = 0

    def _retire(self, key: Any) -> None:
        del self._operations[key], self._unknown[key]
        self._add_key()

    def pick(self, random: Random) -> Any:
        key = random.choice(list(self._operations))
        self._operations[key] += 1
        if self._operations[key] >= self._operations_max:
            self._retire(key)
        return key

    def note_unknown(self, key: Any) -> None:
        """Count an unknown outcome on this key. Such an operation stays concurrent with all later ones."""
        if key in self._unknown:
            self._unknown[key] += 1
            if self._unknown[key] >= UNKNOWN_PER_KEY_MAX:
                self._retire(key)


def _key(name: bytes, parts: int) -> Any:
    return name if parts == 1 else tuple(b"%b.%d" % (name, part) for part in range(parts))


def by_key(history: Iterable[Operation]) -> dict[Any, History]:
    """Group the operations by key or tuple of keys, omitting failed ones."""
    found: dict[Any, History] = defaultdict(list)
    for operation in history:
        if operation.status is not FAIL:
            found[operation.key].append(operation)
    return found


class Registers:
    def __init__(self, name: str = "register", *, mixed: bool = False, width: int = KEYS) -> None:
        self.keys = KeyPool(name, width)
        self._values = (b"%b.%d" % (name.encode(), number) for number in count())
        self._is_mixed = mixed
        self._newest: dict[bytes, bytes] = {}
        self._kinds = ["GET", "GET", "SET", *(("UPD", "SETNX", "GETSET", "DEL", "DELEX") if mixed else ("SET",))]

    def next(self, random: Random) -> Request:
        kind, key = random.choice(self._kinds), self.keys.pick(random)
        if kind in ("GET", "DEL"):
            return Request(kind, key)
        if kind == "DELEX":
            expected = self._newest.pop(key, None)
            return Request("GET", key) if expected is None else Request(kind, key, (b"IFEQ", expected))
        before, self._newest[key] = self._newest.get(key), next(self._values)
        if kind == "SET" and self._is_mixed and before is not None:
            options = random.choice(((), (b"IFEQ", before), (b"PX", NEVER_MS)))
            return Request(kind, key, (self._newest[key], *options) if options else self._newest[key])
        return Request(kind, key, self._newest[key])

    def faults(self, history: Iterable[Operation]) -> list[str]:
        """Find reads of values that were never written, not written yet, or written by a failed operation.

        If the history has only SET and GET, run the complete check of unique.py instead.
        """
        history = list(history)
        if all(operation.kind in ("GET", "SET") for operation in history):
            return unique.check(history).text.splitlines()
        writers = {(each.key, value_of(each)): each for each in history if each.argument is not None}
        faults = []
        for operation in history:
            if operation.kind in ("GET", "GETSET") and operation.status is OK and operation.result is not None:
                writer = writers.get((operation.key, operation.result))
                if writer is None or writer.status is FAIL or operation.returned < writer.invoked:
                    faults.append(f"a value without a valid write: {operation}; its writer: {writer}")
        return faults


class Counters:
    def __init__(self, name: str = "counter", *, width: int = KEYS) -> None:
        self.keys = KeyPool(name, width)

    def next(self, random: Random) -> Request:
        return Request(random.choice(("INCR", "INCR", "GET")), self.keys.pick(random))

    def faults(self, history: Iterable[Operation]) -> list[str]:
        """Find totals that repeat (a lost increment), decrease, or exceed the increments sent so far (a duplicate)."""
        return [fault for operations in by_key(history).values() for fault in self._faults(operations)]

    def _faults(self, operations: History) -> Iterator[str]:
        invoked = sorted(operation.invoked for operation in operations if operation.kind == "INCR")
        increments: dict[int, Operation] = {}
        for operation, floor in floors(operations, counter_value):
            if operation.status is not OK:
                continue
            total = counter_value(operation)
            if total == LOWEST:
                yield f"no number: {operation}"
            if operation.kind == "INCR":
                if total in increments:
                    yield f"two increments to the same total: {increments[total]} and {operation}"
                increments[total] = operation
            if total < floor + (operation.kind == "INCR"):
                yield f"the total had been {floor} before: {operation}"
            if total > bisect_right(invoked, operation.returned):
                yield f"more than all increments that had been asked for: {operation}"


def counter_value(operation: Operation) -> int:
    """Return the total in the reply, or LOWEST if the reply is not a number."""
    result = operation.result
    if operation.kind == "INCR":
        return result if isinstance(result, int) else LOWEST
    if result is None:
        return 0
    total = integer(result) if isinstance(result, bytes) else None
    return LOWEST if total is None else total


class Lists:
    def __init__(self, name: str = "list", *, width: int = KEYS) -> None:
        self.keys = KeyPool(name, width)
        self._elements = (b"%b.%d%b" % (name.encode(), number, lists.END) for number in count())

    def next(self, random: Random) -> Request:
        key = self.keys.pick(random)
        return Request("APPEND", key, next(self._elements)) if random.random() < 0.6 else Request("GET", key)

    def faults(self, history: Iterable[Operation]) -> list[str]:
        """Find reads that are not prefixes of one order, and lengths that decrease.

        Also find elements that are unexplained, duplicated, premature, lost, or not at the position that APPEND
        returned.
        """
        history = list(history)
        writers = lists.by_element(history)
        return [fault for operations in by_key(history).values() for fault in lists.faults(operations, writers)]


class Bank:
    """Each customer's accounts sum to TOTAL, and a transfer writes all of them atomically.

    The first balance is the transfer's number, which makes each transfer unique.
    """

    TOTAL = 1_000_000
    ACCOUNTS = 3

    def __init__(self, name: str = "customer", *, width: int = KEYS) -> None:
        self.keys = KeyPool(name, width, self.ACCOUNTS)
        self._numbers = count(1)

    def next(self, random: Random) -> Request:
        accounts = self.keys.pick(random)
        if random.random() < 0.5:
            return Request("MGET", accounts)
        amounts = [next(self._numbers), *(random.randrange(1000) for _ in accounts[2:])]
        amounts.append(self.TOTAL - sum(amounts))
        return Request("MSET", accounts, tuple(b"%d" % amount for amount in amounts))

    def faults(self, history: Iterable[Operation]) -> list[str]:
        """Find reads of a wrong sum, or of a transfer that is partial, failed or not sent yet."""
        history = list(history)
        transfers = {(each.key, each.argument): each for each in history if each.kind == "MSET"}
        faults = []
        for read in history:
            if read.kind != "MGET" or read.status is not OK or read.result == (None,) * self.ACCOUNTS:
                continue
            transfer = transfers.get((read.key, read.result))
            if not isinstance(read.result, tuple) or len(read.result) != self.ACCOUNTS:
                faults.append(f"invalid reply: {read}")
            elif sum(integer(amount or b"0") or 0 for amount in read.result) != self.TOTAL:
                faults.append(f"the sum is wrong: {read}")
            elif transfer is None or transfer.status is FAIL or read.returned < transfer.invoked:
                faults.append(f"a transfer without a valid write: {read}; {transfer}")
        return faults
