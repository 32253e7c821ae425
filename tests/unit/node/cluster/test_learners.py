"""Tests that a learner belongs to no quorum, even once it has the right to vote."""

from __future__ import annotations

from dataclasses import replace

import pytest

from kvnode.node.protocol.checkpoints import CheckpointMade
from kvnode.raft import messages as m
from tests.support.node.clients import check_converged
from tests.support.node.forged_records import forged
from tests.support.node.members import begin, between, restart, with_learner

HOUR_MS = 3_600_000


def test_learner_serves_clients():
    client = with_learner().client("D")
    assert client.ask("SET k v") == b"OK"
    assert client.ask("GET k") == b"v"


def test_learner_does_not_commit_a_write_or_keep_a_leader_in_office():
    cluster = with_learner()
    cluster.hold(between("AD", "BC"))
    assert begin(cluster, "A", "SET k v").take() == []
    cluster.run(1100)
    assert "A" not in cluster.leaders


@pytest.mark.parametrize("at", "AD")
def test_learner_does_not_confirm_a_read(at):
    cluster = with_learner()
    cluster.hold(between("AD", "BC"))
    cluster.elect("B")
    assert cluster.client("B").wait_for("SET k v") == b"OK"
    assert begin(cluster, at, "GET k").take() == []


def test_learner_does_not_elect_a_leader():
    cluster = with_learner()
    cluster.hold(between("AB", "CD"))
    cluster.campaign("C")
    cluster.inject("D", "C", m.VoteReply(2, True))
    cluster.elect("B")
    assert cluster.leaders == ["B"]


def test_learner_never_campaigns():
    cluster = with_learner()
    assert "D is a learner" in cluster.client("A").wait_for("FAILOVER TO host 3003")
    cluster.inject("A", "D", m.TimeoutNow(1))
    cluster.settle()
    assert cluster.leaders == ["A"]
    cluster.partition("A-B A-C A-D B-C")
    cluster.run(2500)
    assert cluster["D"].raft.elections_started == 0


def test_wait_does_not_count_a_learner():
    client = with_learner().client("A")
    assert client.ask("SET k v") == b"OK"
    assert client.wait_for("WAIT 3 100") == 2


def test_clock_of_a_learner_does_not_expire_keys():
    cluster = with_learner()
    assert cluster.client("A").ask("SET k v EX 100") == b"OK"
    cluster.hosts["A"].wall_offset_ms = cluster.hosts["D"].wall_offset_ms = HOUR_MS
    cluster.run(1500)
    assert cluster.client("A").ask("GET k") == b"v"


def test_clock_estimate_ignores_a_learner_before_and_after_its_removal():
    cluster = with_learner()
    node = cluster["A"]
    before_ms = node.peers.clocks.estimate_ms(node.raft)
    for member in "CD":
        cluster.hosts[member].wall_offset_ms = HOUR_MS
        restart(cluster, member)
    assert node.peers.clocks.estimate_ms(node.raft) == pytest.approx(before_ms, abs=10)
    cluster.remove_member("D")
    assert node.peers.clocks.estimate_ms(node.raft) == pytest.approx(before_ms, abs=10)


def diverge(cluster, members):
    """Give these members the same forged value of `k`."""
    assert cluster.client("A").ask("SET k v") == b"OK"
    cluster.run(100)
    cluster.crash(*members)
    for member in members:
        host = cluster.hosts[member]
        host.records = forged(host.records, cluster["A"].raft.commit_seq)


def test_learner_does_not_decide_which_log_has_diverged():
    cluster = with_learner()
    diverge(cluster, "CD")
    cluster.hold("B")
    cluster.start("C", "D")
    cluster.run(300)
    assert cluster["A"].raft.may_vote
    cluster.heal()
    check_converged(cluster, 1500)
    assert cluster.local("D", "k") == b"v"


def test_member_can_be_removed_while_its_log_is_being_compared():
    cluster = with_learner()
    diverge(cluster, "D")
    cluster.hold("B>A C>A")
    cluster.start("D")
    client = begin(cluster, "A", "MEMBER REMOVE D")
    cluster.run(400)
    cluster.heal()
    check_converged(cluster)
    assert client.take() == [b"OK"]


def test_learner_does_not_decide_which_checkpoint_is_wrong():
    cluster = with_learner()
    cluster.hold("D>A")
    begin(cluster, "A", "BGSAVE")
    cluster.run_until(lambda: cluster.messages("D>A", CheckpointMade) and cluster["A"].checkpoints.newest)
    wrong = replace(cluster.messages("D>A", CheckpointMade)[0], digest=bytes(16))
    for member, is_replaced in (("D", False), ("C", False), ("B", True)):
        cluster["A"].on_peer_message(member, wrong)
        assert cluster["A"].repair.checkpoint_receiver.is_active == is_replaced


def test_full_disk_of_a_learner_refuses_no_write():
    cluster = with_learner("AB", "C")
    cluster.fill_disk("C")
    begin(cluster, "A", "SET k w")
    assert not cluster["C"].raft.has_disk_space
    assert cluster.client("B").ask("SET k v") == b"OK"
