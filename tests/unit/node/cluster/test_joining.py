"""Tests for the `join` setting, and for admission and recovery in a cluster whose members have changed."""

from __future__ import annotations

import pytest

from kvnode.log import hard_state, identity
from kvnode.log.errors import ForeignLogError
from kvnode.node.cluster import split_guard
from kvnode.node.disk_ops import AppendRecords, SaveJoined
from kvnode.node.peers.links import Links
from kvnode.node.repair.repair_mode import LOST_AFTER_ELECTION_TIMEOUTS
from tests.support.node.clients import check_converged, info
from tests.support.node.members import begin, hold_records, restart, voters
from tests.support.small_cluster import DIRECTORY, Cluster, led_by


def grown():
    """Return a cluster that A has founded alone, and that B leads."""
    cluster = led_by("A", "A")
    assert cluster.client("A").ask("SET k v") == b"OK"
    cluster.add_member("B")
    cluster.add_member("C")
    cluster.elect("B")
    return cluster


def check_admitted(cluster, member):
    cluster.run_until(lambda: cluster.hosts[member].node and cluster[member].raft.may_vote, 5000)
    assert cluster[member].raft.membership == cluster[cluster.leader].raft.membership
    check_converged(cluster, 100)


# Founding


def test_sole_founder_needs_join_before_it_grows():
    cluster = led_by("A", "A")
    assert f'join = "{cluster.cluster_id}"' in str(cluster.ask_to_add("B"))
    restart(cluster, "A", join=cluster.cluster_id)
    assert cluster.ask_to_add("B", at="A") == b"OK"


def test_wiped_founder_with_join_does_not_found_a_second_cluster():
    cluster = grown()
    cluster.partition("A")
    restart(cluster, "A", wiped=True)
    cluster.run(split_guard.LISTEN_MS + 200)
    cluster.heal()
    assert begin(cluster, "A", "GET k").take() == []
    assert "lists no running member" in str(cluster.hosts["A"].log_events)
    restart(cluster, "A", knows="AC")
    check_admitted(cluster, "A")


def test_node_with_join_does_not_help_others_to_found_a_cluster():
    cluster = Cluster(may_vote=False, down="C")
    restart(cluster, "C", join=cluster.cluster_id)
    cluster.run(500)
    assert not any(cluster[member].raft.may_vote for member in "ABC")


# The data directory


def test_directory_that_has_joined_needs_neither_join_nor_the_current_list():
    cluster = grown()
    restart(cluster, "A", knows="ABC", join="")
    restart(cluster, "C", knows="C", join="")
    cluster.crash("B")
    assert cluster.client("C").wait_for("GET k") == b"v"


def test_directory_is_marked_before_its_first_change_is_written():
    cluster = led_by("A")
    cluster.stop_disk("A", "B")
    begin(cluster, "A", "MEMBER REMOVE C")
    for member in "AB":
        assert [type(op) for op in cluster.hosts[member].ops] == [SaveJoined, AppendRecords]


def test_editing_the_member_list_does_not_change_the_members():
    with pytest.raises(ForeignLogError, match="kvnode member"):
        restart(led_by("A"), "C", knows="ABCD")


def test_node_with_the_data_of_another_cluster_does_not_join():
    with pytest.raises(ForeignLogError, match="has data of another cluster"):
        restart(led_by("D", "D"), "D", knows="ABCD", join=identity.cluster_id("ABC"))


def test_new_member_cannot_use_the_directory_of_a_removed_one():
    cluster = led_by("A")
    cluster.remove_member("C")
    cluster.start_joiner("D").crash()
    cluster.hosts["D"].disk = cluster.hosts["C"].disk
    with pytest.raises(ForeignLogError, match="node C"):
        cluster.start("D")


def test_node_that_joins_another_cluster_gets_nothing():
    cluster = led_by("A")
    assert cluster.ask_to_add("D") == b"OK"
    cluster.start_joiner("D", join="0" * 32)
    assert "another cluster" in info(cluster, "A")["why_not_promoted"]
    assert not cluster.log("D")


def test_founder_that_has_grown_gives_up_its_vote_with_its_hard_state():
    cluster = grown()
    cluster.crash("A")
    cluster.hosts["A"].disk.put(DIRECTORY / hard_state.NAME, b"corrupt")
    restart(cluster, "A", join="")
    assert not cluster["A"].raft.may_vote
    check_admitted(cluster, "A")


@pytest.mark.parametrize("member", "AC")
def test_member_recovers_from_a_corrupt_identity_file(member):
    cluster = grown()
    cluster.crash(member)
    cluster.hosts[member].disk.put(DIRECTORY / identity.NAME, b"corrupt")
    cluster.start(member)
    assert not cluster[member].raft.may_vote
    check_admitted(cluster, member)
    assert cluster.hosts[member].log.identity.has_joined


