"""What a blocking command waits for. node/queues/waiters.py does the waiting, at the client's own node.

The handler of a blocking command never blocks. It replies with a null if it finds nothing, which is also what the
command does inside a transaction or script. The node runs it again when one of its keys can serve it.
"""

from __future__ import annotations

from math import ceil
from typing import Any, Final

from kvnode.reply import CommandError
from kvnode.store.execution.arguments import INT64_MAX, check_key_count
from kvnode.store.execution.floats import parse_float
from kvnode.store.types.interface import ValueType

EVERYONE: Final = 1 << 60
"""A supply that wakes all waiters."""


class Demand:
    """What a waiter wants from one key.

    Waiters with an equal `queue`, which must be hashable, compete for the same elements, oldest first."""

    def __init__(self, key: bytes, queue: Any) -> None:
        self.key = key
        self.queue = queue

    def supply(self, value: Any) -> int:
        """Return how many waiters of this queue would get a reply, or an error, from the key's value or from None."""
        raise NotImplementedError


class AnyElement(Demand):
    """An element of a collection whose ValueType is `queue`."""

    def supply(self, value: Any) -> int:
        return value.count if type(value) in self.queue.classes else 0


class Wait:
    """A command that blocks for up to `timeout_ms`, or forever if that is 0. `attempt` is the request to repeat.

    If `question` is set, the node runs that read first and passes its reply, a bulk string, to `resolve`.
    `destination` is the key to which the command moves its element, if any."""

    def __init__(self, attempt: list[bytes], demands: list[Demand], timeout_ms: int) -> None:
        self.attempt = attempt
        self.demands = demands
        self.timeout_ms = timeout_ms
        self.question: list[bytes] | None = None
        self.destination: bytes | None = None

    def resolve(self, answer: bytes) -> None:
        """Complete `attempt` and `demands` with the answer to `question`."""
        raise NotImplementedError


def for_element(args: list[bytes], keys: list[bytes], type_: ValueType, timeout: bytes) -> Wait:
    """Return the wait of a blocking pop, whose timeout is in seconds."""
    check_key_count(len(keys))
    return Wait(args, [AnyElement(key, type_) for key in keys], parse_timeout(timeout))


def parse_timeout(seconds: bytes) -> int:
    """Parse the timeout of a blocking pop and return it in milliseconds."""
    if seconds.isdigit() and len(seconds) < 10:
        return 1000 * int(seconds)
    number = parse_float(seconds, "ERR timeout is not a float or out of range")
    if number < 0:
        raise CommandError("ERR timeout is negative")
    if number > INT64_MAX // 1000:
        raise CommandError("ERR timeout is out of range")
    return ceil(number * 1000)
