"""Network faults: one-way and two-way partitions, delays, lost and duplicated messages, and black holes.

See test_packet_loss.py for row N9 with real packet loss.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Collection
from contextlib import ExitStack
from random import Random

import hiredis
import pytest

from tests.checker.history import OK
from tests.fault_matrix.traffic import (
    DEFAULT_TIMEOUTS,
    LIGHT_PAUSE_MS,
    LONG_TIMEOUTS,
    NOISE_MS,
    SLOWDOWN_MAX,
    hold_for,
    leader_among,
    nodes_except,
    p99,
    timeouts_for,
    under_traffic,
    wait_for_leader_among,
)
from tests.support.cluster.harness import eventually
from tests.support.faults.cluster import SHORT_TIMEOUTS
from tests.support.forms import size
from tests.torture import links
from tests.torture.cluster import MakeProxied, ProxiedCluster

ELECTION_S = 1.0
"""The longest election timeout in DEFAULT_TIMEOUTS."""
FAILOVER_S = 2 * ELECTION_S
FAILOVER_S_MAX = 5.0


def is_unavailable(reply: object) -> bool:
    """Whether the reply is -CLUSTERDOWN or -UNKNOWN, the only valid replies without a quorum."""
    return isinstance(reply, hiredis.ReplyError) and str(reply).startswith(("CLUSTERDOWN", "UNKNOWN"))


def terms(cluster: ProxiedCluster, ids: Collection[str] | None = None) -> set[int]:
    return {cluster.info(id)["term"] for id in ids or cluster.ids}


def test_n01_leader_isolated(make_network: MakeProxied, is_timed: bool) -> None:
    """A new leader is elected within two election timeouts. The old one steps down and serves no requests."""
    cluster, rng = make_network("n01", **DEFAULT_TIMEOUTS), Random("n01")
    durations_s = []
    with under_traffic(cluster, "n01") as traffic:
        for number in range(size(2, 5, long=10 if is_timed else 20)):
            traffic.wait_for(50)
            old = cluster.wait_for_leader()
            others = nodes_except(cluster, old)
            with traffic.probe(old) as probe:
                cluster.links.add_rule(links.isolate(cluster.ids, old), held=True)
                began_s = time.monotonic()
                for _ in range(3):
                    probe.send("GET", b"n01.%d" % number)
                    probe.send("SET", b"n01.%d" % number, b"old")
                wait_for_leader_among(cluster, others)
                durations_s.append(time.monotonic() - began_s)
                with traffic.probe(others[0]) as writer:
                    assert writer.ask("SET", b"n01.%d" % number, b"new") == b"OK"
                eventually(lambda: cluster.info(old)["role"] != "leader", "it steps down")  # noqa: B023
                assert all(is_unavailable(probe.receive()) for _ in range(6))
            hold_for(rng.uniform(0, 1 if is_timed else size(1, 8)))
            cluster.links.heal()
    if is_timed:
        assert max(durations_s) < FAILOVER_S_MAX, durations_s
        assert statistics.median(durations_s) < FAILOVER_S, durations_s


def test_n02_follower_isolated_repeatedly(make_network: MakeProxied) -> None:
    """Each isolation outlasts the election timeout, but the follower causes no election when it rejoins."""
    cluster = make_network("n02", **LONG_TIMEOUTS)
    with under_traffic(cluster, "n02", pause_ms=LIGHT_PAUSE_MS) as traffic:
        leader, (one, _) = cluster.wait_for_leader(), cluster.followers()
        for _ in range(size(2, 5, long=50)):
            cluster.links.add_rule(links.isolate(cluster.ids, one), held=True)
            eventually(lambda: not cluster.info(one)["leader"], "it misses its leader")
            hold_for(1)
            cluster.links.heal()
            eventually(lambda: cluster.info(one)["leader"] == leader, "it has its leader again")
            traffic.wait_for(20)
        assert terms(cluster) == {1}


def test_n03_leader_can_send_but_not_receive(make_network: MakeProxied) -> None:
    """Its heartbeats still prevent an election, so it must step down on its own."""
    cluster = make_network("n03", **DEFAULT_TIMEOUTS)
    with under_traffic(cluster, "n03") as traffic:
        traffic.wait_for(50)
        blocked = cluster.wait_for_leader()
        cluster.links.add_rule(links.towards(cluster.ids, blocked), held=True)
        eventually(lambda: cluster.info(blocked)["role"] != "leader", "it steps down")
        wait_for_leader_among(cluster, nodes_except(cluster, blocked))
        traffic.wait_for(100)
        cluster.links.heal()


def test_n04_follower_can_send_but_not_receive(make_network: MakeProxied) -> None:
    """Its pre-vote requests arrive, but change neither the term nor the leader."""
    cluster = make_network("n04", **LONG_TIMEOUTS)
    with under_traffic(cluster, "n04") as traffic:
        leader, (blocked, _) = cluster.wait_for_leader(), cluster.followers()
        cluster.links.add_rule(links.towards(cluster.ids, blocked), held=True)
        eventually(lambda: not cluster.info(blocked)["leader"], "it misses its leader")
        traffic.wait_for(100)
        hold_for(size(2, 6, long=20))
        assert terms(cluster) == {1}
        cluster.links.heal()
        eventually(lambda: cluster.info(blocked)["leader"] == leader, "it has its leader again")
        assert terms(cluster) == {1}


@pytest.mark.parametrize("ids", ["ABC", "ABCDE"])
def test_n05_partial_partition(make_network: MakeProxied, ids: str, is_timed: bool) -> None:
    """A stable leader must emerge within seconds.

    With three nodes, the leader cannot reach one follower. With five, one node bridges two halves.
    """
    row = f"n05.{len(ids)}"
    cluster = make_network(row, ids, **timeouts_for(is_timed))
    with under_traffic(cluster, row) as traffic:
        traffic.wait_for(50)
        leader, (one, *_) = cluster.wait_for_leader(), cluster.followers()
        shape = links.between(leader, one) if len(ids) == 3 else links.bridge(ids, one)
        cluster.links.add_rule(shape, held=True)
        hold_for(3 * cluster.options["election_timeout_max_ms"] / 1000)
        new_leader = wait_for_leader_among(cluster, ids, 5)
        term = cluster.info(new_leader)["term"]
        traffic.wait_for(50)
        hold_for(2 if is_timed else size(2, 6, long=20))
        assert leader_among(cluster, ids) == new_leader
        assert cluster.info(new_leader)["term"] == term
        cluster.links.heal()


def test_n06_no_majority(make_network: MakeProxied) -> None:
    """Five nodes are split into groups of two, two and one. Every request must fail in time."""
    cluster = make_network("n06", "ABCDE", **SHORT_TIMEOUTS)
    with under_traffic(cluster, "n06") as traffic:
        traffic.wait_for(100)
        cluster.links.add_rule(links.split("AB", "CD", "E"), held=True)
        split_s = time.monotonic()
        for _ in range(size(1, 2, long=10)):
            with ExitStack() as stack:
                probes = [stack.enter_context(traffic.probe(id)) for id in cluster.ids]
                for probe in probes:
                    probe.send("SET", b"n06", b"x")
                    probe.send("GET", b"n06")
                replies = [probe.receive() for probe in probes * 2]
            assert all(map(is_unavailable, replies)), replies
        assert leader_among(cluster, cluster.ids) is None
        healed_s = time.monotonic()
        cluster.links.heal()
    served = [
        operation
        for operation in traffic.fleet.history
        if operation.status is OK and split_s < operation.invoked and operation.returned < healed_s
    ]
    assert not served, [*map(str, served[:5])]


def test_n07_flapping_links(make_network: MakeProxied, is_timed: bool) -> None:
    """The leader's links go down and up every 100 ms. Requests keep completing, and elections are rare."""
    cluster = make_network("n07", **DEFAULT_TIMEOUTS)
    seconds = size(4, 5, long=10 if is_timed else 60)
    with under_traffic(cluster, "n07") as traffic:
        traffic.wait_for(50)
        flapping = links.isolate(cluster.ids, cluster.wait_for_leader())
        answered = traffic.answered
        for _ in range(5 * seconds):
            rule_id = cluster.links.add_rule(flapping, held=True)
            hold_for(0.1)
            cluster.links.remove_rule(rule_id)
            hold_for(0.1)
        assert traffic.answered > answered + (20 * seconds if is_timed else 0)
        assert max(terms(cluster)) <= 1 + seconds / 5


