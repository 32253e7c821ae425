"""Tests that a lease saves the read round, and that no other leader is elected while it lasts."""

from __future__ import annotations

import pytest

from kvnode.raft import messages as m
from tests.support.info_fields import parse_info
from tests.support.node.failovers import drop_timeout_now
from tests.support.node.members import restart, with_learner
from tests.support.small_cluster import Cluster, led_by

PROMISE_MS, LEASE_MS = 500, 400


def turn_on(cluster: Cluster) -> Cluster:
    """Return just after a heartbeat has renewed the lease of A."""
    assert cluster.client("A").ask("SET k old") == b"OK"
    assert cluster.client("B").ask("CONFIG CLUSTERSET lease_reads yes") == b"OK"
    cluster.run(300)
    renew(cluster)
    return cluster


def leased(ids: str = "ABC", **settings: int) -> Cluster:
    return turn_on(led_by("A", ids, **settings))


def renew(cluster: Cluster) -> None:
    """Run until the next heartbeat."""
    cluster.run(cluster["A"].raft.leading._heartbeat_due_ms - cluster.hosts["A"].now_ms)


def field(cluster: Cluster, name: str, at: str = "A") -> int:
    return int(parse_info(cluster.client(at).ask("INFO raft"))[name])


def needs_round(cluster: Cluster, request: str = "GET k") -> bool:
    """Return whether A cannot answer without its followers."""
    held = set(cluster._held)
    cluster.hold("A")
    client = cluster.client("A").send(request)
    cluster.settle()
    is_waiting = not client.replies
    cluster._held = held
    cluster.settle()
    return is_waiting


def votes(cluster: Cluster, voter: str = "B", candidate: str = "C") -> bool:
    """Return whether `voter` gives its vote in its next term to a candidate that has skipped the pre-vote."""
    raft = cluster[voter].raft
    raft.step(candidate, m.VoteRequest(raft.term + 1, 10**6, raft.term, False), cluster.hosts[voter].now_ms)
    return raft.vote == candidate


# Reads


@pytest.mark.parametrize("request_", ["GET k", "MGET k other", "TTL k", "DBSIZE", "SCAN 0", "KEYS *"])
def test_only_a_lease_saves_the_round(request_: str) -> None:
    cluster = led_by("A")
    cluster.run(300)
    assert needs_round(cluster, request_)
    assert not needs_round(turn_on(cluster), request_)
    assert field(cluster, "lease_confirmations") == 1
    assert cluster.client("C").ask("CONFIG CLUSTERUNSET lease_reads") == b"OK"
    assert needs_round(cluster, request_)
    assert field(cluster, "lease_remaining_ms") == 0


@pytest.mark.parametrize("request_", ["SET k new NX", "DEL missing", "SREM missing x", "EVAL return(1) 0"])
def test_a_write_without_an_effect_does_not_rely_on_the_lease(request_: str) -> None:
    assert needs_round(leased(), request_)


def test_a_read_of_an_uncommitted_write_still_waits_for_its_commit() -> None:
    cluster = leased()
    cluster.hold("A")
    cluster.client("A").send("SET k new")
    cluster.settle()
    reader, lister = cluster.client("A").send("GET k"), cluster.client("A").send("KEYS *")
    assert cluster.client("A").ask("GET other") is None
    assert (reader.replies, lister.replies) == ([], [])
    cluster.heal()
    assert (reader.replies, lister.replies) == ([b"new"], [[b"k"]])


def test_a_follower_asks_the_leader_but_waits_for_no_round() -> None:
    cluster = leased("ABCDE")
    cluster.hold("C D E")
    assert cluster.client("B").ask("GET k") == b"old"
    cluster.hold("A")
    client = cluster.client("B").send("GET k")
    cluster.settle()
    assert not client.replies


def test_an_idle_leader_keeps_its_lease_with_a_bare_quorum() -> None:
    cluster = leased()
    cluster.crash("C")
    cluster.run(5000)
    assert not needs_round(cluster)


def test_a_minority_gives_no_lease() -> None:
    cluster = leased("ABCDE")
    cluster.hold("C D E")
    cluster.run(LEASE_MS)
    assert needs_round(cluster)


