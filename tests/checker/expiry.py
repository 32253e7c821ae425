"""Support for key expiry in checkers that do not model time.

`with_deletions` adds each expiry to a history as a deletion with an unknown outcome. A key can therefore expire only
once, at the same seq for all clients. `ExpiringKeys` checks that keys expire on time, allowing for clock skew.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import count
from math import inf
from random import Random

from tests.checker.history import FAIL, OK, UNKNOWN, History, Operation
from tests.checker.workloads import NEVER_MS, KeyPool, Request

TTLS_MS = (b"100", b"1000", b"3000", b"20000")
OPERATIONS_PER_KEY = 20
"""A key is replaced after this many operations."""


def ttl_ms(operation: Operation) -> int:
    """Return the TTL that the operation sets, or 0 if the key does not expire during the test."""
    match operation.argument:
        case (_, b"PX", ttl) if operation.kind == "SET" and ttl != NEVER_MS:
            return int(ttl)
    return 0


def with_deletions(history: Iterable[Operation]) -> History:
    found = []
    for operation in history:
        found.append(operation)
        if operation.status is not FAIL and ttl_ms(operation):
            found.append(Operation("deadline", "DEL", operation.key, None, operation.invoked, inf, UNKNOWN))
    return found


class ExpiringKeys:
    """A workload that sets each key once with a TTL and then reads it.

    `tolerance_s` allows for clock skew and delayed clock readings. An infinite value disables the check.
    """

    def __init__(self, name: str = "timer", *, width: int, tolerance_s: float) -> None:
        self.keys = KeyPool(name, width, operations_max=OPERATIONS_PER_KEY)
        self._tolerance_s = tolerance_s
        self._values = (b"%b.%d" % (name.encode(), number) for number in count())
        self._is_set: set[bytes] = set()

    def next(self, random: Random) -> Request:
        key = self.keys.pick(random)
        if key in self._is_set:
            return Request("GET", key)
        self._is_set.add(key)
        return Request("SET", key, (next(self._values), b"PX", random.choice(TTLS_MS)))

    def faults(self, history: Iterable[Operation]) -> list[str]:
        """Find keys that expired early or late."""
        history = list(history)
        sets = {each.key: each for each in history if each.kind == "SET" and each.status is OK}
        faults = []
        for read in history:
            if read.kind != "GET" or read.status is not OK or read.key not in sets:
                continue
            was_set = sets[read.key]
            ttl_s = ttl_ms(was_set) / 1000
            if read.result is None:
                early_s = was_set.invoked + ttl_s - self._tolerance_s - read.returned
                if read.invoked > was_set.returned and early_s > 0:
                    faults.append(f"a key is missing {early_s:.1f} s before its expiry: {was_set}; {read}")
            elif (late_s := read.invoked - was_set.returned - ttl_s - self._tolerance_s) > 0:
                faults.append(f"a key exists {late_s:.1f} s after its expiry: {was_set}; {read}")
        return faults
