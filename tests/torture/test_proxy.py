"""Tests that the proxies apply each rule to frames and otherwise leave the traffic unchanged."""

from __future__ import annotations

import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from kvnode.net.frames import Frames, frame
from kvnode.node.peers import wire
from tests.support.cluster.harness import HOST, eventually
from tests.torture.links import Links, away_from, both_ways, bridge, combine, format_pairs, isolate, split, towards
from tests.torture.proxy import QUEUE_BYTES_MAX, Rule

TIMEOUT_S = 5.0
QUIET_S = 0.1
"""How long to wait when checking that nothing arrives."""
HELLO = ["hello"]
A_TO_B = [("A", "B")]
FORWARD = wire._TYPES.index(wire.Forward)


class Endpoint:
    """A socket that sends and receives frames."""

    def __init__(self, connected: socket.socket) -> None:
        self.socket = connected
        self._frames = Frames(1 << 30)
        self._bodies: list[bytes] = []

    def send(self, *messages: Any) -> None:
        self.socket.sendall(b"".join(map(frame, messages)))

    def receive(self, count: int = 1, timeout_s: float = TIMEOUT_S) -> list[bytes]:
        """Return the next `count` frames."""
        self.socket.settimeout(timeout_s)
        while len(self._bodies) < count:
            data = self.socket.recv(65536)
            if not data:
                raise ConnectionResetError("closed")
            self._bodies += self._frames.feed(data)
        taken, self._bodies = self._bodies[:count], self._bodies[count:]
        return [len(body).to_bytes(4, "big") + body for body in taken]

    def expect(self, *messages: Any) -> None:
        assert self.receive(len(messages)) == list(map(frame, messages))

    def expect_nothing(self, for_s: float = QUIET_S) -> None:
        with pytest.raises(TimeoutError):
            self.receive(1, for_s)

    def expect_close(self) -> None:
        with pytest.raises(ConnectionResetError):
            self.receive()

    def read_to_end(self) -> bytes:
        """Read until the connection closes."""
        self.socket.settimeout(TIMEOUT_S)
        received = b""
        try:
            while data := self.socket.recv(65536):
                received += data
        except ConnectionResetError:
            pass
        return received


class Endpoints:
    """Listening sockets that stand in for members A and B, and the proxies between them."""

    def __init__(self) -> None:
        self._listening = {id: socket.create_server((HOST, 0)) for id in "AB"}
        for each in self._listening.values():
            each.settimeout(TIMEOUT_S)
        self.links = Links({id: each.getsockname()[1] for id, each in self._listening.items()})
        self._open: list[socket.socket] = []

    def dial(self, source: str = "A", target: str = "B") -> Endpoint:
        dialed = socket.create_connection((HOST, self.links.ports[source, target]), TIMEOUT_S)
        self._open.append(dialed)
        return Endpoint(dialed)

    def accept(self, target: str = "B") -> Endpoint:
        accepted, _ = self._listening[target].accept()
        self._open.append(accepted)
        return Endpoint(accepted)

    def expect_dial_reset(self, source: str = "A", target: str = "B") -> None:
        with pytest.raises(ConnectionResetError):  # The reset may hit the connect or the first read.
            self.dial(source, target).receive()

    def expect_no_dial(self, target: str = "B") -> None:
        self._listening[target].settimeout(QUIET_S)
        with pytest.raises(TimeoutError):
            self._listening[target].accept()
        self._listening[target].settimeout(TIMEOUT_S)

    def connect(self, source: str = "A", target: str = "B") -> tuple[Endpoint, Endpoint]:
        """Open a connection, send the handshake and return both ends."""
        near = self.dial(source, target)
        far = self.accept(target)
        near.send(HELLO)
        far.expect(HELLO)
        return near, far

    def close(self) -> None:
        for each in (*self._open, *self._listening.values()):
            each.close()
        self.links.close()


@pytest.fixture
def endpoints() -> Iterator[Endpoints]:
    made = Endpoints()
    try:
        yield made
    finally:
        made.close()


