"""Scripted failures during a change of members. docs/internals/design/membership.md has the rules that they need."""

from __future__ import annotations

import pytest

from tests.support.node.clients import check_converged
from tests.support.node.members import begin, between, hold_records, restart, voters, with_learner
from tests.support.small_cluster import led_by


def check_no_write_is_lost(cluster, leader, rival):
    """Write at `leader`, then elect `rival` on the other side of a partition. Only one side may have a quorum."""
    is_acknowledged = begin(cluster, leader, "SET k v").take() == [b"OK"]
    for _ in range(2):  # Its voters may have voted in the first term that it tries.
        cluster.campaign(rival)
        cluster.settle()
    assert cluster.leader == rival
    assert cluster.client(rival).wait_for("GET k") == (b"v" if is_acknowledged else None)


# Disjoint quorums


def test_new_leader_commits_in_its_term_before_it_changes_the_members():
    """Ongaro's bug of 2015. A and C are a quorum of ABC, while B and D would be one of BCD."""
    cluster = led_by("A", "ABCD")
    cluster.hold("A")
    begin(cluster, "A", "MEMBER REMOVE D")
    assert voters(cluster, "A") == "ABC"
    cluster.partition("A")
    hold_records(cluster, "B", "C")
    cluster.elect("B")
    cluster.run(1000)
    begin(cluster, "B", "MEMBER REMOVE A")
    cluster.partition(between("AC", "BD"))
    cluster.reconnect("A-C")
    check_no_write_is_lost(cluster, "B", "A")
    assert voters(cluster, "B") == "ABCD"


def test_change_waits_until_the_previous_one_is_committed():
    """C, D and E are a quorum of ABCDE, while A and B would be one of ABC."""
    cluster = led_by("A", "ABCDE")
    cluster.hold(between("AB", "CDE"))
    begin(cluster, "A", "MEMBER REMOVE E")
    second = begin(cluster, "A", "MEMBER REMOVE D")
    check_no_write_is_lost(cluster, "A", "C")
    assert second.take() == ["-TRYAGAIN the previous change of members is not committed yet"]


def test_replacement_changes_one_voter_at_a_time():
    """B and C are a quorum of ABC, while A and D would be one of ABD."""
    cluster = with_learner()
    cluster.hold(between("AD", "C"))
    cluster.run(1000)
    cluster.hold(between("AD", "B"))
    begin(cluster, "A", "MEMBER REMOVE C")
    check_no_write_is_lost(cluster, "A", "B")
    assert voters(cluster, "A") == "AB"


def test_promotion_waits_until_a_removal_is_committed():
    cluster = with_learner()
    cluster.hold(between("AD", "C"))
    cluster.run(1000)
    cluster.hold(between("AD", "B"))
    begin(cluster, "A", "MEMBER REMOVE C")
    cluster.hosts["D"].settings = {}
    restart(cluster, "D")
    check_no_write_is_lost(cluster, "A", "B")


def test_change_takes_effect_before_it_is_known_to_be_committed():
    """C has the promotion of D but not its commit. B and C are a quorum of ABC, which the next change could miss."""
    cluster = with_learner()
    hold_records(cluster, "A", "B")
    cluster.hosts["D"].settings = {}
    restart(cluster, "D")
    cluster.stop_disk("C")
    end = cluster["C"].raft.index.last_seq
    cluster.run_until(lambda: cluster["C"].raft.index.last_seq > end)
    hold_records(cluster, "A", "C")
    cluster.hold("A>C")
    cluster.start_disk("C")
    cluster.settle()
    assert cluster["A"].raft.commit_seq > cluster["C"].raft.commit_seq
    cluster.partition(between("AD", "BC"))
    cluster.campaign("C")
    cluster.settle()
    assert cluster.leaders == ["A"]


# Interrupted changes


@pytest.mark.parametrize("restarts", [False, True])
def test_truncated_removal_is_undone(restarts):
    cluster = led_by("A", "ABCD")
    cluster.hold("A")
    begin(cluster, "A", "MEMBER REMOVE D").close()
    cluster.partition("A")
    if restarts:
        restart(cluster, "A")
    assert voters(cluster, "A") == "ABC"
    cluster.elect("B")
    cluster.heal()
    check_converged(cluster)
    assert not cluster.hosts["D"].is_removed
    assert voters(cluster, "A") == "ABCD"


def test_learner_cannot_block_the_election_of_a_voter_that_has_its_promotion():
    """A has a longer log than C, and needs D's vote. D would refuse it if it alone had a record from B."""
    cluster = with_learner()
    cluster.hosts["D"].settings = {}
    restart(cluster, "D")
    cluster.settle()
    hold_records(cluster, "A", "BCD")
    cluster.run_until(lambda: voters(cluster, "A") == "ABCD")
    cluster.partition("A")
    hold_records(cluster, "B", "C")
    cluster.elect("B")
    assert [voters(cluster, id) for id in "BCD"] == ["ABC"] * 3
    cluster.crash("B")
    cluster.heal()
    cluster.run(5000)
    assert cluster.client("C").wait_for("SET k v") == b"OK"


def test_learner_whose_addition_was_truncated_can_be_added_again():
    cluster = led_by("A")
    cluster.hold(between("AD", "BC"))
    begin(cluster, "A", f"MEMBER ADD {cluster.member('D')}").close()
    cluster.start_joiner("D")
    assert cluster["D"].raft.membership.learner == "D"
    cluster.partition("A")
    cluster.elect("B")
    cluster.heal()
    cluster.run(500)
    assert cluster["A"].raft.members == ("A", "B", "C")
    assert not cluster["D"].raft.may_vote
    assert cluster.ask_to_add("D") == b"OK"
    cluster.run_until(lambda: voters(cluster, "D") == "ABCD")
    check_converged(cluster)