def test_corrupt_change_is_repaired_from_members_that_are_not_configured():
    cluster = grown()
    seq = cluster["A"].raft.membership.seq
    assert cluster.client("B").ask("SET k w") == b"OK"
    cluster.partition("A")
    cluster.crash("A")
    cluster.hosts["A"].corrupt(seq - 1)
    cluster.start("A")
    cluster.run((LOST_AFTER_ELECTION_TIMEOUTS + 2) * cluster["B"].config.election_timeout_max_ms)
    assert cluster.hosts["A"].node is None
    cluster.heal()
    check_admitted(cluster, "A")


def test_wiped_founder_with_another_list_learns_the_founders():
    cluster = led_by("A")
    restart(cluster, "C", wiped=True, knows="ABCD", join=cluster.cluster_id)
    check_admitted(cluster, "C")
    restart(cluster, "C")
    assert voters(cluster, "C") == "ABC"
    cluster.elect("C")


# Admission


def test_admission_needs_the_term_of_a_voter_that_is_no_founder():
    """C may have voted for E before it lost its disk."""
    cluster = led_by("A", "ABCD")
    cluster.add_member("E")
    cluster.partition("E")
    restart(cluster, "C", wiped=True)
    cluster.run(600)
    assert not cluster["C"].raft.may_vote
    assert info(cluster, "C")["admission_waits_for"] == "E"
    cluster.heal()
    check_admitted(cluster, "C")


@pytest.mark.parametrize("has_target", [False, True])
def test_admission_needs_the_term_of_a_voter_whose_removal_is_not_committed(has_target):
    """The removal may be undone, and D may have voted for E before it lost its disk."""
    cluster = led_by("A", "ABCDE")
    cluster.partition("E")
    cluster.run(1000)
    restart(cluster, "D", wiped=True)
    if has_target:
        cluster.run(300)
    hold_records(cluster, "A", "BC")
    begin(cluster, "A", "MEMBER REMOVE E")
    cluster.run(500)
    assert voters(cluster, "D") == "ABCD"
    assert not cluster["D"].raft.may_vote
    cluster.heal()
    check_admitted(cluster, "D")


def test_leader_forgets_what_a_learner_acknowledged_before_it_was_wiped():
    cluster = led_by("A")
    cluster.crash("C")
    assert cluster.ask_to_add("D") == b"OK"
    cluster.start_joiner("D")
    progress = cluster["A"].raft.leading.progress["D"]
    assert progress.match_seq
    assert not progress.may_vote
    cluster.partition("D")
    restart(cluster, "D", wiped=True)
    cluster.hosts["D"].disk_is_full = True
    cluster.heal()
    assert progress.match_seq == 0
    cluster.free_disk("D")
    cluster.start("C")
    cluster.run_until(lambda: voters(cluster, "D") == "ABCD")


@pytest.mark.parametrize(("own_writes", "is_compacted"), [(0, False), (20, False), (1, True)])
@pytest.mark.parametrize(("own_terms", "their_terms"), [(1, 1), (1, 2), (3, 1)])
def test_founder_with_an_old_directory_does_not_stay_a_second_leader(
    own_terms, their_terms, own_writes, is_compacted, monkeypatch
):
    """The others run release 0.4.0, whose handshake does not show that the directory is old."""
    monkeypatch.setattr(split_guard, "LISTEN_MS", 0)
    monkeypatch.setattr(Links, "_own_fields", lambda links, fields=Links._own_fields: fields(links)[:5])
    cluster = led_by("A", "A")
    old_copy = cluster.hosts["A"].disk.after_crash("synced")
    cluster.add_member("B")
    cluster.add_member("C")
    cluster.partition("A")
    cluster.crash("A")
    for _ in range(their_terms):
        cluster.elect("B")
    assert cluster.client("B").wait_for("SET k v") == b"OK"
    if is_compacted:
        assert cluster.client("B").wait_for("SAVE") == b"OK"
        cluster.run(1000)
        for id in "BC":
            cluster[id].raft.compact(cluster[id].checkpoints.seq)
    cluster.hosts["A"].disk = old_copy
    for _ in range(own_terms):
        restart(cluster, "A")
    for _ in range(own_writes):
        cluster.client("A").wait_for("SET k stray")
    cluster.heal()
    cluster.run_until(lambda: cluster.hosts["A"].why_stopped, 10_000)
    assert "is an old copy" in cluster.hosts["A"].why_stopped
    with cluster.hosts["A"].open_log():
        assert sum(b"stray" in entry for entry in cluster.log("A")) == own_writes
    assert cluster.client("B").wait_for("GET k") == b"v"
