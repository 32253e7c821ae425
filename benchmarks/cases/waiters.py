"""Measures what idle BLPOP clients cost other clients, and how soon a waiting client gets an element or a message."""

from __future__ import annotations

import resource
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext

from benchmarks.bench import Bench, Measured, in_turn
from benchmarks.load import Load
from benchmarks.results import Sample, percentile
from benchmarks.systems.kvnode import Kvnode
from benchmarks.systems.processes import HOST, NotReady
from benchmarks.systems.redis import Redis

WAITERS = 5_000
KEYS = 100_000
TIMEOUT_S = 30.0
PAUSE_S = 0.01
"""The pause before each request, in which a BLPOP blocks and the followers learn of the previous commit."""
DELIVERIES_PER_SECOND = 50
"""The deliveries in one measurement, for each second of `Bench.seconds`."""

System = Kvnode | Redis


def measure(bench: Bench) -> Measured:
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with ExitStack() as stack:
        kvnode = stack.enter_context(bench.kvnode())
        systems: list[System] = [kvnode]
        if valkey := bench.valkey():
            systems.append(stack.enter_context(valkey))
        for number in range(bench.rounds):
            for system in in_turn(systems, number):
                yield from _deliveries(system, max(1, int(DELIVERIES_PER_SECOND * bench.seconds)), number)
        for system in systems:
            system.fill(KEYS)
        for number in range(bench.rounds):
            for system in systems:
                for count in in_turn((0, WAITERS), number):
                    with _idle_waiters(system, count) if count else nullcontext():
                        kvnode.finish_checkpoints()
                        system.rest()
                        answer = system.run(Load(system.write, 50, seconds=bench.seconds, keys=KEYS))
                    yield Sample(f"set/{count}", system.label, number, answer.figures)
        yield kvnode.prove()


@contextmanager
def _idle_waiters(system: System, count: int) -> Iterator[None]:
    """Keep `count` clients blocked at the leader, each on its own key."""
    leader = system.leader()

    def wait_until_blocked(clients: int) -> None:
        system.wait_for(
            f"{clients} blocked clients", lambda: system.info(leader, "clients").get("blocked_clients") == str(clients)
        )

    with ExitStack() as stack:
        for number in range(count):
            stack.enter_context(connect(system, leader)).sendall(array(b"BLPOP", b"idle:%d" % number, b"0"))
        wait_until_blocked(count)
        yield
        wait_until_blocked(count)
    wait_until_blocked(0)


def _deliveries(system: System, count: int, number: int) -> Iterator[Sample]:
    """The sender is always at the leader. A Valkey replica refuses BLPOP, because it is a write.

    Each delivery follows a lone SET, and `sets` is the ratio of their median times."""
    leader = system.leader()
    follower = next(name for name in system.names if name != leader)
    for place, name in (("leader", leader), ("follower", follower)):
        system.settle()  # Otherwise a message of the previous measurement could reach the new subscriber.
        with connect(system, leader) as sender, connect(system, name) as receiver:
            if name == leader or isinstance(system, Kvnode):
                times = [(_time_set(sender), _time_pop(sender, receiver)) for _ in range(count)]
                yield Sample(f"pop at {place}", system.label, number, _figures(times))
            receiver.sendall(array(b"SUBSCRIBE", b"news"))
            expect(receiver, b"*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n")
            times = [(_time_set(sender), _time_message(sender, receiver)) for _ in range(count)]
            yield Sample(f"message at {place}", system.label, number, _figures(times))


def _figures(times: list[tuple[float, float]]) -> dict[str, float]:
    sets, deliveries = (latencies(list(each)) for each in zip(*times, strict=True))
    return {**deliveries, "sets": deliveries["p50_ms"] / sets["p50_ms"]}


def _time_set(sender: socket.socket) -> float:
    return _time_reply(sender, array(b"SET", b"lone", b"text"), sender, b"+OK\r\n")


def _time_pop(sender: socket.socket, waiter: socket.socket) -> float:
    waiter.sendall(array(b"BLPOP", b"jobs", b"0"))
    return _time_delivery(sender, array(b"LPUSH", b"jobs", b"job"), waiter, array(b"jobs", b"job"))


def _time_message(sender: socket.socket, subscriber: socket.socket) -> float:
    return _time_delivery(sender, array(b"PUBLISH", b"news", b"text"), subscriber, array(b"message", b"news", b"text"))


def _time_delivery(sender: socket.socket, request: bytes, receiver: socket.socket, delivery: bytes) -> float:
    seconds = _time_reply(sender, request, receiver, delivery)
    expect(sender, b":0\r\n", b":1\r\n")  # PUBLISH may not count a subscriber at another server.
    return seconds


def _time_reply(sender: socket.socket, request: bytes, receiver: socket.socket, reply: bytes) -> float:
    """Return the seconds from sending `request` until the receiver has read `reply`."""
    time.sleep(PAUSE_S)
    begin = time.perf_counter()
    sender.sendall(request)
    expect(receiver, reply)
    return time.perf_counter() - begin


def latencies(seconds: list[float]) -> dict[str, float]:
    return {f"p{percent}_ms": 1000 * percentile(seconds, percent) for percent in (50, 99)}


def connect(system: System, name: str) -> socket.socket:
    link = socket.create_connection((HOST, system.ports[name]), TIMEOUT_S)
    link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return link


def array(*items: bytes) -> bytes:
    return b"*%d\r\n" % len(items) + b"".join(b"$%d\r\n%b\r\n" % (len(item), item) for item in items)


def expect(link: socket.socket, *replies: bytes) -> None:
    """Read one of the replies, or raise NotReady. No client library parses them, so that its time is not measured."""
    received = b""
    while received not in replies:
        more = link.recv(4096)
        received += more
        if not more or not any(reply.startswith(received) for reply in replies):
            raise NotReady(f"expected the reply {replies[0]!r}, but received {received!r}")
