"""Tests that clients of surviving nodes see no error, and that no write is applied twice, while leaders fail."""

import signal
import threading
from contextlib import contextmanager

import pytest
import redis

from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import PRODUCT_TIMEOUTS, eventually
from tests.support.cluster.load import code_of
from tests.support.forms import size
from tests.support.releases import release_environment

PATIENT = {"request_timeout_ms": 30_000}
"""A busy machine must not turn a slow election into a timeout."""


def command(client):
    return [client.incr("counter")]


def pipeline(client):
    first, _, second = client.pipeline(transaction=False).incr("counter").get("counter").incr("counter").execute()
    return [first, second]


def transaction(client):
    return client.pipeline().incr("counter").incr("counter").execute()


def script(client):
    return client.eval("return {redis.call('INCR', KEYS[1])}", 1, "counter")


class Counting:
    """Clients that increment one counter at the nodes in `nodes`. `numbers` holds every value that they received."""

    def __init__(self, cluster, clients):
        self.cluster = cluster
        self.nodes = cluster.followers()
        self.numbers, self.errors = [], []
        self.is_over = False
        self.answered = [(None, 0)] * clients  # for each client, the node that answered last, and its number of rounds
        self.threads = [threading.Thread(target=self._run, args=(number,)) for number in range(clients)]

    def _run(self, number):
        increment = (command, pipeline, transaction, script)[number % 4]
        node, client = None, None
        while not self.is_over:
            wanted = self.nodes[number % len(self.nodes)]
            if wanted != node:
                if client:
                    client.close()
                node, client = wanted, self.cluster.client(wanted, socket_timeout=60)
            try:
                self.numbers.extend(increment(client))
            except redis.RedisError as error:
                self.errors.append(error)
            self.answered[number] = node, self.answered[number][1] + 1

    def move_to(self, nodes):
        """Return once every client has had two more answers, and the last one came from one of these nodes."""
        self.nodes = nodes
        before = [rounds for _, rounds in self.answered]
        pairs = lambda: zip(self.answered, before, strict=True)  # noqa: E731
        eventually(lambda: all(at in nodes and now > then + 1 for (at, now), then in pairs()), "clients progress", 60)

    def total(self):
        return int(self.cluster.client(self.nodes[0]).get("counter"))


@contextmanager
def counting(cluster, clients):
    running = Counting(cluster, clients)
    for thread in running.threads:
        thread.start()
    try:
        yield running
    finally:
        running.is_over = True
        for thread in running.threads:
            thread.join()


def kill(cluster, leader, clients):
    cluster.kill(leader)
    clients.move_to(clients.nodes)
    cluster.start(leader)


def freeze(cluster, leader, clients):
    cluster.send_signal(leader, signal.SIGSTOP)
    try:
        clients.move_to(clients.nodes)
    finally:
        cluster.send_signal(leader, signal.SIGCONT)


def fail_leader(cluster, clients, fault):
    leader = cluster.wait_for_leader()
    clients.move_to([member for member in cluster.ids if member != leader])
    fault(cluster, leader, clients)
    eventually(lambda: (cluster.maybe_info(leader) or {}).get("leader") not in (None, "", leader), "it follows", 60)


def settlements(cluster):
    return sum(cluster.log_text(member).count("forwarded requests settled from the log") for member in cluster.ids)


@pytest.mark.parametrize(
    ("faults", "count"),
    [([kill, freeze], 12), pytest.param([kill] * size(5, 10, long=100), 50, marks=pytest.mark.slow)],
    ids=["a kill and a freeze", "many kills"],
)
@pytest.mark.timeout(2400)
def test_clients_of_surviving_nodes_get_no_error_and_an_exact_counter(make_cluster, faults, count):
    cluster = started(make_cluster(options=PATIENT if freeze in faults else PRODUCT_TIMEOUTS))
    with counting(cluster, count) as clients:
        for fault in faults:
            fail_leader(cluster, clients, fault)
    assert clients.errors == []
    assert sorted(clients.numbers) == list(range(1, clients.total() + 1))
    assert settlements(cluster) >= len(faults) // 2  # The faults did hit writes in flight.


@pytest.mark.slow
@pytest.mark.parametrize("old", ["A", "AB"])
def test_no_write_is_applied_twice_in_a_cluster_with_release_0_2_0(make_cluster, old):
    cluster = make_cluster()
    cluster.environments = {member: release_environment("0.2.0") for member in old}
    with counting(started(cluster), 12) as clients:
        for _ in range(size(3, 3, long=6)):
            fail_leader(cluster, clients, kill)
    assert clients.errors
    assert all("UNKNOWN " in str(error) or code_of(error) == "CLUSTERDOWN" for error in clients.errors)
    assert len(set(clients.numbers)) == len(clients.numbers)
    assert len(clients.numbers) <= clients.total() <= len(clients.numbers) + 2 * len(clients.errors)
    assert settlements(cluster) == 0
