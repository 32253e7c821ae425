"""Tests that read rounds overlap on a slow network, and that each still confirms only the reads before it."""

from __future__ import annotations

from statistics import median

import pytest

from kvnode.raft import messages as m
from kvnode.raft.read_index import LATE_MS
from kvnode.raft.rounds import IN_FLIGHT_MAX, LATENCY_AGE_MS_MAX
from tests.support.node.slow_links import SlowLinks
from tests.support.small_cluster import Client, Cluster, led_by

STEPS = 8
"""The steps of time in a round trip."""


def read_for(links: SlowLinks, at: str, round_trips: int) -> list[float]:
    """Send a GET at each step, and wait for the replies. Return their latencies in round trips."""
    waiting: dict[Client, int] = {}
    latencies = []
    for step in range((round_trips + 6) * STEPS):
        if step < round_trips * STEPS:
            waiting[links.cluster.client(at).send("GET k")] = step
        links.step(links.round_trip_ms / STEPS)
        for client in [client for client in waiting if client.replies]:
            assert client.replies == [b"old"]
            latencies.append((step + 1 - waiting.pop(client)) / STEPS)
        if not waiting:
            return latencies
    raise AssertionError("a read starves")


def distant(ids: str, at: str, round_trip_ms: float = 2, **settings: int) -> SlowLinks:
    """Return the links of a cluster in which `at` has learned the latency."""
    cluster = led_by("A", ids, **settings)
    assert cluster.client("A").ask("SET k old") == b"OK"
    links = SlowLinks(cluster, round_trip_ms)
    for _ in range(2):
        client = cluster.client(at).send("GET k")
        while not client.replies:
            links.step(round_trip_ms / 2)
    return links


def without_delay(links: SlowLinks) -> Cluster:
    for host in links.cluster.hosts.values():
        del host.send
    links.step(links.round_trip_ms)
    return links.cluster


@pytest.mark.parametrize(("ids", "at", "limit"), [("ABC", "A", 1), ("ABC", "B", 1), ("ABCDE", "B", 2)])
def test_a_read_waits_for_a_quarter_of_the_previous_round_at_most(ids: str, at: str, limit: int) -> None:
    assert max(read_for(distant(ids, at), at, 8)) <= 1.25 * limit


@pytest.mark.parametrize("at", "AB")
def test_rounds_do_not_overlap_on_a_fast_network_even_after_a_stall(at: str) -> None:
    links = distant("ABC", at, 0.5)
    links.cluster.client(at).send("GET k")
    links.step(30)
    read_for(links, at, 4)
    assert links.cluster[at].raft.read_rounds_overlapped == 0


@pytest.mark.parametrize("at", "AB")
def test_rounds_do_not_overlap_while_the_cpu_is_the_limit(at: str) -> None:
    links = distant("ABC", at)
    cluster = links.cluster
    cluster[at].context.stats.clock = lambda: cluster.now_ms / 1000
    links.step(50)
    assert median(read_for(links, at, 4)) >= 1.4
    assert cluster[at].raft.read_rounds_overlapped == 0
    cluster[at].context.stats.clock = lambda: 0.0
    links.step(50)
    read_for(links, at, 4)
    assert cluster[at].raft.read_rounds_overlapped > 0


def test_rounds_begin_to_overlap_when_the_network_has_become_slow() -> None:
    cluster = without_delay(distant("ABC", "A", 0.5))
    cluster.run(LATENCY_AGE_MS_MAX)
    assert median(read_for(SlowLinks(cluster, 2), "A", 6)) <= 1.25


def test_answer_to_an_earlier_round_does_not_confirm_a_deposed_leaders_read() -> None:
    cluster = without_delay(distant("ABC", "A"))
    cluster.hold("B>A C>A")
    early = cluster.client("A").send("GET k")
    cluster.run(1)
    answers = [(id, answer) for id in "BC" for answer in cluster.messages(f"{id}>A", m.HeartbeatReply)]
    cluster.hold("A")
    cluster.elect("B")
    assert cluster.client("B").ask("SET k new") == b"OK"
    late = cluster.client("A").send("GET k")
    cluster.run(1)
    assert cluster["A"].raft.read_rounds_overlapped == 1
    cluster["A"].on_peer_message(*answers[0])
    cluster.hosts["A"].turn()
    assert (early.replies, late.replies) == ([b"old"], [])


def test_answer_to_an_earlier_request_does_not_confirm_a_followers_read() -> None:
    cluster = without_delay(distant("ABC", "B"))
    cluster.hold("A>B")
    early = cluster.client("B").send("GET k")
    cluster.run(1)
    (answer,) = cluster.messages("A>B", m.ReadIndexReply)
    assert cluster.client("A").ask("SET k new") == b"OK"
    late = cluster.client("B").send("GET k")
    cluster.run(1)
    assert cluster["B"].raft.read_rounds_overlapped == 1
    cluster["B"].on_peer_message("A", answer)
    cluster.hosts["B"].turn()
    assert (early.replies, late.replies) == ([b"old"], [])
    cluster.heal()
    assert late.replies == [b"new"]


def test_each_request_of_a_follower_waits_for_its_own_round() -> None:
    cluster = without_delay(distant("ABCDE", "B"))
    cluster.hold("C>A D>A E>A")
    early = cluster.client("B").send("GET k")
    cluster.run(LATE_MS)
    (answer,) = cluster.messages("C>A", m.HeartbeatReply)
    cluster.hold("B-C B-D B-E A-C A-D A-E")
    cluster.elect("C")
    assert cluster.client("C").ask("SET k new") == b"OK"
    late = cluster.client("B").send("GET k")
    cluster.run(1)
    assert cluster["A"].raft.read_rounds_overlapped == 1
    cluster["A"].on_peer_message("C", answer)
    cluster.run(5)
    assert (early.replies, late.replies) == ([b"old"], [])


def test_unanswered_requests_are_bounded_and_one_retry_serves_all() -> None:
    cluster = without_delay(distant("ABC", "B"))
    cluster.hold("B>A")
    clients = []
    for _ in range(10):
        clients.append(cluster.client("B").send("GET k"))
        cluster.run(1)
    assert len(cluster.messages("B>A", m.ReadIndexRequest)) == IN_FLIGHT_MAX
    cluster.lose("B>A")
    cluster.heal()
    cluster.run(250)
    assert [client.replies for client in clients] == [[b"old"]] * 10


@pytest.mark.parametrize("silent", "BC")
@pytest.mark.parametrize("round_trips", [1, 3])
def test_silent_follower_delays_overlapping_rounds_only_until_they_are_late(silent: str, round_trips: int) -> None:
    links = distant("ABC", "A")
    links.cluster.hold(silent)
    assert max(read_for(links, "A", round_trips)) <= 1.25 + LATE_MS / links.round_trip_ms


def test_follower_sends_an_older_leader_one_request_at_a_time() -> None:
    links = distant("ABC", "B", cluster_version_max=3)
    links.step(50)
    read_for(links, "B", 4)
    assert links.cluster["B"].raft.read_rounds_overlapped == 0
