"""C2: a black-box linearizability checker, which uses only the times and results of operations.

It uses Wing and Gong's search with Lowe's improvements. Each step picks a remaining operation that was invoked before
the earliest remaining return, and applies it if the model allows its result. If no operation fits, the search
backtracks. The rest of the search depends only on the set of applied operations and the resulting state, so each such
pair is visited only once.

Linearizability is local, so each key is checked separately (Herlihy and Wing; P-compositionality in Horn and Kroening).
Keys that share a multi-key operation are checked together.

Within a partition, operations with a known outcome are numbered in return order, so the earliest remaining return has
the lowest remaining number. The applied set is stored as a number, `low`, below which all operations are applied, plus
a bit mask for the few above it. Memory per step therefore does not grow with the history. Operations with an unknown
outcome are numbered last, in invocation order. They have their own bit mask and need not be applied at all.

Three rules prune the search without changing the verdict:

- A read that fits is applied immediately. It does not change the state, so any order that applies it later also works
  with it here.
- Identical operations with an unknown outcome are applied in invocation order, because none of them ever returns.
- An operation with an unknown outcome is applied only if it affects the next operation. If the next one also fits
  without it and produces the same state, the search gets equally far and can still apply it later.

The worst case is exponential in the number of concurrent operations, so the search has step and time limits.
"""

from __future__ import annotations

import time
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

from tests.checker.history import FAIL, OK, History, Operation
from tests.checker.models import Keys, Model
from tests.checker.verdict import LINEARIZABLE, Outcome, Verdict

STEPS_MAX = 2_000_000
"""Each step takes 10 to 30 microseconds, and a few hundred bytes until the search ends."""
SECONDS_MAX = 60.0
STEPS_PER_LIMIT_CHECK = 1024
SHOWN_MAX = 12

Choices = Callable[[Any, Operation], Iterable[Operation]]
"""Returns the ways in which an operation with an unknown outcome can take effect in a state. SPOP has several."""


def _no_choice(_: Any, operation: Operation) -> Iterable[Operation]:
    return (operation,)


def check(
    history: Iterable[Operation],
    model: Callable[[tuple[Any, ...]], Model] = Keys,
    *,
    steps_max: int = STEPS_MAX,
    seconds_max: float = SECONDS_MAX,
    clock: Callable[[], float] = time.monotonic,
) -> Verdict:
    """Check each partition separately, with its own limits. A violation takes precedence over an undecided result."""
    undecided = LINEARIZABLE
    for keys, operations in parts(history):
        verdict = check_part(operations, model(keys), steps_max, clock() + seconds_max, clock)
        if verdict.outcome is Outcome.NOT_LINEARIZABLE:
            return verdict
        if verdict.outcome is Outcome.UNDECIDED:
            undecided = verdict
    return undecided


def parts(history: Iterable[Operation]) -> list[tuple[tuple[Any, ...], History]]:
    """Partition the keys and operations by the multi-key operations that link them. Omit failed operations."""
    parent: dict[Any, Any] = {}

    def root(key: Any) -> Any:
        while parent.setdefault(key, key) != key:
            parent[key] = key = parent[parent[key]]
        return key

    operations = [operation for operation in history if operation.status is not FAIL]
    for operation in operations:
        first = root(operation.keys[0])
        for key in operation.keys[1:]:
            parent[root(key)] = first
    found: dict[Any, tuple[list[Any], History]] = {}
    for key in parent:
        found.setdefault(root(key), ([], []))[0].append(key)
    for operation in operations:
        found[root(operation.keys[0])][1].append(operation)
    return [(tuple(keys), grouped) for keys, grouped in found.values()]


class Node(NamedTuple):
    """A search node: the set of applied operations, the resulting state, and the step that led here."""

    low: int
    above: int
    """Bit i is set if operation `low + i` is applied. Bit 0 is never set."""
    unknown: int
    """Bit i is set if the i-th operation with an unknown outcome is applied."""
    state: Any
    taken: int
    """The number of applied operations with a known outcome."""
    parent: Node | None
    operation: Operation | None
    without: Any = None
    """The parent node, if the last step applied an operation with an unknown outcome."""


