"""Tests what clients see, and how soon, when the leader crashes or shuts down or when quorum is lost."""

from __future__ import annotations

from typing import Any

import pytest

from kvnode.node import events as ev
from tests.support.node.clients import Writers, check_converged, codes, info
from tests.support.small_cluster import Cluster, led_by

FAILOVER_MS = 3000
REQUEST_TIMEOUT_MS = 1500
LATE_MS = 100
"""How long after a request's timeout its error may arrive."""


def check_answered_at_the_timeout(cluster: Cluster, at: str, requests: list[str], expected: list[Any]) -> None:
    client = cluster.client(at).send(*requests)
    cluster.run(REQUEST_TIMEOUT_MS - 10)
    assert client.replies == []
    cluster.run(10 + LATE_MS)
    assert codes(client.take()) == expected


# The leader fails


@pytest.mark.parametrize("fault", ["crash", "hold"], ids=["crashes", "goes silent"])
def test_writes_on_followers_resume_within_3_s_and_none_fails_when_the_leader_fails(fault: str) -> None:
    cluster = led_by("A")
    writers = Writers(cluster, "BBCC")
    writers.write(20)
    writers.send()
    getattr(cluster, fault)("A")
    writers.write(20)
    writers.finish()
    assert writers.longest_ms < FAILOVER_MS
    assert (writers.unknown, writers.refused) == ([], [])
    assert info(cluster, "B")["leader"] in ("B", "C")
    writers.check("B")


def test_commands_sent_during_an_election_wait_for_the_new_leader() -> None:
    cluster = led_by("A")
    client = cluster.client("B")
    client.ask("SET before 1")
    cluster.crash("A")
    client.send("GET before", "SET after 2", "INCR before")
    cluster.settle()
    assert client.replies == []
    cluster.run(FAILOVER_MS)
    assert client.take() == [b"1", b"OK", 2]
    assert info(cluster, "B")["leader"] in ("B", "C")


# Quorum is lost


def test_a_follower_without_a_quorum_refuses_at_the_timeout_and_serves_local_reads_at_once() -> None:
    cluster = led_by("A", request_timeout_ms=REQUEST_TIMEOUT_MS)
    cluster.client("B").ask("SET key value")
    check_converged(cluster)
    cluster.crash("A", "C")
    local = cluster.client("B")
    local.ask("READONLY")
    assert local.ask("GET key") == b"value"
    check_answered_at_the_timeout(cluster, "B", ["SET refused 1"], ["-CLUSTERDOWN"])
    check_answered_at_the_timeout(cluster, "B", ["GET key"], ["-CLUSTERDOWN"])
    writers = Writers(cluster, "B" * 20)
    writers.send()
    replies = [local.ask(request) for request in ("MGET key refused", "DBSIZE", "KEYS *", "PING")]
    assert replies == [[b"value", None], 1, [b"key"], b"PONG"]
    writers.finish()
    assert (len(writers.refused), cluster.leaders) == (20, [])
    assert REQUEST_TIMEOUT_MS <= writers.longest_ms <= REQUEST_TIMEOUT_MS + LATE_MS
    cluster.start("A", "C")
    cluster.run(FAILOVER_MS)
    assert cluster.client("B").ask("GET key") == b"value"
    assert cluster.client("B").ask("DBSIZE") == 1


def test_a_leader_without_a_quorum_steps_down_and_answers_every_request_at_its_timeout() -> None:
    cluster = led_by("A", request_timeout_ms=REQUEST_TIMEOUT_MS)
    cluster.client("A").ask("SET key value")
    writers = Writers(cluster, "A" * 10)
    writers.write(20)
    writers.send()
    cluster.crash("B", "C")
    writers.finish()
    assert (len(writers.unknown), cluster.leaders) == (10, [])
    assert REQUEST_TIMEOUT_MS <= writers.longest_ms <= REQUEST_TIMEOUT_MS + LATE_MS
    check_answered_at_the_timeout(cluster, "A", ["SET refused 1"], ["-CLUSTERDOWN"])
    check_answered_at_the_timeout(cluster, "A", ["GET key"], ["-CLUSTERDOWN"])
    local = cluster.client("A")
    local.ask("READONLY")
    assert local.ask("GET key") == b"value"
    cluster.start("B", "C")
    check_converged(cluster, FAILOVER_MS)
    writers.check("A")
    assert cluster.client("A").ask("GET refused") is None


def test_without_a_leader_a_long_pipeline_is_answered_in_order_within_one_timeout() -> None:
    cluster = led_by("A", request_timeout_ms=REQUEST_TIMEOUT_MS)
    cluster.crash("A", "C")
    cluster.run(FAILOVER_MS)
    assert not info(cluster, "B")["leader"]
    requests = ["GET key", "PING", "SET key 1", "WAIT 1 0"]
    expected = ["-CLUSTERDOWN", b"PONG", "-CLUSTERDOWN", "-CLUSTERDOWN"]
    check_answered_at_the_timeout(cluster, "B", requests * 1000, expected * 1000)


# A node shuts down


@pytest.mark.parametrize("stopped", ["A", "C"], ids=["leader", "follower"])
def test_a_shutdown_under_load_takes_less_than_half_a_second_and_delays_no_write(stopped: str) -> None:
    cluster = led_by("A")
    writers = Writers(cluster, "AABBCC")
    writers.write(30)
    writers.send()
    cluster.hosts[stopped].post(ev.SHUTDOWN)
    deadline_ms = cluster.now_ms + 500
    while not cluster[stopped].is_drained:
        writers.write(1)
        assert cluster.now_ms < deadline_ms
    cluster.crash(stopped)
    writers.write(20)
    writers.finish()
    assert (writers.unknown, writers.refused, writers.longest_ms) == ([], [], Writers.STEP_MS)
    events = [event for _, event, _ in cluster.hosts[stopped].log_events]
    assert ("handing over leadership" in events) == (stopped == "A")
    writers.check("B")


def test_a_leader_that_shuts_down_without_a_quorum_answers_a_logged_write_at_its_timeout() -> None:
    cluster = led_by("A", request_timeout_ms=REQUEST_TIMEOUT_MS)
    cluster.crash("B", "C")
    client = cluster.client("A").send("SET key value", "GET key")
    cluster.settle()
    cluster.hosts["A"].post(ev.SHUTDOWN)
    cluster.run(REQUEST_TIMEOUT_MS + LATE_MS)
    assert codes(client.take()) == ["-UNKNOWN", "-CLUSTERDOWN"]
    assert cluster["A"].is_drained
