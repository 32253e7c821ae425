"""Cluster time under wrong, drifting and unreachable clocks. All time in these tests is virtual."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvnode.node.peers import wire
from tests.support.forms import size
from tests.support.node.clients import info_fields
from tests.support.small_cluster import EPOCH_MS, Cluster, led_by

HOUR_MS = 3_600_000
both_versions = pytest.mark.parametrize("version", [1, 2])


def true_ms(cluster: Cluster) -> int:
    return EPOCH_MS + int(cluster.now_ms)


def error_ms(cluster: Cluster) -> int:
    """Write a key, and return how far its record's timestamp is ahead of the true time."""
    (leader,) = cluster.leaders
    assert cluster.client(leader).ask("SET probe 1") == b"OK"
    return cluster.hosts[leader].records[-1].time_ms - true_ms(cluster)


def set_clocks(cluster: Cluster, members: str, offset_ms: float) -> None:
    for member in members:
        cluster.hosts[member].wall_offset_ms = offset_ms
    cluster.run(400)


def drift(cluster: Cluster, member: str, seconds: int) -> None:
    """Run with both clocks of a member 5% fast."""
    for _ in range(4 * seconds):
        cluster.hosts[member].monotonic_offset_ms += 12.5
        cluster.hosts[member].wall_offset_ms += 12.5
        cluster.run(250)


def drop_readings(cluster: Cluster, member: str) -> None:
    for kind in (wire.ClockReading, wire.ClockReply):
        cluster[member]._message_handlers[kind] = lambda peer, message: None


@both_versions
def test_correct_clocks_give_correct_timestamps(version: int) -> None:
    cluster = led_by("A", cluster_version_max=version)
    assert cluster.hosts["A"].records[0].time_ms == true_ms(cluster) - 10
    for leader in "BCA":
        cluster.run(777)
        cluster.elect(leader)
        assert error_ms(cluster) == 0
        assert cluster.hosts[leader].logged("cluster time corrected") == []


@both_versions
@pytest.mark.parametrize("is_partitioned", [False, True])
def test_a_fast_follower_does_not_shorten_a_lock_when_elected(version: int, is_partitioned: bool) -> None:
    cluster = led_by("A", cluster_version_max=version)
    if is_partitioned:
        cluster.partition("B")
    drift(cluster, "B", 30)
    cluster.heal()
    assert cluster.client("A").ask("SET lock first NX PX 3000") == b"OK"
    cluster.run(400)
    cluster.crash("A")
    cluster.elect("B")
    cluster.run(2500)
    assert cluster.client("B").ask("SET lock second NX") is None
    cluster.run(200)
    assert cluster.client("B").ask("SET lock second NX") == b"OK"


@pytest.mark.parametrize("cause", ["fast leader", "clocks were ahead"])
def test_a_fast_follower_keeps_no_gain_at_version_1_while_time_is_ahead(cause):
    cluster = led_by("B", cluster_version_max=1)
    if cause == "fast leader":
        drift(cluster, "B", 10)
    else:
        set_clocks(cluster, "ABC", 2 * HOUR_MS)
    cluster.client("B").ask("SET k v")
    set_clocks(cluster, "AC", 0)
    cluster.elect("A")
    drift(cluster, "B", 30)
    assert cluster.client("A").ask("SET lock first PX 3000") == b"OK"
    cluster.elect("B")
    assert cluster.client("B").ask("PTTL lock") > 2900


@both_versions
@pytest.mark.parametrize("lead_ms", [0, 2 * HOUR_MS])
def test_a_former_leader_keeps_no_gain_that_its_followers_never_saw(version: int, lead_ms: int) -> None:
    cluster = led_by("C", cluster_version_max=version)
    set_clocks(cluster, "ABC", lead_ms)
    cluster.client("C").ask("SET k v")
    set_clocks(cluster, "ABC", 0)
    drift(cluster, "C", 30)
    cluster.elect("A")
    cluster.run(400)
    assert cluster.client("A").ask("SET lock first PX 3000") == b"OK"
    cluster.crash("A")
    cluster.elect("C")
    assert 2800 < cluster.client("C").ask("PTTL lock") <= 3000


def test_a_leader_that_was_suspended_corrects_its_time_before_it_serves() -> None:
    cluster = led_by("A")
    assert cluster.client("A").ask("SET token 1 PX 1000") == b"OK"
    client = cluster.client("A")
    for host in cluster.hosts.values():  # The wall clocks advance, and the monotonic ones do not.
        host.wall_offset_ms += 2000
    client.send("GET token").send("SET lock first PX 3000")
    cluster.run(400)
    assert client.take() == [None, b"OK"]
    assert client.ask("PTTL lock") >= 2600


def test_a_fast_leader_is_corrected() -> None:
    cluster = led_by("A")
    drift(cluster, "A", 10)
    assert abs(error_ms(cluster)) < 50


