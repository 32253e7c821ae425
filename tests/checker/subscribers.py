"""Checks that all subscribers receive messages in one order, without gaps or repeats.

Every subscription covers all channels, so its messages must be a contiguous part of that order. The part must start no
later than the first message that was published after the subscription was confirmed. While the subscription is open,
the part must reach the end of the order.

The order comes from the log. collection_log.py checks that it holds each acknowledged message once, in real-time order.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from math import inf

from tests.checker.collection_models import PUBLISHES
from tests.checker.history import Operation

Message = tuple[bytes, bytes]
"""A channel and the text that was published to it."""


@dataclass(slots=True)
class Subscription:
    """One connection of a subscriber, from the time of its confirmation."""

    name: str
    confirmed: float
    messages: list[Message] = field(default_factory=list)
    is_open: bool = True


def faults(subscriptions: Iterable[Subscription], order: Sequence[Message], history: Iterable[Operation]) -> list[str]:
    """Return the first violation of each subscription. `history` has the requests that published the messages."""
    sent = {operation.argument: operation.invoked for operation in history if operation.kind in PUBLISHES}
    last_sent = list(accumulate((sent.get(message, -inf) for message in order), max))
    positions = {message: position for position, message in enumerate(order)}
    found = []
    for subscription in subscriptions:
        due = bisect_right(last_sent, subscription.confirmed)
        messages = list(subscription.messages)
        start = min(due, positions.get(messages[0], due)) if messages else due
        if fault := _difference(messages, order[start:], subscription.is_open):
            found.append(f"{subscription.name} {fault}")
    return found


def _difference(messages: list[Message], expected: Sequence[Message], is_open: bool) -> str:
    for number, message in enumerate(messages):
        if number == len(expected) or message != expected[number]:
            what = "again" if message in messages[:number] else "out of order"
            return f"received {message} {what}, instead of {expected[number] if number < len(expected) else 'nothing'}"
    if is_open and len(messages) < len(expected):
        return f"is open but has not received {expected[len(messages)]}"
    return ""
