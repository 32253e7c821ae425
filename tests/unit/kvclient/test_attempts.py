"""The order and timing of connection attempts. test_failover.py covers failures after sending."""

from __future__ import annotations

import pytest

from kvclient.attempts import Attempts
from kvclient.errors import NotApplied
from kvclient.nodes import Node

A, B, C = Node("a", 1), Node("b", 2), Node("c", 3)


def attempts(first: int = 0) -> Attempts:
    return Attempts((A, B, C), first, is_read=False, deadline=10.0)


def test_each_node_is_tried_once_beginning_with_the_current_one() -> None:
    call = attempts(first=1)
    for node in (B, C, A):
        assert call.next_node(0.0, []) == node
        call.not_applied(node, "connection refused")
    with pytest.raises(NotApplied) as caught:
        call.next_node(0.0, [])
    assert caught.value.text == (
        "no node accepted the command: "
        "b:2: connection refused; c:3: connection refused; a:1: connection refused"
    )  # fmt: skip
    assert caught.value.code == ""


def test_only_the_first_node_is_tried_after_the_deadline() -> None:
    call = attempts()
    assert call.next_node(11.0, []) == A
    assert call.wait_s(11.0) == pytest.approx(0.05)
    call.not_applied(A, "timed out")
    with pytest.raises(NotApplied):
        call.next_node(11.0, [])
    assert call.time_left(8.0, at_most=5.0) == 2.0
    assert call.time_left(1.0, at_most=5.0) == 5.0


def test_a_slow_connection_starts_a_parallel_attempt() -> None:
    call = attempts()
    assert call.next_node(1.0, []) == A
    assert call.wait_s(1.0) == pytest.approx(0.5)
    assert call.next_node(1.2, [A]) is None
    assert call.wait_s(1.2) == pytest.approx(0.3)
    assert call.next_node(1.5, [A]) == B
    call.not_applied(B, "connection refused")
    assert call.next_node(1.5, [A]) == C
    assert call.wait_s(1.5) == pytest.approx(8.5)
    assert call.next_node(9.9, [A, C]) is None
    with pytest.raises(NotApplied, match=r": b:2: connection refused; a:1: timed out; c:3: timed out$"):
        call.next_node(10.0, [A, C])


def test_a_short_call_has_time_for_every_node() -> None:
    call = attempts()
    for now, node in ((9.7, A), (9.8, B), (9.9, C)):
        assert call.next_node(now, []) == node
        assert call.wait_s(now) == pytest.approx(0.1)