def test_a_learner_gives_no_lease() -> None:
    cluster = turn_on(with_learner())
    cluster.hold("B C")
    cluster.run(100)
    cluster.inject("D", "A", m.PromiseReply(cluster["A"].raft.term, int(cluster.now_ms) - 50, 60_000))
    cluster.run(LEASE_MS - 100)
    assert needs_round(cluster)


# The length of the lease


def test_the_lease_lasts_for_four_fifths_of_the_promise() -> None:
    cluster = leased()
    assert field(cluster, "lease_remaining_ms") == LEASE_MS
    cluster.hold("A")
    cluster.run(LEASE_MS - 1)
    assert not needs_round(cluster)
    cluster.run(1)
    assert needs_round(cluster)


def test_the_lease_starts_when_the_request_was_sent() -> None:
    cluster = leased()
    cluster.hold("B>A C>A")
    renew(cluster)
    cluster.hold("A")
    cluster.run(250)
    cluster.release("B>A C>A")
    cluster.settle()
    assert field(cluster, "lease_remaining_ms") == LEASE_MS - 250


def test_the_followers_timeouts_decide_the_length() -> None:
    cluster = Cluster("ABCDE", down="ABCDE", election_timeout_max_ms=5000)
    for id, timeout_ms in zip("ABCDE", (4000, 3000, 1000, 250, 250), strict=True):
        cluster.hosts[id].settings = {"election_timeout_ms": timeout_ms}
    cluster.start(*"ABCDE")
    cluster.elect("A")
    cluster.run(10)
    assert field(turn_on(cluster), "lease_remaining_ms") == 800


@pytest.mark.parametrize("is_suspended", [False, True])
def test_a_leader_that_wakes_up_serves_no_stale_read(is_suspended: bool) -> None:
    """A is stopped with a read in its socket. The monotonic clock of a suspended machine stands still."""
    cluster = leased()
    host, began_ms = cluster.hosts["A"], cluster.now_ms
    cluster.hold("A")
    reader, machine, host.machine = cluster.client("A"), host.machine, None
    cluster.run_until(lambda: cluster.leaders)
    assert cluster.client("B").wait_for("SET k new") == b"OK"
    host.machine, host.monotonic_offset_ms = machine, (began_ms - cluster.now_ms) * is_suspended
    reader.send("GET k")
    cluster.settle()
    cluster.heal()
    cluster.run_until(lambda: reader.replies)
    assert reader.replies == [b"new"]


# The promise


def test_news_of_a_later_term_does_not_end_a_promise() -> None:
    cluster = leased()
    cluster.hold("A")
    cluster.inject("C", "B", m.HigherTerm(cluster["B"].raft.term + 1))
    cluster.run(PROMISE_MS - 1)
    raft = cluster["B"].raft
    raft.step("C", m.PreVoteRequest(raft.term + 1, 10**6, raft.term), cluster.now_ms)
    assert raft.output.messages == [("C", m.PreVoteReply(raft.term, False))]
    assert not votes(cluster)
    cluster.run(1)
    assert votes(cluster)


@pytest.mark.parametrize("has_new_term", [False, True])
def test_a_restart_with_a_shorter_timeout_does_not_end_a_promise(has_new_term: bool) -> None:
    cluster = leased(election_timeout_ms=3000, election_timeout_max_ms=4000)
    cluster.partition("A")
    if has_new_term:
        cluster.inject("C", "B", m.HigherTerm(cluster["B"].raft.term + 1))
        cluster.settle()
    for id in "BC":
        cluster.hosts[id].settings = {"election_timeout_ms": 200, "election_timeout_max_ms": 300}
        restart(cluster, id)
    cluster.run(2990)
    assert not votes(cluster)
    assert cluster.leaders == ["A"]
    cluster.run(700)
    assert cluster.leader != "A"


def test_a_node_does_not_campaign_while_its_promise_runs() -> None:
    """C has promised nothing, so only the vote of B for itself is missing."""
    cluster = led_by("A", election_timeout_ms=3000, election_timeout_max_ms=4000)
    cluster.partition("A-C")
    turn_on(cluster).partition("A")
    for id in "BC":
        cluster.hosts[id].settings = {"election_timeout_ms": 200, "election_timeout_max_ms": 300}
        restart(cluster, id)
    cluster.run(2000)
    assert cluster.leaders == ["A"]