def test_bytes_pass_both_ways(endpoints: Endpoints) -> None:
    near, far = endpoints.connect()
    near.send([1], [2, b"x" * 300_000], [3])
    far.expect([1], [2, b"x" * 300_000], [3])
    far.send(["welcome"])
    near.expect(["welcome"])
    assert endpoints.links.streams() == {("A", "B"): 1, ("B", "A"): 1}


def test_close_is_forwarded_after_a_partial_frame(endpoints: Endpoints) -> None:
    near, far = endpoints.connect()
    near.socket.sendall(frame([1]) + frame([2])[:-1])
    near.socket.close()
    assert far.read_to_end() == frame([1]) + frame([2])[:-1]
    far.socket.close()
    eventually(lambda: not any(endpoints.links.streams().values()), "no connection is left")


def test_rule_applies_to_one_direction_whichever_side_dialed(endpoints: Endpoints) -> None:
    dialed_by_a, dialed_by_b = endpoints.connect("A", "B"), endpoints.connect("B", "A")
    rule_id = endpoints.links.add_rule(A_TO_B, held=True)
    for from_a, from_b in (dialed_by_a, reversed(dialed_by_b)):
        from_a.send([1])
        from_b.send([2])
        from_a.expect([2])
        from_b.expect_nothing()
    endpoints.links.remove_rule(rule_id)
    dialed_by_a[1].expect([1])
    dialed_by_b[0].expect([1])


def test_rules_combine_and_are_removed_independently(endpoints: Endpoints) -> None:
    links = endpoints.links
    one = links.add_rule(A_TO_B, delay_ms=5, lost=0.1, bytes_per_second=1000)
    other = links.add_rule(links.all, delay_ms=2, repeated=0.5, bytes_per_second=500, held=True, user_timeout_s=None)
    assert links.rule(("A", "B")) == Rule(5, 0, 500, 0.1, 0.5, held=True, user_timeout_s=None)
    assert links.rule(("B", "A")) == Rule(2, 0, 500, 0, 0.5, held=True, user_timeout_s=None)
    links.remove_rule(one)
    assert links.rule(("A", "B")) == links.rule(("B", "A"))
    links.remove_rule(other)
    links.remove_rule(other)
    assert links.rule(("A", "B")) == Rule()
    links.add_rule(A_TO_B, held=True)
    links.heal()
    assert links.rule(("A", "B")) == Rule()


def test_combined_rule_keeps_the_blocking_rules_timeout() -> None:
    unlimited, limited = Rule(held=True, user_timeout_s=None), Rule(black_hole=True, user_timeout_s=1.0)
    assert combine(limited, Rule(delay_ms=1)).user_timeout_s == 1.0
    assert combine(unlimited, Rule(delay_ms=1)).user_timeout_s is None
    assert combine(Rule(delay_ms=1), Rule()).user_timeout_s == Rule().user_timeout_s


def test_delay_postpones_frames_without_reordering(endpoints: Endpoints) -> None:
    near, far = endpoints.connect()
    endpoints.links.add_rule(A_TO_B, delay_ms=80, jitter_ms=30)
    began = time.monotonic()
    near.send(*([number] for number in range(20)))
    far.expect(*([number] for number in range(20)))
    assert time.monotonic() - began >= 0.05


def test_user_timeout_resets_only_the_sender(endpoints: Endpoints) -> None:
    near, far = endpoints.connect()
    endpoints.links.add_rule(A_TO_B, held=True, user_timeout_s=0.2)
    far.send([1])
    near.expect([1])
    near.send([2])
    near.expect_close()
    far.expect_nothing()
    endpoints.links.heal()
    far.expect_nothing()
    far.send([3])  # Only this write reveals that the other end is closed.
    far.expect_close()


