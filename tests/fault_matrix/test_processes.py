"""Process faults: nodes are killed, paused, shut down and restarted, singly, together and repeatedly.

See test_failpoints.py for row P7.
"""

from __future__ import annotations

import signal
import statistics
import time

import hiredis

from kvnode.log.mark import decode_mark
from tests.fault_matrix.buggy_node import BUG_SITES
from tests.fault_matrix.traffic import (
    DEFAULT_TIMEOUTS,
    LONG_TIMEOUTS,
    NOISE_MS,
    SLOWDOWN_MAX,
    hold_for,
    nodes_except,
    p99,
    stopped,
    timeouts_for,
    under_traffic,
    wait_for_leader_among,
)
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import eventually
from tests.support.faults import corruption
from tests.support.faults.cluster import KILLED, SHORT_TIMEOUTS
from tests.support.faults.fixtures import MakeFaulty
from tests.support.forms import size

EXIT_FAILED = 1
FAILOVER_S = 2.0
FAILOVER_S_MAX = 5.0
SIGTERM_S = 5.0


def test_p01_leader_killed(make_cluster: MakeFaulty, is_timed: bool) -> None:
    """Writes usually resume within two seconds, and always within five."""
    cluster = make_cluster("p01", **DEFAULT_TIMEOUTS)
    durations_s = []
    with under_traffic(cluster, "p01") as traffic:
        for number in range(size(3, 5, long=40) if is_timed else 3):
            traffic.wait_for(50)
            leader = cluster.wait_for_leader()
            with traffic.probe(nodes_except(cluster, leader)[number % 2]) as probe:
                cluster.kill(leader)
                killed_s = time.monotonic()
                eventually(lambda: probe.ask("SET", b"p01.%d" % number, b"x") == b"OK", "a write is accepted")  # noqa: B023
                durations_s.append(time.monotonic() - killed_s)
            cluster.start(leader)
    if is_timed:
        assert max(durations_s) < FAILOVER_S_MAX, durations_s
        median_s = statistics.median(durations_s)
        usual_s = size(median_s, median_s, long=statistics.quantiles(durations_s, n=20)[-1])
        assert usual_s < FAILOVER_S, durations_s


def test_p02_follower_killed(make_cluster: MakeFaulty, is_timed: bool) -> None:
    """The other nodes keep at least half of their throughput."""
    cluster = make_cluster("p02", **LONG_TIMEOUTS)
    with under_traffic(cluster, "p02") as traffic:
        traffic.wait_for(100)
        killed = cluster.followers()[0]
        others = nodes_except(cluster, killed)
        before_s = time.monotonic()
        hold_for(1)
        cluster.kill(killed)
        killed_s = time.monotonic()
        hold_for(1)
        until_s = time.monotonic()
        cluster.start(killed)
        traffic.wait_for(50)
    before, after = (
        len(traffic.latencies_ms(others, began_s, ended_s)) / (ended_s - began_s)
        for began_s, ended_s in ((before_s, killed_s), (killed_s, until_s))
    )
    if is_timed:
        assert after > before / SLOWDOWN_MAX, f"{before:.0f} calls a second, then {after:.0f}"
    assert cluster.wait_for_leader() in others
    assert all(cluster.info(id)["term"] == 1 for id in cluster.ids)


def test_p04_majority_killed(make_cluster: MakeFaulty) -> None:
    """Kill the leader and a follower, then both followers. The remaining node must serve no requests."""
    cluster = make_cluster("p04", **SHORT_TIMEOUTS | {"request_timeout_ms": 1000})
    with under_traffic(cluster, "p04") as traffic:
        for number in range(2):
            traffic.wait_for(100)
            leader, (first, second) = cluster.wait_for_leader(), cluster.followers()
            killed, left = ((leader, first), second) if number == 0 else ((first, second), leader)
            cluster.kill(*killed)
            with traffic.probe(left) as probe:
                for _ in range(3):
                    probe.send("SET", b"p04.refused", b"x")
                    probe.send("GET", b"p04.refused")
                replies = [probe.receive() for _ in range(6)]
            assert all(str(reply).startswith(("CLUSTERDOWN", "UNKNOWN")) for reply in replies), replies
            cluster.start(*killed)
            cluster.wait_for_leader()