@pytest.mark.parametrize("members", ["A", "ABC", "ABCDE"])
@pytest.mark.parametrize("restarts", [False, True])
def test_time_returns_after_all_clocks_were_ahead(members: str, restarts: bool) -> None:
    cluster = led_by("A", members)
    cluster.client("A").ask("SET expired v EX 60")
    set_clocks(cluster, members, 2 * HOUR_MS)
    assert error_ms(cluster) == 2 * HOUR_MS
    if restarts:
        cluster.crash(*members)
    set_clocks(cluster, members, 0)
    if restarts:
        cluster.start(*members)
        cluster.run(3000)
    assert cluster.client("A").ask(f"SET k v PXAT {true_ms(cluster) + HOUR_MS}") == b"OK"
    for member in members:
        assert cluster.client(member).ask("MGET k expired") == [b"v", None]
        assert cluster.client(member).ask("PTTL k") == HOUR_MS


def test_a_log_with_decreasing_timestamps_is_replicated_and_replayed() -> None:
    cluster = led_by("A")
    cluster.crash("C")
    for offset_ms in (2 * HOUR_MS, 0):
        set_clocks(cluster, "AB", offset_ms)
        assert error_ms(cluster) == offset_ms
    cluster.client("A").ask("SET k v EX 60")
    cluster.start("C")
    cluster.run(400)
    assert cluster.hosts["C"].raws == cluster.hosts["A"].raws
    cluster.crash(*"ABC")
    set_clocks(cluster, "B", 2 * HOUR_MS)  # No quorum could correct a start from the highest timestamp.
    cluster.start("B", "C")
    cluster.elect("C")
    assert cluster.client("C").ask("GET k") == b"v"