def test_black_hole_silences_a_connection_permanently_without_closing_it(endpoints: Endpoints) -> None:
    near, far = endpoints.connect()
    untouched, far_untouched = endpoints.connect()
    hole = endpoints.links.add_rule(A_TO_B, black_hole=True, user_timeout_s=None)
    near.send([1])
    far.expect_nothing()
    endpoints.links.remove_rule(hole)
    near.send([2])
    far.expect_nothing()
    far.send([3])
    near.expect([3])
    near.socket.close()
    far.expect_nothing()
    untouched.send([4])
    far_untouched.expect([4])


def test_dial_waits_until_the_link_is_unblocked(endpoints: Endpoints) -> None:
    for rule in ({"held": True}, {"black_hole": True}):
        rule_id = endpoints.links.add_rule([("B", "A")], **rule)
        near = endpoints.dial()
        near.send(HELLO)
        endpoints.expect_no_dial()
        endpoints.links.remove_rule(rule_id)
        endpoints.accept().expect(HELLO)


def test_dial_to_a_blocked_or_closed_target_is_reset(endpoints: Endpoints) -> None:
    endpoints.links.add_rule(A_TO_B, held=True)
    endpoints.expect_dial_reset()
    endpoints.links.heal()
    endpoints._listening["B"].close()
    endpoints.expect_dial_reset()


def test_refusing_new_connections_keeps_existing_ones(endpoints: Endpoints) -> None:
    near, far = endpoints.connect()
    endpoints.links.add_rule(A_TO_B, refused=True)
    endpoints.expect_dial_reset()
    near.send([1])
    far.expect([1])
    endpoints.connect("B", "A")


def test_frame_loss_spares_handshakes_and_forwarded_commands(endpoints: Endpoints) -> None:
    endpoints.links.add_rule(endpoints.links.all, lost=1.0)
    near, far = endpoints.connect()
    near.send([1], [FORWARD, 2], [3], [FORWARD, 4])
    far.expect([FORWARD, 2], [FORWARD, 4])
    far.send(["welcome"], [5])
    near.expect(["welcome"])
    near.expect_nothing()
    assert endpoints.links.counts()["lost"] == 3


def test_frame_duplication_spares_handshakes_and_forwarded_commands(endpoints: Endpoints) -> None:
    endpoints.links.add_rule(A_TO_B, repeated=1.0)
    near, far = endpoints.connect()
    near.send([1], [FORWARD, 2], [3])
    far.expect([1], [1], [FORWARD, 2], [3], [3])


def test_frame_reordering_spares_forwarded_commands(endpoints: Endpoints) -> None:
    near, far = endpoints.connect()
    endpoints.links.add_rule(A_TO_B, reordered=1.0, delay_ms=50)
    near.send([1], [2], [3], [FORWARD, 4], [5])
    far.expect([2], [3], [1], [FORWARD, 4], [5])


def test_a_connection_is_cut_in_the_middle_of_a_frame(endpoints: Endpoints) -> None:
    for _ in range(5):
        near, far = endpoints.connect()
        rule_id = endpoints.links.add_rule(A_TO_B, cuts=1.0)
        near.send([1, "a longer message"], [2])
        arrived = far.read_to_end()
        assert frame([1, "a longer message"]).startswith(arrived)
        assert 0 < len(arrived) < len(frame([1, "a longer message"]))
        near.expect_close()
        endpoints.links.remove_rule(rule_id)


def test_all_connections_of_a_link_are_cut_at_once(endpoints: Endpoints) -> None:
    pairs = [*endpoints.connect(), *endpoints.connect("B", "A")]
    assert endpoints.links.cut(A_TO_B) == 2
    for end in pairs:
        end.expect_close()
    endpoints.connect()


