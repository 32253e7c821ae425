"""Tests the heartbeats that a node resends during a long script, and the cooldown that follows it."""

from __future__ import annotations

import pytest

from kvnode.node import wire
from kvnode.raft import messages as m
from tests.support.small_cluster import Cluster, led_by

ENDLESS = [b"EVAL", b"while true do end", b"0"]
SLOW_WRITE = [b"EVAL", b"for i = 1, 200000 do end return redis.call('INCR', 'n')", b"0"]
ABORTED = "-ERR script aborted: it ran for more than 800 ms (script_time_max_ms)"


@pytest.fixture
def cluster() -> Cluster:
    cluster = led_by("A")
    cluster.run(300)
    cluster.hosts["A"].work_ms = 1
    return cluster


def long_turn(cluster: Cluster, ms: float) -> None:
    """Let the leader take a turn that lasts `ms`. Meanwhile the followers hear from it and reply."""
    leader = cluster.hosts["A"]
    leader.turn()
    cluster.now_ms += ms
    for id in "BC":
        link = cluster.links["A", id, wire.CONTROL]
        follower = cluster.hosts[id]
        follower.post("on_link_bytes", link.ids[follower], link.on_its_way[follower].popleft())
        follower.turn()
        back = cluster.links[id, "A", wire.CONTROL]
        while back.on_its_way[leader]:
            leader.post("on_link_bytes", back.ids[leader], back.on_its_way[leader].popleft())


def pulse(cluster: Cluster, id: str, ms: int) -> None:
    """Call a node's pulse for `ms`, as a command that cannot yield does."""
    cluster.hosts[id].work_ms = 10
    for _ in range(ms // 10):
        cluster[id].applier.evaluation.pulse()


def events(cluster: Cluster, level: str) -> list[str]:
    return [event for host in cluster.hosts.values() for each, event, _ in host.log_events if each == level]


def test_a_script_resends_the_last_heartbeat_once_per_interval(cluster: Cluster) -> None:
    cluster.hold("A>B")
    cluster.run(100)
    last = cluster.messages("A>B", m.Heartbeat)[-1]
    before = len(cluster.messages("A>B"))
    cluster.hosts["A"].work_ms = 10  # The script reaches the cap of 2 s before it has used its CPU time.
    cluster.client("A").send(ENDLESS)
    cluster.hosts["A"].turn()
    *resent, own = cluster.messages("A>B")[before:]
    assert 18 <= len(resent) <= 20
    assert resent == [last] * len(resent)
    assert own.round > last.round


def test_a_short_script_resends_nothing(cluster: Cluster) -> None:
    cluster.hold("A>B")
    cluster.client("A").send([b"EVAL", b"return redis.call('SET', 'k', 'v')", b"0"])
    cluster.hosts["A"].turn()
    assert cluster.messages("A>B", m.Heartbeat) == []
    assert not cluster["A"].long_turns.is_cooling_down


def test_a_heartbeat_is_not_resent_before_it_was_sent(cluster: Cluster) -> None:
    cluster.hold("A>B")
    unsent = m.Heartbeat(cluster["A"].raft.term, 0, 1, False, 0)
    cluster["A"].peers.send("B", unsent)
    pulse(cluster, "A", 100)
    (resent,) = cluster.messages("A>B")
    assert resent != unsent


def test_a_follower_resends_its_last_reply(cluster: Cluster) -> None:
    cluster.hold("B>A")
    cluster.run(100)
    last = cluster.messages("B>A", m.HeartbeatReply)[-1]
    before = len(cluster.messages("B>A"))
    pulse(cluster, "B", 300)
    assert cluster.messages("B>A")[before:] == [last] * 3


def test_a_leader_that_has_stepped_down_resends_no_heartbeat(cluster: Cluster) -> None:
    cluster["A"].raft.step_down()
    cluster.hosts["A"].turn()
    cluster.hold("A>B")
    pulse(cluster, "A", 300)
    assert cluster.messages("A>B", m.Heartbeat) == []


def test_the_pulse_stops_in_a_turn_that_outlasts_any_script(cluster: Cluster) -> None:
    cluster.hold("A>B")
    pulse(cluster, "A", 8_100)
    sent = len(cluster.messages("A>B"))
    assert sent > 70
    pulse(cluster, "A", 5_000)
    assert len(cluster.messages("A>B")) == sent


@pytest.mark.parametrize(("command", "reply"), [(ENDLESS, ABORTED), (SLOW_WRITE, 1)], ids=["aborted", "applied"])
def test_a_script_that_outlasts_the_request_timeout_gets_its_own_reply(
    cluster: Cluster, command: list[bytes], reply: object
) -> None:
    client = cluster.client("A").send(command)
    long_turn(cluster, 10_000)
    cluster.hosts["A"].turn()
    cluster.settle()
    assert client.take() == [reply]
    assert cluster.leaders == ["A"]


def test_a_write_is_answered_before_the_next_script_starts(cluster: Cluster) -> None:
    writer = cluster.client("A").send("SET k v")
    looper = cluster.client("A").send(ENDLESS, ENDLESS)
    cluster.stop_disk("B", "C")
    cluster.run(100)
    assert cluster["A"].sessions.stats.of("EVAL").calls == 1
    cluster.start_disk("B", "C")
    cluster.settle()
    assert writer.take() == [b"OK"]
    assert looper.take() == [ABORTED] * 2


def test_a_long_turn_does_not_count_as_a_stalled_disk(cluster: Cluster) -> None:
    writer = cluster.client("A").send(SLOW_WRITE)
    cluster.stop_disk("A")
    long_turn(cluster, 900)
    cluster.run(200)
    assert writer.take() == [1]
    cluster.start_disk("A")
    cluster.run(1_000)
    assert cluster.leaders == ["A"]
    assert events(cluster, "warning") == []


def test_a_disk_that_stalls_after_a_long_turn_is_still_detected(cluster: Cluster) -> None:
    cluster.client("A").send(SLOW_WRITE)
    cluster.stop_disk("A")
    long_turn(cluster, 900)
    cluster.run(700)
    assert "handing over leadership" in events(cluster, "warning")


def test_a_partitioned_leader_that_runs_scripts_steps_down(cluster: Cluster) -> None:
    cluster.hold("A")
    clients = [cluster.client("A").send(ENDLESS) for _ in range(5)]
    cluster.run(5_000)
    assert cluster.leaders in (["B"], ["C"])
    assert all(client.take()[0].startswith("-CLUSTERDOWN") for client in clients)


@pytest.mark.parametrize(("limit_ms", "wait_ms"), [(800, 4_000), (3_000, 15_000)])
def test_a_follower_waits_longer_for_a_live_leader_if_scripts_may_run_longer(limit_ms: int, wait_ms: int) -> None:
    cluster = led_by("A", script_time_max_ms=limit_ms)
    cluster.hold_link(cluster.links["A", "B", wire.DATA])
    client = cluster.client("B").send("SET k v")
    cluster.run(wait_ms - 100)
    assert client.take() == []
    cluster.run(200)
    assert client.take()[0].startswith("-UNKNOWN")


def test_a_follower_does_not_wait_longer_for_a_silent_leader() -> None:
    cluster = led_by("A", script_time_max_ms=10_000)
    cluster.hold("B")
    client = cluster.client("B").send("SET k v")
    cluster.run(4_100)
    assert client.take()[0].startswith("-UNKNOWN")