def test_n11_black_hole(make_network: MakeProxied, is_timed: bool) -> None:
    """All of the leader's traffic is dropped without a reset, so the failover must not wait for a TCP timeout.

    Afterward the nodes must reconnect and close the old connections.
    """
    cluster = make_network("n11", **DEFAULT_TIMEOUTS)
    with under_traffic(cluster, "n11") as traffic:
        traffic.wait_for(50)
        old = cluster.wait_for_leader()
        others = nodes_except(cluster, old)
        cluster.links.add_rule(links.isolate(cluster.ids, old), black_hole=True, user_timeout_s=size(3, 5))
        began_s = time.monotonic()
        wait_for_leader_among(cluster, others)
        if is_timed:
            assert time.monotonic() - began_s < FAILOVER_S_MAX
        traffic.wait_for(100)
        hold_for(size(1, 6, long=6 if is_timed else 60))
        cluster.links.heal()
        cluster.wait_for_leader()


def test_n12_cut_in_the_middle_of_a_frame(make_network: MakeProxied) -> None:
    """A partial frame is discarded with its connection, and is never mistaken for a message or for corruption."""
    cluster = make_network("n12", **DEFAULT_TIMEOUTS)
    with under_traffic(cluster, "n12") as traffic:
        cluster.links.add_rule(cluster.links.all, cuts=0.02)
        cuts = size(20, 50, long=500)
        eventually(lambda: cluster.links.counts().get("cuts", 0) > cuts, "many are cut", size(60, 600))
        traffic.wait_for(50)
        cluster.links.heal()
    for id in cluster.ids:
        assert "damage" not in cluster.log_text(id)
        assert "corrupt" not in cluster.log_text(id)
        assert "link dropped" not in cluster.log_text(id)