PAUSES_S = size((0.2, 0.6, 3.0), (0.2, 0.6, 1.0, 3.0, 6.0), long=(0.2, 0.6, 1.0, 3.0, 5.0, 10.0, 30.0))


def test_p05_paused_leader_answers_no_stale_read(make_cluster: MakeFaulty) -> None:
    """Reads queue up at the paused leader, both before and after a new leader has overwritten their key."""
    cluster = make_cluster("p05", **DEFAULT_TIMEOUTS)
    with under_traffic(cluster, "p05") as traffic:
        for number, pause_s in enumerate(PAUSES_S):
            traffic.wait_for(50)
            key, newest = b"p05.%d" % number, b"old"
            leader = cluster.wait_for_leader()
            others = nodes_except(cluster, leader)
            with traffic.probe(others[0]) as writer, traffic.probe(leader) as first, traffic.probe(leader) as second:
                assert writer.ask("SET", key, newest) == b"OK"
                with stopped(traffic, leader):
                    first.send("GET", key)
                    hold_for(pause_s)
                    if pause_s >= 3:
                        wait_for_leader_among(cluster, others)
                        newest = b"new"
                        assert writer.ask("SET", key, newest) == b"OK"
                    for probe in (first, second, second):
                        probe.send("GET", key)
                read = [probe.receive() for probe in (first, first, second, second)]
                late = [value for value in read[1:] if not isinstance(value, hiredis.ReplyError)]
                assert set(late) <= {newest}, f"stale: {read}"
                assert eventually(lambda: first.ask("GET", key), "it answers again") == newest  # noqa: B023


def test_p06_paused_follower_does_not_delay_other_nodes(make_cluster: MakeFaulty, is_timed: bool) -> None:
    cluster = make_cluster("p06", **LONG_TIMEOUTS)
    with under_traffic(cluster, "p06") as traffic:
        traffic.wait_for(100)
        paused = cluster.followers()[0]
        others = nodes_except(cluster, paused)
        before_s = time.monotonic()
        hold_for(1)
        with stopped(traffic, paused):
            paused_s = time.monotonic()
            hold_for(size(4, 6, long=10 if is_timed else 60))
            until_s = time.monotonic()
        goal = cluster.info(others[0])["last_seq"]
        eventually(lambda: cluster.info(paused)["applied_seq"] >= goal, "it catches up")
        if is_timed:
            before = p99(traffic.latencies_ms(others, before_s, paused_s))
            during = p99(traffic.latencies_ms(others, paused_s, until_s))
            assert during < SLOWDOWN_MAX * max(before, NOISE_MS), f"p99 {before:.0f} ms, then {during:.0f} ms"
    assert all(cluster.info(id)["term"] == 1 for id in cluster.ids), "it caused an election"


STARTUP_CRASHES = [
    "fsync .log crash=before lose",
    "fsync / crash=after lose",
    "open .log n=2 crash=after lose",
    "pwrite .log$ n=2 crash=before lose",
    "pwrite .log$ n=2 short=40 crash=after",  # This leaves a torn write for the next start.
    "pwrite discarded short=20 crash=after",
    "rename discarded crash=before",
    "rename discarded crash=after",
    "ftruncate .log crash=before",
    "fdatasync .log n=2 crash=after lose",
    "pwrite .log.tmp short=20 crash=after lose",
    "rename .log crash=after lose",
    "pwrite mark n=3 crash=after lose",
]
"""Crash points in replay, truncation and catch-up. Each start uses the next one."""