def test_time_decreases_only_once_the_cluster_reaches_version_2(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvnode.node.cluster.cluster_version.RAISE_DELAY_MS", 3000)
    cluster = led_by("A", cluster_version_max=1)
    set_clocks(cluster, "ABC", 2 * HOUR_MS)
    assert error_ms(cluster) == 2 * HOUR_MS
    set_clocks(cluster, "ABC", 0)
    cluster.settings["cluster_version_max"] = 2
    for member, leader in ("CB", "AC", "BA"):
        cluster.crash(member)
        cluster.start(member)
        cluster.run(400)
        cluster.elect(leader)
        cluster.run(400)
        assert error_ms(cluster) == pytest.approx(2 * HOUR_MS, abs=1000)
    before_ms = error_ms(cluster)
    cluster.run(1000)
    assert error_ms(cluster) == before_ms
    cluster.run(3000)
    assert error_ms(cluster) == 0


@settings(max_examples=size(5, 5, long=20))
@given(st.lists(st.tuples(st.sampled_from("ABC"), st.integers(-HOUR_MS, HOUR_MS)), min_size=1, max_size=6))
def test_timestamps_never_decrease_at_version_1(steps: list[tuple[str, int]]) -> None:
    cluster = led_by("A", cluster_version_max=1)
    for leader, offset_ms in steps:
        set_clocks(cluster, leader, offset_ms)
        cluster.elect(leader)
        error_ms(cluster)
    times = [record.time_ms for record in cluster.hosts["A"].records]
    assert times == sorted(times)


def test_a_new_leader_at_version_1_does_not_go_below_the_last_timestamp() -> None:
    cluster = led_by("A", cluster_version_max=1)
    cluster.run(400)
    cluster.hosts["A"].monotonic_offset_ms = 200
    assert error_ms(cluster) == 200
    cluster.inject("C", "B", wire.ClockReading(true_ms(cluster)))
    cluster.settle()
    cluster.elect("B")
    assert error_ms(cluster) == 200


@both_versions
@pytest.mark.parametrize("offset_ms", [-HOUR_MS, HOUR_MS])
@pytest.mark.parametrize(
    ("members", "wrong", "down"),
    [("ABC", "A", ""), ("ABC", "A", "C"), ("ABC", "B", "C"), ("ABCDE", "AB", ""), ("ABCDE", "AB", "DE")],
)
def test_a_minority_of_wrong_clocks_has_no_effect(
    members: str, wrong: str, down: str, offset_ms: int, version: int
) -> None:
    cluster = led_by("A", members, cluster_version_max=version)
    cluster.crash(*down)
    set_clocks(cluster, wrong, offset_ms)
    assert error_ms(cluster) == 0
    cluster.crash("B")
    cluster.start("B")
    for leader in "BA":
        cluster.elect(leader)
        assert error_ms(cluster) == 0


def test_a_restarted_member_takes_the_time_from_a_peer() -> None:
    cluster = led_by("A")
    set_clocks(cluster, "B", -HOUR_MS)
    cluster.run(2000)
    cluster.crash("A", "B")
    cluster.start("B")
    cluster.elect("B")
    assert error_ms(cluster) == 0


@both_versions
def test_the_last_reading_of_a_stopped_member_does_not_count(version: int) -> None:
    cluster = led_by("A", cluster_version_max=version)
    set_clocks(cluster, "C", HOUR_MS)
    cluster.crash("C")
    cluster.run(1000)
    set_clocks(cluster, "B", HOUR_MS)
    assert error_ms(cluster) == 0


def test_clocks_that_are_wrong_one_after_the_other_are_no_quorum() -> None:
    cluster = led_by("A")
    for member in "CBACAB":
        set_clocks(cluster, member, HOUR_MS)
        cluster.hosts[member].wall_offset_ms = 0
    assert cluster.hosts["A"].logged("cluster time corrected") == []


def test_delayed_readings_do_not_move_time_back() -> None:
    cluster = led_by("A")
    cluster.hold("B>A C>A")
    cluster.run(400)
    cluster.hold("A>B A>C")
    cluster.now_ms += 50
    cluster.release("B>A C>A")
    cluster.settle()
    assert info_fields(cluster.client("A"), "raft")["clock_skew_ms"] == "0"


def test_a_reply_that_waited_for_a_paused_leader_does_not_count() -> None:
    cluster = led_by("A")
    cluster.hold("B>A C>A")
    set_clocks(cluster, "BC", HOUR_MS)
    for member in "BC":
        cluster.hosts[member].wall_offset_ms = 0
    replies = [(member, cluster.messages(f"{member}>A", wire.ClockReply)[-1]) for member in "BC"]
    cluster.now_ms += 5000
    cluster["A"].current_turn.now_ms += 5000
    for member, reply in replies:
        cluster["A"].on_peer_message(member, reply)
    assert info_fields(cluster.client("A"), "raft")["clock_skew_ms"] == "0"


@pytest.mark.parametrize("command", ["SET other v EX 10", "GET k", "TTL k", "KEYS *"])
def test_a_leader_without_readings_neither_computes_nor_applies_expiry_times(command: str) -> None:
    cluster = led_by("A")
    cluster.client("A").ask("SET k v EX 2")
    drop_readings(cluster, "B")
    cluster.elect("B")
    client = cluster.client("B").send(command)
    cluster.run(4100)
    assert str(client.take()[0]).startswith("-CLUSTERDOWN")
    assert cluster.log("B")[-1] == ("NOOP",)
    assert "clock readings" in info_fields(cluster.client("B"), "raft")["why_no_writes"]


def test_a_follower_without_readings_forwards_reads_of_keys_with_a_ttl() -> None:
    cluster = led_by("A")
    cluster.client("A").ask("SET k v EX 60")
    drop_readings(cluster, "C")
    set_clocks(cluster, "ABC", -HOUR_MS)
    cluster.elect("B")
    assert cluster.client("C").ask("TTL k") == 3660


def test_a_leader_does_not_wait_for_members_that_send_no_readings() -> None:
    cluster = Cluster()
    drop_readings(cluster, "A")
    cluster["A"].peers.links.versions.update(B=0, C=0)
    cluster.run(400)
    cluster.elect("A")
    assert error_ms(cluster) == 0


def test_a_restarted_node_without_peers_hides_expired_keys_from_readonly_reads() -> None:
    cluster = led_by("A")
    cluster.client("A").ask("SET k v EX 10")
    cluster.client("A").ask("SET other v")
    cluster.crash(*"ABC")
    cluster.run(20_000)
    cluster.start("B")
    client = cluster.client("B")
    client.ask("READONLY")
    assert (client.ask("DBSIZE"), client.ask("GET k")) == (1, None)


def test_time_is_corrected_on_full_disks() -> None:
    cluster = led_by("A")
    set_clocks(cluster, "ABC", HOUR_MS)
    cluster.fill_disk(*"ABC")
    set_clocks(cluster, "ABC", 0)
    assert [info_fields(cluster.client(member), "raft")["clock_skew_ms"] for member in "ABC"] == ["0"] * 3


def test_skew_and_corrections_are_reported() -> None:
    cluster = led_by("A")
    set_clocks(cluster, "B", -5000)
    cluster.run(6000)
    assert [info_fields(cluster.client(member), "raft")["clock_skew_ms"] for member in "ABC"] == ["0", "-5000", "0"]
    assert cluster.hosts["B"].logged("wall clock differs from cluster time") == [{"skew_ms": -5000}]
    set_clocks(cluster, "C", -3000)
    assert cluster.hosts["A"].logged("cluster time corrected") == [{"by_ms": -3000}]
    assert info_fields(cluster.client("A"), "raft")["cluster_time_ms"] == str(true_ms(cluster) - 3000)
