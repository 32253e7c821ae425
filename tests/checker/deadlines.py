"""Support for key expiry in checkers that do not model time.

`with_deletions` adds each expiry to a history as a deletion with an unknown outcome. A key can therefore expire only
once, at the same seq for all clients. `Timers` checks separately that keys expire on time, allowing for clock skew.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import count
from math import inf
from random import Random

from tests.checker.history import FAIL, OK, UNKNOWN, History, Operation
from tests.checker.workloads import NEVER_MS, KeyPool, Request

LEFT_MS = (b"100", b"1000", b"3000", b"20000")
LOOKS = 20
"""At a key, before there is a new one."""


def left_ms(operation: Operation) -> int:
    """After how long the key that it sets goes, 0: not as long as anybody looks."""
    match operation.argument:
        case (_, b"PX", left) if operation.kind == "SET" and left != NEVER_MS:
            return int(left)
    return 0


def with_deletions(history: Iterable[Operation]) -> History:
    found = []
    for operation in history:
        found.append(operation)
        if operation.status is not FAIL and left_ms(operation):
            found.append(Operation("deadline", "DEL", operation.key, None, operation.invoked, inf, UNKNOWN))
    return found


class Timers:
    """Each key is set once, with a deadline, and then looked at. `uncertain_s`: what the clocks of nodes may differ, or
    have been told late; inf: they may say anything."""

    def __init__(self, name: str = "timer", *, width: int, uncertain_s: float) -> None:
        self.keys = KeyPool(name, width, operations_max=LOOKS)
        self._uncertain_s = uncertain_s
        self._values = (b"%b.%d" % (name.encode(), number) for number in count())
        self._is_set: set[bytes] = set()

    def next(self, random: Random) -> Request:
        key = self.keys.pick(random)
        if key in self._is_set:
            return Request("GET", key)
        self._is_set.add(key)
        return Request("SET", key, (next(self._values), b"PX", random.choice(LEFT_MS)))

    def faults(self, history: Iterable[Operation]) -> list[str]:
        """Keys that went before their time, and such as were there after it."""
        history = list(history)
        sets = {each.key: each for each in history if each.kind == "SET" and each.status is OK}
        faults = []
        for read in history:
            if read.kind != "GET" or read.status is not OK or read.key not in sets:
                continue
            was_set = sets[read.key]
            left_s = left_ms(was_set) / 1000
            if read.result is None:
                early_s = was_set.invoked + left_s - self._uncertain_s - read.returned
                if read.invoked > was_set.returned and early_s > 0:
                    faults.append(f"gone {early_s:.1f} s before its time: {was_set}; {read}")
            elif (late_s := read.invoked - was_set.returned - left_s - self._uncertain_s) > 0:
                faults.append(f"there {late_s:.1f} s after its time: {was_set}; {read}")
        return faults
