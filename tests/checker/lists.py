"""Checks append-only lists with unique elements, in which each read shows the order of all earlier writes.

Every read must be a prefix of the longest read, and the length that an APPEND returns must match its element's
position.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import accumulate
from math import inf

from tests.checker.history import FAIL, OK, History, Operation
from tests.checker.real_time import floors

END = b";"
_REPLIES = {"GET": bytes | None, "APPEND": int}


class Order:
    """The order of a list's elements, according to its longest read."""

    def __init__(self, longest: bytes) -> None:
        self.longest = longest
        self.elements = [element + END for element in longest.split(END)[:-1]]
        self.element_at = dict(zip(accumulate(map(len, self.elements)), self.elements, strict=True))
        """Each element, by the offset at which it ends."""

    def faults(self, key: bytes, writers: dict[bytes, Operation]) -> Iterator[str]:
        """Find duplicate elements, and elements that no valid APPEND wrote to this list."""
        for element in self.elements:
            writer = writers.get(element)
            if writer is None or writer.status is FAIL or writer.key != key:
                yield f"{element!r} is in the list {key!r}, and its writer is: {writer}"
        if len(set(self.elements)) < len(self.elements):
            yield f"an element is twice in the list {key!r}: {self.longest!r}"

    def invoked_by_length(self, writers: dict[bytes, Operation]) -> dict[int, float]:
        """Map each prefix length to the latest invocation time of the APPENDs in that prefix."""
        times = [writers[element].invoked if element in writers else -inf for element in self.elements]
        return dict(zip(self.element_at, accumulate(times, max), strict=True))


def faults(operations: History, writers: dict[bytes, Operation]) -> Iterator[str]:
    """Find violations in one list's operations. `writers` maps each element to its APPEND, even a failed one."""
    for operation in operations:
        if operation.status is OK and not isinstance(operation.result, _REPLIES[operation.kind]):
            yield f"invalid reply: {operation}"
            return
    reads = [operation.result or b"" for operation in operations if operation.kind == "GET" and operation.status is OK]
    order = Order(max(reads, key=len, default=b""))
    yield from order.faults(operations[0].key, writers)
    invoked_by_length = order.invoked_by_length(writers)
    appends: dict[int, Operation] = {}
    for operation, floor in floors(operations, length):
        if operation.status is not OK:
            continue
        reached = length(operation)
        fault = _read_fault(operation, order) if operation.kind == "GET" else _append_fault(operation, order, appends)
        if fault:
            yield fault
        if invoked_by_length.get(reached, -inf) > operation.returned:
            yield f"it saw what had not been asked for yet: {operation}"
        if reached - len(operation.argument or b"") < max(floor, 0):
            yield f"the list had been {max(floor, 0)} bytes long before: {operation}"


def _read_fault(read: Operation, order: Order) -> str | None:
    if not order.longest.startswith(read.result or b""):
        return f"not a prefix of the longest read, {order.longest!r}: {read}"
    if length(read) and length(read) not in order.element_at:
        return f"no element ends there: {read}"
    return None


def _append_fault(append: Operation, order: Order, appends: dict[int, Operation]) -> str | None:
    end = length(append)
    if appends.setdefault(end, append) is not append:
        return f"two elements in one place: {appends[end]} and {append}"
    if end <= len(order.longest) and order.element_at.get(end) != append.argument:
        return f"the longest read has {order.element_at.get(end)!r} in its place: {append}"
    return None


def length(operation: Operation) -> int:
    """Return the list's length in bytes after the operation."""
    result = operation.result
    return result if isinstance(result, int) else len(result or b"")


def by_element(history: Iterable[Operation]) -> dict[bytes, Operation]:
    return {operation.argument: operation for operation in history if operation.kind == "APPEND"}