def test_n13_low_bandwidth_to_a_follower(make_network: MakeProxied, is_timed: bool) -> None:
    """The link is saturated at 32 kB/s. The other nodes must stay fast, and the leader's memory must stay bounded."""
    cluster = make_network("n13", **LONG_TIMEOUTS, catch_up_window_bytes=65536)
    with under_traffic(cluster, "n13", pause_ms=5) as traffic:
        traffic.wait_for(500)
        leader, (slow, other) = cluster.wait_for_leader(), cluster.followers()
        before_s = time.monotonic()
        hold_for(1)
        resident_bytes = cluster.resident_bytes(leader)
        cluster.links.add_rule(links.towards(cluster.ids, slow), bytes_per_second=32_000)
        slow_s = time.monotonic()
        hold_for(size(3, 10, long=10 if is_timed else 60))
        until_s = time.monotonic()
        lag = cluster.info(leader)[f"member_{slow}"]["lag"]
        assert cluster.resident_bytes(leader) < resident_bytes + 32 * 1024 * 1024
        cluster.links.heal()
        if is_timed:
            assert lag > 100, "the link is not saturated"
            before = p99(traffic.latencies_ms([leader, other], before_s, slow_s))
            during = p99(traffic.latencies_ms([leader, other], slow_s, until_s))
            assert during < SLOWDOWN_MAX * max(before, NOISE_MS), f"p99 {before:.0f} ms, then {during:.0f} ms"


def test_n14_healed_in_the_middle_of_an_election(make_network: MakeProxied) -> None:
    """The old leader rejoins just as another node starts to campaign."""
    cluster = make_network("n14", **SHORT_TIMEOUTS)
    with under_traffic(cluster, "n14") as traffic:
        for _ in range(size(3, 5, long=30)):
            traffic.wait_for(30)
            old = wait_for_leader_among(cluster, cluster.ids)
            others = nodes_except(cluster, old)
            cluster.links.add_rule(links.isolate(cluster.ids, old), held=True)
            eventually(
                lambda: any(cluster.info(id)["role"] != "follower" for id in others),  # noqa: B023
                "an election begins",
                poll_s=0.001,
            )
            cluster.links.heal()