def test_p09_killed_while_it_recovers_and_catches_up(make_cluster: MakeFaulty) -> None:
    cluster = make_cluster("p09", segment_bytes=16384)
    with under_traffic(cluster, "p09") as traffic:
        killed = cluster.followers()[0]
        cluster.kill(killed)
        traffic.wait_for(1000)
        for rules in STARTUP_CRASHES:
            cluster.inject_faults(killed, rules)
            cluster.launch(killed)
            assert cluster.wait_for_exit(killed) == KILLED, rules
            traffic.wait_for(10)
        assert "Truncated " in cluster.log_text(killed), "the torn write was not truncated"
        cluster.clear_faults(killed)
        cluster.start(killed)
        eventually(lambda: "caught up" in cluster.log_text(killed), "it catches up")


def test_p11_sigterm_under_load(make_cluster: MakeFaulty, is_timed: bool) -> None:
    """The leader and each follower answer the requests that they have read, sync their log and exit with 0."""
    cluster = make_cluster("p11", **timeouts_for(is_timed))
    with under_traffic(cluster, "p11") as traffic:
        for turn, id in enumerate((cluster.wait_for_leader(), *cluster.ids)):
            traffic.wait_for(50)
            with traffic.probe(id) as probe:
                for number in range(200):
                    probe.send("SET", b"p11.%d.%d" % (turn, number), b"x")
                replies = [probe.receive()]
                began_s = time.monotonic()
                cluster.send_signal(id, signal.SIGTERM)
                replies += [probe.receive() for _ in range(199)]
            assert cluster.wait_for_exit(id) == 0
            if is_timed:
                assert time.monotonic() - began_s < SIGTERM_S
            assert replies == [b"OK"] * 200
            *_, last = corruption.record_locations(cluster.data(id))
            assert decode_mark((cluster.data(id) / "mark").read_bytes()).seq == last.record.last_seq
            traffic.wait_for(50)
            cluster.start(id)
            cluster.wait_until_all_vote()


def test_p12_unexpected_exception_ends_the_process(make_cluster: MakeFaulty) -> None:
    """The node must exit whether the exception is in a thread or in the event loop."""
    cluster = make_cluster("p12", is_started=False, scrub_pause_ms=100, **SHORT_TIMEOUTS)
    file = cluster.directory / "defect"
    cluster.modules = {id: ["tests.fault_matrix.buggy_node", str(file)] for id in cluster.ids}
    started(cluster)
    with under_traffic(cluster, "p12", has_injected_bugs=True) as traffic:
        for site in BUG_SITES:
            # A leader does not apply its own entries, because it changes the keys when it executes a command.
            id = cluster.followers()[0] if site == "applier" else cluster.wait_for_leader()
            log_offset = len(cluster.log_text(id))
            file.write_text(site)
            cluster.send_signal(id, signal.SIGUSR1)
            if site == "dialer":  # The node dials only after a peer disconnects.
                cluster.restart(nodes_except(cluster, id)[0])
            assert cluster.wait_for_exit(id) == EXIT_FAILED, site
            output = cluster.log_text(id)[log_offset:]
            assert "this node has stopped itself: a defect in kvnode" in output, site
            assert "InjectedBug" in output, site
            traffic.wait_for(30)
            cluster.start(id)


def test_p13_rolling_restarts(make_cluster: MakeFaulty) -> None:
    """No request to a node that has finished loading fails or has an unknown outcome."""
    cluster = make_cluster("p13", **LONG_TIMEOUTS)
    with under_traffic(cluster, "p13") as traffic:
        for _ in range(size(2, 2, long=20)):
            for id in cluster.ids:
                traffic.wait_for(50)
                assert cluster.stop(id) == 0
                traffic.wait_for(50)
                cluster.start(id)
                cluster.wait_until_all_vote()
        counts = dict(traffic.fleet.shared.counts)
    assert (counts.get("fail", 0), counts.get("reported as unknown", 0)) == (0, 0), counts
