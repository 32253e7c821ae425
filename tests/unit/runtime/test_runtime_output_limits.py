"""Tests for output buffer limits: which clients are disconnected, and how slow readers are treated."""

from __future__ import annotations

from pathlib import Path
from typing import Any, cast

import pytest

from kvnode.config import MIB, Config
from kvnode.runtime.output_limits import STALLED_S, OutputLimits


class Client:
    """The transport of one. `left`: bytes that it has not read."""

    def __init__(self, left: int) -> None:
        self.left = left
        self.is_cut_off = False

    def get_write_buffer_size(self) -> int:
        return self.left

    def abort(self) -> None:
        self.is_cut_off = True


class World:
    """The clock and the operator's log of an Unread."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.told: list[tuple[int, str]] = []
        config = Config("A", Path("data"), (), output_bytes_max=MIB, unread_replies_bytes_max=10 * MIB)
        self.unread = OutputLimits(config, lambda: self.now_s, self)

    def warning(self, event: str, *, client: int, limit: str, **_: object) -> None:
        assert event.startswith("client cut off")
        self.told.append((client, limit))

    def add(self, client_id: int, left: int) -> Client:
        client = Client(left)
        self.unread.add(client_id, cast(Any, client))
        return client

    def run(self, seconds: float) -> None:
        for _ in range(int(seconds)):
            self.now_s += 1
            self.unread.look()


@pytest.fixture
def world() -> World:
    return World()


def test_who_takes_nothing_of_more_than_its_share_is_cut_off(world: World) -> None:
    client, small = world.add(1, MIB + 1), world.add(2, MIB)
    world.run(STALLED_S - 1)
    assert not client.is_cut_off
    world.run(1)
    assert client.is_cut_off
    world.run(100)
    assert not small.is_cut_off
    assert world.told == [(1, "output_bytes_max")]


def test_who_reads_a_large_reply_slowly_gets_it(world: World) -> None:
    client = world.add(1, 9 * MIB)
    while client.left > MIB:
        world.run(STALLED_S - 1)
        client.left -= 64 * 1024
    assert not client.is_cut_off


def test_of_all_together_who_takes_nothing_goes_first_then_who_has_most(world: World) -> None:
    still, reads = world.add(1, MIB - 1), world.add(2, 4 * MIB)
    world.run(STALLED_S - 1)
    reads.left -= 1
    world.run(1)
    most = world.add(3, 6 * MIB)
    world.unread.wrote(6 * MIB)  # no second's look can wait for that
    assert [still.is_cut_off, reads.is_cut_off, most.is_cut_off] == [True, False, False]
    last = world.add(4, 2 * MIB)
    world.unread.wrote(2 * MIB)
    assert [reads.is_cut_off, most.is_cut_off, last.is_cut_off] == [False, True, False]
    assert world.told == [(1, "unread_replies_bytes_max"), (3, "unread_replies_bytes_max")]
