"""Tests the order of replies on a real socket. unit/node/sessions/test_command_order.py has the other cases."""

from __future__ import annotations

import random

import pytest

from tests.support.cluster.harness import Cluster


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_fragmented_pipeline_is_answered_in_order_after_a_half_close(
    shared: Cluster, request: pytest.FixtureRequest, role: str
) -> None:
    rng = random.Random(2)
    values = [b"$%d\r\n%b\r\n" % (length, b"x" * length) for length in range(1, 80)]
    data = b"".join(b"*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n%bGET key\r\n" % value for value in values)
    with shared.connect(request.getfixturevalue(role)) as connection:
        while data:
            length = rng.choice((1, 2, 3, 7, 100, 1000))
            connection.send(data[:length])
            data = data[length:]
        connection.send_end()
        assert connection.rest() == b"".join(b"+OK\r\n" + value for value in values)