def test_no_promise_is_made_before_its_length_is_durable() -> None:
    cluster = led_by("A")
    assert cluster.client("A").ask("CONFIG CLUSTERSET lease_reads 1") == b"OK"
    cluster.stop_disk("B", "C")
    cluster.run(450)
    assert needs_round(cluster)
    assert cluster.client("A").ask("GET k") is None
    cluster.start_disk("B")
    cluster.run(100)
    assert not needs_round(cluster)


def test_a_restart_delays_no_vote_without_leases() -> None:
    cluster = leased()
    assert cluster.client("A").ask("CONFIG CLUSTERSET lease_reads 0") == b"OK"
    cluster.run(PROMISE_MS)
    cluster.elect("C")
    cluster.partition("C")
    restart(cluster, "B")
    assert votes(cluster, "B", "A")


def test_leases_do_not_delay_a_failover() -> None:
    def failover_ms(cluster: Cluster) -> float:
        renew(cluster)
        began_ms = cluster.now_ms
        cluster.crash("A")
        assert cluster.client("B").wait_for("SET k new") == b"OK"
        return cluster.now_ms - began_ms

    timeouts = {"election_timeout_ms": 500, "election_timeout_max_ms": 540}
    assert failover_ms(leased(**timeouts)) <= 560


# What ends a lease


def test_a_transfer_overrides_the_promises_and_the_successor_gets_its_own_lease() -> None:
    cluster = leased()
    assert cluster["A"].raft.transfer() is not None
    cluster.hosts["A"].turn()
    cluster.settle()
    assert cluster.leader != "A"
    cluster.run(300)
    assert field(cluster, "lease_remaining_ms", cluster.leader) > 0


def test_a_failed_transfer_ends_leases_for_the_term() -> None:
    """The lost TimeoutNow might only be late."""
    cluster = leased()
    drop_timeout_now(cluster)
    assert cluster["A"].raft.transfer() is not None
    cluster.run(3000)
    assert not cluster["A"].raft.leading.is_transferring
    assert needs_round(cluster)


def test_a_change_of_members_ends_the_lease_and_voids_the_promises_in_flight() -> None:
    cluster = leased("ABCDE")
    cluster.run_until(lambda: cluster["A"].compatibility.identity)
    renew(cluster)
    cluster.hold("B>A C>A D>A E>A")
    renew(cluster)
    assert not needs_round(cluster)
    client = cluster.client("A").send("MEMBER REMOVE E")
    cluster.run_until(lambda: "E" not in cluster["A"].raft.members, 90)
    cluster.hold("A")
    cluster.release("B>A C>A D>A E>A")
    cluster.settle()
    assert needs_round(cluster)
    cluster.heal()
    cluster.run(100)
    assert client.replies == [b"OK"]
    assert not needs_round(cluster)


def test_a_member_that_lost_its_disk_ends_the_lease() -> None:
    cluster = led_by("A", election_timeout_ms=3000, election_timeout_max_ms=4000)
    turn_on(cluster).hold("C")
    renew(cluster)
    restart(cluster, "B", wiped=True)
    cluster.run(250)
    assert needs_round(cluster)


# The setting


def test_cluster_version_5_has_no_leases() -> None:
    cluster = led_by("A", cluster_version_max=5, lease_reads=1)
    assert "needs cluster version 6" in cluster.client("B").ask("CONFIG CLUSTERSET lease_reads 1")
    cluster.hold("A")
    cluster.run(200)
    assert not cluster.messages("A>B", m.PromiseRequest)
    cluster.heal()
    last_seq = cluster["A"].raft.index.last_seq
    assert cluster.client("B").ask("CONFIG CLUSTERUNSET lease_reads") == b"OK"
    assert cluster["A"].raft.index.last_seq == last_seq
    assert cluster.client("A").ask("UPGRADE") == b"OK"
    cluster.run(400)
    assert not needs_round(cluster)


def test_reads_go_on_while_all_disks_are_full() -> None:
    cluster = leased()
    cluster.fill_disk(*"ABC")
    assert cluster.client("A").wait_for("SET other 1").startswith(("-MISCONF", "-UNKNOWN"))
    cluster.run(2000)
    assert [cluster.client(id).wait_for("GET k") for id in "ABC"] == [b"old"] * 3
