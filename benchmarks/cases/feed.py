"""Measures CHANGES: how fast a reader catches up, how soon it gets a change, and what blocked readers cost SET."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext

from benchmarks.bench import Bench, Measured, in_turn
from benchmarks.cases.waiters import DELIVERIES_PER_SECOND, PAUSE_S, array, connect, expect, latencies
from benchmarks.load import Load
from benchmarks.results import Sample
from benchmarks.systems.kvnode import Kvnode
from benchmarks.systems.processes import HOST, NotReady
from kvclient import KVClient

READERS = 100
CALLS = 100
"""Each blocked reader pipelines this many calls, because the node ends a call now and then to renew its cursor."""


def measure(bench: Bench) -> Measured:
    with bench.kvnode(makes_checkpoints=False) as kvnode:
        places = {"leader": kvnode.leader(), "follower": kvnode.followers()[0]}
        load = Load("set", clients=50, seconds=bench.seconds)
        kvnode.fill(load.keys)
        for number in range(bench.rounds):
            for place in in_turn(("none", *places), number):
                with _blocked_readers(kvnode, places[place]) if place in places else nullcontext():
                    kvnode.rest()
                    yield Sample(f"set/{place}", "kvnode", number, kvnode.run(load).figures)
            for place, name in places.items():
                count = max(1, int(DELIVERIES_PER_SECOND * bench.seconds))
                yield Sample(f"change at {place}", "kvnode", number, latencies(_time_changes(kvnode, name, count)))
                yield Sample(f"catch up at {place}", "kvnode", number, {"per_second": _read_all(kvnode, name)})
        yield kvnode.prove()


@contextmanager
def _blocked_readers(kvnode: Kvnode, name: str) -> Iterator[None]:
    """Keep readers blocked at a node, each on its own prefix, which resembles the keys of the load."""

    def wait_until_blocked(count: int) -> None:
        kvnode.wait_for(f"{count} readers", lambda: kvnode.info(name, "clients").get("blocked_clients") == str(count))

    with ExitStack() as stack:
        for number in range(READERS):
            call = array(b"CHANGES", b"$", b"PREFIX", b"key:tenant:%d:" % number**2, b"BLOCK", b"0")
            stack.enter_context(connect(kvnode, name)).sendall(call * CALLS)
        wait_until_blocked(READERS)
        yield
        wait_until_blocked(READERS)
    wait_until_blocked(0)


def _time_changes(kvnode: Kvnode, name: str, count: int) -> list[float]:
    """Return the seconds from sending a SET to the leader until a blocked reader has it. They include the commit."""
    times = []
    first_seq = int(kvnode.info(kvnode.leader())["commit_seq"])
    with connect(kvnode, kvnode.leader()) as writer, connect(kvnode, name) as reader:
        for seq in range(first_seq, first_seq + count):
            reader.sendall(array(b"CHANGES", b"%d" % seq, b"BLOCK", b"0"))
            time.sleep(PAUSE_S)
            begin = time.perf_counter()
            writer.sendall(array(b"SET", b"news", b"%d" % seq))
            reply = reader.recv(4096)
            times.append(time.perf_counter() - begin)
            if not reply.endswith(b"\r\n%d\r\n" % seq):
                raise NotReady(f"expected the change after seq {seq}, but received {reply!r}")
            expect(writer, b"+OK\r\n")
    return times


def _read_all(kvnode: Kvnode, name: str) -> float:
    """Read the whole log with kvclient and the default page size. Return the changes per second."""
    with KVClient(f"{HOST}:{kvnode.ports[name]}", discover=False) as client:
        cursor, count, begin = b"0", 0, time.perf_counter()
        while (page := client.command("CHANGES", cursor))[0] != cursor:
            cursor, count = page[0], count + len(page[1])
        return count / (time.perf_counter() - begin)
