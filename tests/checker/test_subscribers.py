"""Tests that the check of subscribers accepts contiguous parts of the order and nothing else."""

from __future__ import annotations

import pytest

from tests.checker import subscribers
from tests.checker.history import OK, Operation
from tests.checker.subscribers import Subscription

ORDER = [(b"channel", b"%d" % number) for number in range(5)]
HISTORY = [Operation(0, "PUBLISH", b"", message, time, time + 0.9, OK) for time, message in enumerate(ORDER)]


def faults(confirmed: float, numbers: str, *, is_open: bool) -> list[str]:
    messages = [(b"channel", number.encode()) for number in numbers]
    return subscribers.faults([Subscription("it", confirmed, messages, is_open)], ORDER, HISTORY)


@pytest.mark.parametrize(("confirmed", "numbers"), [(-1, "01234"), (1.5, "234"), (1.5, "1234"), (9, ""), (9, "4")])
def test_a_subscription_starts_at_its_confirmation_or_before_and_may_close_anywhere(
    confirmed: float, numbers: str
) -> None:
    assert faults(confirmed, numbers, is_open=True) == []
    for end in range(len(numbers)):
        assert faults(confirmed, numbers[:end], is_open=False) == []


@pytest.mark.parametrize(
    ("numbers", "fault"),
    [
        ("124", "b'4') out of order, instead of (b'channel', b'3')"),
        ("1223", "b'2') again"),
        ("2344", "again, instead of nothing"),
        ("243", "b'4') out of order"),
        ("34", "instead of (b'channel', b'2')"),
        ("29", "b'9') out of order"),
        ("9", "b'9') out of order"),
    ],
    ids=["gap", "repeat", "repeat at the end", "reordered", "late start", "not logged", "only one not logged"],
)
def test_any_other_sequence_is_rejected(numbers: str, fault: str) -> None:
    (found,) = faults(1.5, numbers, is_open=False)
    assert fault in found


@pytest.mark.parametrize("numbers", ["", "23"])
def test_an_open_subscription_must_reach_the_end(numbers: str) -> None:
    (found,) = faults(1.5, numbers, is_open=True)
    assert "is open but has not received" in found
