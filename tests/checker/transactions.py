"""Transaction workloads, which complement the single-command workloads in workloads.py.

    Transfers    WATCH and MGET of two accounts, then EXEC of an MSET that moves money; all accounts always sum to 0
    Bundles      EXEC of several unconditional writes, each with a unique value

`begin(random)` returns all of a transaction's keys, and those that it watches and reads first. `execute` returns the
EXEC operation in the format of models.py, given the values `found` in the watched keys. `next` returns a read for
clients that do not use transactions.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import count
from random import Random
from typing import Protocol, runtime_checkable

from tests.checker.history import OK, Operation
from tests.checker.models import Value
from tests.checker.workloads import KEYS, KeyPool, Request

Keys = tuple[bytes, ...]
PARTS = 3
WRITES = ("SET", "SET", "SETNX", "GETSET", "APPEND", "DEL")


@runtime_checkable
class Transactions(Protocol):
    keys: KeyPool

    def begin(self, random: Random) -> tuple[Keys, Keys]: ...

    def execute(self, random: Random, keys: Keys, watched: Keys, found: Sequence[Value]) -> Request: ...


def amount(value: Value) -> int:
    """Return an account's balance. The prefix before `=` identifies the writer."""
    return int(value.partition(b"=")[2]) if value else 0


class Transfers:
    def __init__(self, name: str = "transfer", *, width: int = KEYS) -> None:
        self.keys = KeyPool(name, width, PARTS)
        self._tokens = (b"%b.%d=" % (name.encode(), number) for number in count())

    def next(self, random: Random) -> Request:
        return Request("MGET", self.keys.pick(random))

    def begin(self, random: Random) -> tuple[Keys, Keys]:
        accounts = self.keys.pick(random)
        return accounts, tuple(random.sample(accounts, 2))

    def execute(self, random: Random, keys: Keys, watched: Keys, found: Sequence[Value]) -> Request:
        moved, token = random.randint(1, 1000), next(self._tokens)
        held = [amount(value) for value in found]
        values = b"%b%d" % (token, held[0] - moved), b"%b%d" % (token, held[1] + moved)
        requests = ("MSET", watched, values), ("MGET", keys, None)
        return Request("EXEC", keys, (tuple(zip(watched, found, strict=True)), requests))

    def faults(self, history: Iterable[Operation]) -> list[str]:
        """Find reads with a wrong sum, which show a partial transfer or one based on stale balances."""
        reads = [each for each in history if each.kind == "MGET" and each.status is OK and len(each.key) == PARTS]
        return [f"the sum is wrong: {read}" for read in reads if sum(map(amount, read.result))]


class Bundles:
    def __init__(self, name: str = "bundle", *, width: int = KEYS) -> None:
        self.keys = KeyPool(name, width, PARTS)
        self._values = (b"%b.%d;" % (name.encode(), number) for number in count())

    def next(self, random: Random) -> Request:
        return Request("MGET", self.keys.pick(random))

    def begin(self, random: Random) -> tuple[Keys, Keys]:
        return self.keys.pick(random), ()

    def execute(self, random: Random, keys: Keys, watched: Keys, found: Sequence[Value]) -> Request:
        requests: list[tuple[str, bytes | Keys, Value]] = [("MGET", keys, None)]
        for key in keys:
            kind = random.choice(WRITES)
            requests.append((kind, key, None if kind == "DEL" else next(self._values)))
        random.shuffle(requests)
        return Request("EXEC", keys, ((), tuple(requests)))

    def faults(self, history: Iterable[Operation]) -> list[str]:
        """Return no violations. This workload has no invariant that a quick check could test."""
        return []
