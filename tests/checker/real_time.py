"""The real-time order of operations: which ones returned before another was invoked."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from tests.checker.history import OK, Operation

LOWEST = -1


def floors(operations: Iterable[Operation], height: Callable[[Operation], Any]) -> Iterator[tuple[Operation, Any]]:
    """Yield each operation in invocation order with its floor, in O(n log n).

    The floor is the greatest `height` of the operations that returned before it was invoked, or LOWEST if none did.
    """
    by_invocation = sorted(operations, key=lambda operation: operation.invoked)
    answered = [operation for operation in by_invocation if operation.status is OK]
    answered.sort(key=lambda operation: operation.returned)
    floor = LOWEST
    position = 0
    for operation in by_invocation:
        invoked = operation.invoked
        while position < len(answered) and answered[position].returned < invoked:
            floor = max(floor, height(answered[position]))
            position += 1
        yield operation, floor