class Search:
    def __init__(self, operations: Iterable[Operation], model: Model, choices: Choices = _no_choice) -> None:
        self.model = model
        self._choices_of = choices
        operations = list(operations)
        self.known = sorted((each for each in operations if each.status is OK), key=lambda each: each.returned)
        self.unknown = sorted(
            (each for each in operations if each.status is not OK and model.may_write(each)),
            key=lambda each: each.invoked,
        )
        self._reads, self._writes = self._choices()
        invoked = [operation.invoked for operation in self.unknown]
        self._unknown_counts = [bisect_right(invoked, operation.returned) for operation in self.known]
        self._twins = self._twins_before()
        self.best = Node(0, 0, 0, model.start, 0, None, None)
        self.steps = 0

    def __repr__(self) -> str:
        return f"Search known={len(self.known)} unknown={len(self.unknown)} best={self.best.taken} steps={self.steps}"

    def _choices(self) -> tuple[list[list[int]], list[list[int]]]:
        """For each `low`, return the reads and the writes from `low` on that were invoked before it returned."""
        known = self.known
        is_write = [self.model.may_write(operation) for operation in known]
        by_invocation = sorted(range(len(known)), key=lambda number: known[number].invoked)
        reads: list[list[int]] = []
        writes: list[list[int]] = []
        in_flight: set[int] = set()
        position = 0
        for low, operation in enumerate(known):
            while position < len(known) and known[by_invocation[position]].invoked <= operation.returned:
                in_flight.add(by_invocation[position])
                position += 1
            ordered = sorted(in_flight)
            reads.append([number for number in ordered if not is_write[number]])
            writes.append([number for number in ordered if is_write[number]])
            in_flight.discard(low)
        return reads, writes

    def _twins_before(self) -> list[int]:
        """For each unknown operation, return the bit of the previous identical one, or 0 if there is none."""
        newest: dict[Any, int] = {}
        twins = []
        for number, operation in enumerate(self.unknown):
            request = (operation.kind, operation.key, operation.argument)
            twins.append(newest.get(request, 0))
            newest[request] = 1 << number
        return twins

    def run(self, may_continue: Callable[[int], bool]) -> bool | None:
        """Return whether a valid order exists, or None if `may_continue(steps)` stops the search first."""
        start = self._take_reads(self.best)
        self.best = start
        if start.low == len(self.known):
            return True
        visited = {start[:4]}
        stack = [self._children(start)]
        while stack:
            node = next(stack[-1], None)
            if node is None:
                stack.pop()
                continue
            if node.taken > self.best.taken:
                self.best = node
                if node.low == len(self.known):
                    return True
            if node[:4] in visited:
                continue
            visited.add(node[:4])
            self.steps += 1
            if not self.steps % STEPS_PER_LIMIT_CHECK and not may_continue(self.steps):
                return None
            stack.append(self._children(node))
        return False

    def _children(self, node: Node) -> Iterator[Node]:
        low, above, unknown, *_ = node
        for number in self._writes[low]:
            if not above >> (number - low) & 1:
                fits, after = self._step(node, self.known[number])
                if fits:
                    yield self._take_reads(self._take(node, number, after))
        for number in range(self._unknown_counts[low]):
            bit, twin = 1 << number, self._twins[number]
            if not unknown & bit and unknown & twin == twin:
                for operation in self._choices_of(node.state, self.unknown[number]):
                    fits, after = self._step(node, operation)
                    if fits and after != node.state:  # An operation without an effect need not be applied.
                        child = Node(low, above, unknown | bit, after, node.taken, node, operation, without=node)
                        yield self._take_reads(child)

    def _step(self, node: Node, operation: Operation) -> tuple[bool, Any]:
        """Return whether to apply the operation at this node, and the resulting state."""
        fits, after = self.model.step(node.state, operation)
        if fits and node.without is not None:
            return self.model.step(node.without.state, operation) != (True, after), after
        return fits, after

    def _take(self, node: Node, number: int, state: Any) -> Node:
        low, above, unknown, _, taken, *_ = node
        above |= 1 << (number - low)
        full = (above ^ (above + 1)).bit_length() - 1  # the number of trailing 1 bits
        return Node(low + full, above >> full, unknown, state, taken + 1, node, self.known[number])

    def _take_reads(self, node: Node) -> Node:
        """Apply every read that fits this state, including those that become eligible as a result."""
        known, step = self.known, self.model.step
        state = node.state
        has_taken = True
        while has_taken and node.low < len(known):
            has_taken = False
            for number in self._reads[node.low]:
                if number >= node.low and not node.above >> (number - node.low) & 1 and step(state, known[number])[0]:
                    node = self._take(node, number, state)
                    has_taken = True
        return node

    # Failure reports

    def explain(self) -> str:
        best = self.best
        path: list[Operation] = []
        node: Node | None = best
        while node is not None:
            if node.operation is not None:
                path.append(node.operation)
            node = node.parent
        path.reverse()
        lines = [
            f"{len(self.known)} operations with a reply and {len(self.unknown)} without; "
            f"the longest order found explains {best.taken} replies, and ends in"
        ]
        lines += [f"    {operation}" for operation in path[-SHOWN_MAX:]]
        lines.append(f"which leaves {self.model.show(best.state)}. The next operation must be one of")
        lines += [f"    {operation}" for operation in self._stuck()]
        return "\n".join(lines)

    def _stuck(self) -> list[Operation]:
        best = self.best
        numbers = sorted({*self._reads[best.low], *self._writes[best.low]})
        known = [self.known[number] for number in numbers if not best.above >> (number - best.low) & 1]
        count = self._unknown_counts[best.low]
        return known + [self.unknown[number] for number in range(count) if not best.unknown >> number & 1]


def check_part(
    operations: Iterable[Operation],
    model: Model,
    steps_max: int = STEPS_MAX,
    until: float = float("inf"),
    clock: Callable[[], float] = time.monotonic,
    choices: Choices = _no_choice,
) -> Verdict:
    """Check one partition. The result is undecided after `steps_max` steps, or once `clock()` passes `until`."""
    search = Search(operations, model, choices)
    result = search.run(lambda steps: steps < steps_max and clock() < until)
    if result is None:
        return Verdict(Outcome.UNDECIDED, f"gave up after {search.steps} steps; {search.explain()}")
    return LINEARIZABLE if result else Verdict(Outcome.NOT_LINEARIZABLE, search.explain())
