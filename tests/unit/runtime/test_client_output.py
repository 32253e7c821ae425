"""The backlogs of clients that have not taken their output: order, memory, pacing and stalled clients."""

import tracemalloc
from pathlib import Path

import pytest

from kvnode.config.config import MIB, Config
from kvnode.runtime.client_output import SLICE_BYTES, STALLED_S, STEP_BYTES, ClientOutput


class Socket:
    """A connection and its transport. It takes `room` bytes, and then reports that it is full."""

    def __init__(self, world, room):
        self.output, self.room, self.transport = world.output, room, self
        self.received, self.end = bytearray(), ""

    def add(self, data):
        self.output.add(id(self), self, data)
        return self

    def write(self, data):
        self.received += data
        if len(self.received) > self.room:
            self.output.on_full(id(self), self)

    def read(self, size):
        self.room += size
        self.output.on_room(id(self))

    def get_write_buffer_size(self):
        return max(0, len(self.received) - self.room)

    def is_closing(self):
        return bool(self.end)

    def close(self):
        self.end = "closed"

    def abort(self):
        self.end = "aborted"


class World:
    """An event loop in virtual time, and the server log."""

    def __init__(self):
        self.now_s, self.callbacks, self.limits, self.backed_up = 0, [], [], {}
        self.call_soon = self.callbacks.append
        config = Config("A", Path("data"), (), output_bytes_max=MIB)
        self.output = ClientOutput(config, self, self, self.backed_up.__setitem__)

    def time(self):
        return self.now_s

    def warning(self, event, *, limit, **_):
        self.limits.append(limit)

    def run(self, seconds=0):
        while self.callbacks:
            self.callbacks.pop()()
        self.now_s += seconds
        self.output.disconnect_stalled()


@pytest.fixture
def world():
    return World()


def test_a_backlog_keeps_its_order_and_is_sent_before_the_close(world):
    client, writes = Socket(world, 10), [b"a" * 200_000, b"b", b"c" * 4000, b"d" * 5000, b"e"] * 2
    for data in writes:
        client.add(data)
    world.output.close(id(client), client)
    world.run()
    assert (client.end, world.backed_up) == ("", {id(client): True})
    client.read(MIB)
    world.run()
    assert (client.end, world.backed_up) == ("closed", {id(client): False})
    assert client.received == b"".join(writes)
    assert not world.output.unsent().clients


def test_small_messages_take_the_memory_that_is_counted(world):
    client = Socket(world, 0)
    tracemalloc.start()
    for number in range(4000):
        client.add(b"%050d" % number)
    used = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    assert used < 1.2 * world.output.unsent().clients[id(client)] == 240_000


def test_a_message_to_many_subscribers_counts_once_and_is_sent_in_steps(world):
    message = bytes(MIB)
    clients = [Socket(world, MIB).add(message) for _ in range(30)]
    world.callbacks.pop()()
    assert sum(len(client.received) for client in clients) == STEP_BYTES
    unsent = world.output.unsent()
    assert sum(unsent.clients.values()) - unsent.shared_bytes == MIB
    world.run()
    assert all(client.received == message for client in clients)
    assert world.output.unsent().shared_bytes == 0


def test_a_stalled_client_is_disconnected_only_above_the_output_limit(world):
    large, small = (Socket(world, 0).add(bytes(size + SLICE_BYTES)) for size in (MIB + 1, MIB))
    world.run(STALLED_S - 1)
    assert not large.end
    world.run(1)
    assert large.end == "aborted"
    world.run(100)
    assert (small.end, world.limits) == ("", ["output_bytes_max"])
    assert world.output.unsent().stalled == {id(small)}


def test_a_client_that_reads_a_large_reply_slowly_gets_it(world):
    client = Socket(world, 0).add(bytes(9 * MIB))
    while len(client.received) < 9 * MIB:
        world.run(STALLED_S - 1)
        assert not client.end
        client.read(SLICE_BYTES)