def test_bandwidth_limit_delays_frames_and_applies_backpressure(endpoints: Endpoints) -> None:
    near, far = endpoints.connect()
    slow = endpoints.links.add_rule(A_TO_B, bytes_per_second=100_000)
    began = time.monotonic()
    near.send([b"x" * 30_000])
    far.expect([b"x" * 30_000])
    assert time.monotonic() - began >= 0.25
    near.socket.settimeout(2 * QUIET_S)
    with pytest.raises(TimeoutError):
        near.socket.sendall(frame([b"x" * 10_000]) * (100 * QUEUE_BYTES_MAX // 10_000))
    endpoints.links.remove_rule(slow)


def test_replay_resends_closed_connections_without_forwarded_commands(endpoints: Endpoints) -> None:
    near, far = endpoints.connect()
    near.send([1], [FORWARD, 2], [3])
    far.expect([1], [FORWARD, 2], [3])
    assert endpoints.links.replay(A_TO_B) == 0
    near.socket.close()
    assert far.read_to_end() == b""
    far.socket.close()
    eventually(lambda: endpoints.links.replay(A_TO_B) == 3, "the connection is over, and is replayed")
    again = endpoints.accept()
    assert again.read_to_end() == frame(HELLO) + frame([1]) + frame([3])


def test_unframed_traffic_is_forwarded_and_held() -> None:
    with socket.create_server((HOST, 0)) as listening, closing(Links(ports_of(listening), is_framed=False)) as links:
        near = socket.create_connection((HOST, links.ports["A", "B"]), TIMEOUT_S)
        with near, listening.accept()[0] as far:
            far.settimeout(TIMEOUT_S)
            near.sendall(b"PING\r\n")
            assert far.recv(100) == b"PING\r\n"
            rule_id = links.add_rule(A_TO_B, held=True)
            near.sendall(b"\xff\xff\xff\xff\xff")
            far.settimeout(QUIET_S)
            with pytest.raises(TimeoutError):
                far.recv(100)
            links.remove_rule(rule_id)
            far.settimeout(TIMEOUT_S)
            assert far.recv(100) == b"\xff\xff\xff\xff\xff"


def test_dialer_on_a_shared_port_is_identified_by_process_id() -> None:
    dialer = (
        "import socket, sys; input(); s = socket.create_connection(('127.0.0.1', int(sys.argv[1]))); "
        "s.sendall(b'x'); s.settimeout(10); print(s.recv(10), flush=True)"
    )
    with (
        socket.create_server((HOST, 0)) as listening,
        closing(Links(ports_of(listening), is_framed=False, is_named=False)) as links,
        subprocess.Popen(
            [sys.executable, "-c", dialer, str(links.ports["", "B"])], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        ) as known,
    ):
        links.processes({"A": known.pid})
        assert known.stdin is not None
        known.stdin.write(b"\n")
        known.stdin.flush()
        listening.settimeout(TIMEOUT_S)
        with listening.accept()[0] as far:
            assert links.streams()["A", "B"] == 1
            with pytest.raises(ConnectionResetError):
                dial_and_read(links.ports["", "B"])  # This process is not a known dialer.
            rule_id = links.add_rule([("B", "A")], held=True)
            far.sendall(b"answer")
            with pytest.raises(subprocess.TimeoutExpired):
                known.wait(QUIET_S)
            links.remove_rule(rule_id)
            assert known.communicate(timeout=TIMEOUT_S)[0] == b"b'answer'\n"


def dial_and_read(port: int) -> bytes:
    with socket.create_connection((HOST, port), TIMEOUT_S) as dialed:
        return dialed.recv(1)


def ports_of(listening: socket.socket) -> dict[str, int]:
    """Return peer ports for two members. A is never dialed."""
    return {"A": 1, "B": listening.getsockname()[1]}


def test_partition_shapes() -> None:
    assert format_pairs(isolate("ABC", "A")) == "A>B A>C B>A C>A"
    assert format_pairs(towards("ABC", "A")) == "B>A C>A"
    assert format_pairs(away_from("ABC", "A")) == "A>B A>C"
    assert format_pairs(both_ways([("A", "B")])) == "A>B B>A"
    assert format_pairs(split("AB", "C")) == "A>C B>C C>A C>B"
    assert format_pairs(bridge("ABCDE", "C")) == "A>D A>E B>D B>E D>A D>B E>A E>B"