@pytest.mark.parametrize("lacking", ["CD", "BCD"])
def test_new_leader_finishes_a_removal_whether_or_not_it_has_the_entry(lacking):
    cluster = led_by("A", "ABCDE")
    hold_records(cluster, "A", lacking)
    client = begin(cluster, "C", "MEMBER REMOVE E")
    assert voters(cluster, "A") == "ABCD"
    assert not client.replies
    restart(cluster, "A")
    cluster.elect("B")
    check_converged(cluster)
    assert client.take() == [b"OK"]
    assert cluster.hosts["E"].is_removed
    assert [entry[0] for entry in cluster.log("A")].count("MEMBERS") == 1


def test_new_leader_promotes_the_learner():
    cluster = led_by("A")
    assert cluster.ask_to_add("D") == b"OK"
    cluster.start_joiner("D")
    restart(cluster, "A")
    cluster.elect("B")
    cluster.run_until(lambda: voters(cluster, "D") == "ABCD")


def test_restarted_founder_remembers_a_promotion_in_its_last_record():
    cluster = led_by("A", "A")
    cluster.add_member("B")
    cluster.partition("A")
    restart(cluster, "A")
    assert begin(cluster, "A", "SET k v").take() == []
    assert cluster["A"].raft.is_changing_members


def test_learner_that_missed_its_promotion_still_votes():
    cluster = with_learner()
    cluster.hosts["D"].settings = {}
    restart(cluster, "D")
    hold_records(cluster, "A", "D")
    cluster.run_until(lambda: voters(cluster, "B") == "ABCD")
    cluster.crash("A")
    assert voters(cluster, "D") == "ABC"
    assert cluster.client("B").wait_for("SET k v") == b"OK"


def test_removal_commits_the_writes_and_confirms_the_reads_that_waited_for_that_member():
    cluster = led_by("A", "AB")
    cluster.hold("B")
    writer = begin(cluster, "A", "SET k v")
    reader = begin(cluster, "A", "GET other")
    assert writer.replies == reader.replies == []
    cluster.stop_disk("A")
    begin(cluster, "A", "MEMBER REMOVE B")
    assert writer.take() == [b"OK"]
    cluster.start_disk("A")
    cluster.settle()
    assert reader.take() == [None]


# Removed members


def test_leader_hands_over_before_it_is_removed():
    cluster = led_by("A", "AB")
    hold_records(cluster, "A", "B")
    client = begin(cluster, "B", "MEMBER REMOVE A")
    cluster.heal()
    assert cluster.client("B").wait_for("SET k v") == b"OK"
    cluster.run(200)
    assert client.take() == [b"OK"]
    assert cluster.hosts["A"].is_removed


def test_member_does_not_get_the_entry_that_removes_it():
    """A loses the entry in a crash. If B had it, B could neither campaign nor vote for A."""
    cluster = led_by("A", "AB")
    cluster.stop_disk("A")
    begin(cluster, "A", "MEMBER REMOVE B")
    assert voters(cluster, "A") == "A"
    restart(cluster, "A")
    assert cluster.client("A").wait_for("SET k v") == b"OK"


def test_member_keeps_running_until_its_removal_is_committed():
    cluster = led_by("A")
    hold_records(cluster, "A", "B")
    begin(cluster, "A", "MEMBER REMOVE C")
    cluster.lose("A-C")
    cluster.run(200)
    cluster.crash("A")
    assert cluster.client("B").wait_for("SET k v") == b"OK"


@pytest.mark.parametrize("wiped", [False, True])
def test_removed_node_that_returns_stops_and_disturbs_nobody(wiped):
    cluster = led_by("A")
    cluster.partition("C")
    cluster.campaign("C")
    cluster.remove_member("C")
    log = [] if wiped else cluster.log("C")
    restart(cluster, "C", wiped=wiped)
    cluster.heal()
    assert cluster.hosts["C"].is_removed
    assert cluster["A"].raft.term == 1
    with cluster.hosts["C"].open_log():
        assert cluster.log("C") == log


def test_removed_leader_serves_nothing():
    cluster = led_by("A")
    cluster.hold("A")
    cluster.elect("B")
    clients = [cluster.client("A").send(request) for request in ("GET k", "SET k old")]
    cluster.remove_member("A")
    cluster.heal()
    cluster.run(100)
    assert cluster.hosts["A"].is_removed
    assert all(isinstance(reply, str) for client in clients for reply in client.take())
    assert cluster.client("C").ask("GET k") is None


# Checkpoints


def test_members_survive_compaction():
    cluster = led_by("A", retain_bytes=0)
    cluster.add_member("D")
    cluster.remove_member("C")
    membership = cluster["A"].raft.membership
    for number in range(3):
        cluster.client("A").send(f"SET k {number}", "BGSAVE")
        cluster.run(300)
    assert cluster["A"].raft.index.base_seq > membership.seq
    restart(cluster, "D")
    assert cluster["D"].raft.membership == membership
    restart(cluster, "B", wiped=True)
    cluster.run_until(lambda: cluster["B"].raft.may_vote)
    assert cluster["B"].raft.membership == membership
    assert cluster.hosts["B"].log.identity.has_joined
    cluster.add_member("E")
    check_converged(cluster)
