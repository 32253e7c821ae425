"""Safety tests: a node with an empty data directory becomes a voter only when it cannot vote twice in a term."""

from __future__ import annotations

from dataclasses import replace

import pytest

from kvnode.log.hard_state import HardState
from kvnode.node.disk_ops import AppendRecords
from kvnode.node.protocol.cluster import AdmissionAnswer, AdmissionQuestion, AdmissionTarget
from kvnode.raft import messages as m
from kvnode.raft.state import Campaign
from tests.support.small_cluster import Cluster, led_by


def may_vote(cluster: Cluster, member: str) -> bool:
    granted = cluster[member].raft.may_vote
    assert not granted or cluster.hosts[member].log.identity.may_vote, "voter status is used before it is saved"
    return granted


def test_new_cluster_forms_only_when_all_members_report_empty_logs() -> None:
    cluster = Cluster("ABC", may_vote=False, down="C")
    cluster.run(3000)
    assert not may_vote(cluster, "A")
    assert not may_vote(cluster, "B")
    assert cluster["A"].raft.term == 0
    cluster.start("C")
    cluster.run(300)
    assert all(may_vote(cluster, member) for member in "ABC")
    cluster.run(3000)
    assert len(cluster.leaders) == 1
    assert cluster.client("B").ask("SET k 1") == b"OK"


def wipe_and_demote(cluster: Cluster, member: str) -> None:
    """Give the member an empty log whose metadata records a demotion."""
    cluster.wipe(member)
    with cluster.hosts[member].open_log() as log:
        log.save_identity(replace(log.identity, set_aside="the ballot can not be read"))


def test_demoted_member_never_counts_as_empty() -> None:
    """Safety: Otherwise members that have all lost their data would form a new cluster, as if none had existed."""
    cluster = Cluster("ABC", may_vote=False, down="ABC")
    wipe_and_demote(cluster, "B")
    cluster.start("A")
    cluster.start("B")
    cluster.start("C")
    cluster.run(3000)
    assert not any(may_vote(cluster, member) for member in "ABC")


def test_demoted_member_becomes_a_voter_after_catching_up() -> None:
    cluster = led_by("A")
    cluster.crash("C")
    wipe_and_demote(cluster, "C")
    cluster.client("A").ask("SET k 1")
    cluster.start("C")
    assert not may_vote(cluster, "C")
    cluster.run(1000)
    assert may_vote(cluster, "C")
    assert cluster.log("C") == cluster.log("A")
    assert cluster.hosts["C"].log.identity.set_aside == ""


@pytest.mark.parametrize("may_vote_at_first", [False, True])
def test_single_node_becomes_leader_without_peers(may_vote_at_first: bool) -> None:
    cluster = Cluster("A", may_vote=may_vote_at_first)
    cluster.run(100)
    assert cluster.leaders == ["A"]


def crash_and_wipe(cluster: Cluster, member: str) -> None:
    cluster.crash(member)
    cluster.wipe(member)


def test_wiped_member_becomes_a_voter_after_catching_up() -> None:
    cluster = led_by("A")
    cluster.client("A").ask("SET k 1")
    crash_and_wipe(cluster, "C")
    cluster.client("A").ask("SET k 2")
    cluster.start("C")
    assert not may_vote(cluster, "C")
    cluster.run(1000)
    assert may_vote(cluster, "C")
    assert cluster.local("C", "k") == b"2"
    assert cluster.log("C") == cluster.log("A")


def test_admission_waits_until_committed_entries_are_durable() -> None:
    cluster = led_by("A")
    cluster.client("A").ask("SET k 1")
    crash_and_wipe(cluster, "C")
    cluster.stop_disk("C")
    cluster.start("C")
    host = cluster.hosts["C"]
    for _ in range(20):
        cluster.run(50)
        while host.ops and not isinstance(host.ops[0], AppendRecords):
            host.run_disk_ops(1)  # Save only the hard state.
    assert cluster["C"].raft.index.last_seq == 2
    assert not cluster["C"].cluster.admission._is_saving
    cluster.start_disk("C")
    cluster.run(1000)
    assert may_vote(cluster, "C")


def test_admission_request_invalidates_earlier_acknowledgments() -> None:
    """Safety: Otherwise the admission target could miss a commit, and the member could elect a node that lacks it."""
    cluster = led_by("A")
    cluster.hold_link(cluster.links["A", "B", "data"])
    cluster.stop_disk("A")
    client = cluster.client("A").send("SET k 1")
    cluster.run(10)
    leader = cluster["A"].raft.leading
    assert leader is not None
    assert leader.progress["C"].match_seq == 2
    cluster.hold("A>C")
    cluster.inject("C", "A", AdmissionQuestion(77))  # C appears to have restarted, and A has not probed it yet.
    cluster.settle()
    cluster.start_disk("A")
    cluster.settle()
    assert cluster["A"].raft.durable_seq == 2
    assert client.replies == []
    assert cluster["A"].raft.commit_seq == 1
    cluster.release("A>C")
    cluster.run(200)  # C does have the record, and acknowledges it again.
    assert client.take() == [b"OK"]


def test_non_voter_does_not_count_toward_commits_or_read_confirmation() -> None:
    cluster = Cluster("ABC")
    cluster.elect("A")
    cluster.client("A").ask("SET k 1")
    crash_and_wipe(cluster, "C")
    cluster.hold("B")  # C never learns B's term, so it cannot become a voter.
    cluster.start("C")
    writer = cluster.client("A").send("SET k 2")
    reader = cluster.client("A").send("GET k")
    cluster.run(600)
    assert cluster["C"].raft.durable_seq == 3
    assert not may_vote(cluster, "C")
    assert (writer.replies, reader.replies) == ([], [])


def test_deposed_leader_cannot_admit_a_wiped_member() -> None:
    """C loses its vote for B in term 2. It reaches only A, which still acts as the leader of term 1."""
    cluster = led_by("A")
    cluster.hold("A")
    cluster.elect("B")
    assert cluster.client("B").ask("SET k acknowledged") == b"OK"
    crash_and_wipe(cluster, "C")
    cluster.partition("B-C A-B")
    cluster.release("A-C")
    cluster.start("C")
    cluster.run(300)
    assert cluster.leaders == ["A", "B"]
    assert not may_vote(cluster, "C")
    cluster.run(5000)
    assert not may_vote(cluster, "C")
    cluster.heal()
    cluster.run(3000)
    assert may_vote(cluster, "C")
    assert cluster.local("C", "k") == b"acknowledged"


def test_admission_requires_the_current_leader_even_if_all_members_replied() -> None:
    """B's replies reach C, but C gets its records from the deposed leader A."""
    cluster = led_by("A")
    cluster.hold("A")
    cluster.elect("B")
    assert cluster.client("B").ask("SET k acknowledged") == b"OK"
    crash_and_wipe(cluster, "C")
    cluster.partition("A-B B-C")
    cluster.release("A-C")
    cluster.start("C")
    cluster.run(250)
    node = cluster["C"]
    assert (node.raft.leader, node.raft.term, node.raft.acknowledged_seq) == ("A", 1, 1)
    node.on_peer_message("B", AdmissionAnswer(node.cluster.admission._nonce, False, 2))
    cluster.run(250)
    assert node.cluster.admission.missing() == []
    assert not may_vote(cluster, "C")
    # Records from A do not count toward a target from B, the leader of term 2.
    node.on_peer_message("B", AdmissionTarget(node.cluster.admission._nonce, 2, 1))
    cluster.run(250)
    assert (node.raft.leader, node.raft.term) == ("A", 1)
    assert not may_vote(cluster, "C")


def test_admission_requires_the_term_of_every_member() -> None:
    """C has reached the target of a leader with a quorum, but E has not replied."""
    cluster = led_by("A", "ABCDE")
    cluster.client("A").ask("SET k 1")
    cluster.run(10)
    cluster.crash("E")
    crash_and_wipe(cluster, "C")
    with cluster.hosts["E"].open_log() as log:
        log.save_hard_state(9, "E")  # E may have won term 9 with the vote that C has lost.
    cluster.start("C")
    cluster.run(2000)
    assert cluster["C"].cluster.admission._target is not None
    assert cluster["C"].raft.acknowledged_seq == cluster["A"].raft.commit_seq
    assert not may_vote(cluster, "C")
    cluster.partition("E-A E-B E-D")
    cluster.start("E")
    cluster.run(2000)
    assert may_vote(cluster, "C")
    hard_state = cluster.hosts["C"].log.hard_state
    assert (hard_state.term, hard_state.vote) >= (9, "C")


def test_admitted_member_refuses_votes_in_terms_that_it_may_have_voted_in() -> None:
    cluster = led_by("A")
    crash_and_wipe(cluster, "C")
    cluster.start("C")
    cluster.run(1000)
    assert may_vote(cluster, "C")
    assert cluster.hosts["C"].log.hard_state == HardState(1, "C")
    cluster.hold("C>B")
    cluster.inject("B", "C", m.VoteRequest(1, 100, 1, True))
    cluster.settle()
    assert m.VoteReply(1, False) in cluster.messages("C>B")
    cluster.release("C>B")
    cluster.inject("B", "C", m.VoteRequest(2, 100, 1, True))
    cluster.hold("C>B")
    cluster.settle()
    assert m.VoteReply(2, True) in cluster.messages("C>B")


def test_hard_state_is_durable_before_voter_status() -> None:
    """In the opposite order, a crash between the two writes would allow a second vote in the same term."""
    cluster = led_by("A")
    crash_and_wipe(cluster, "C")
    cluster.start("C")
    cluster.settle()
    host = cluster.hosts["C"]
    for _ in range(400):
        cluster.stop_disk("C")
        cluster.run(5)
        if [type(op).__name__ for op in host.ops][-1:] == ["SaveVoter"]:
            break
        cluster.start_disk("C")
        cluster.settle()
    kinds = [type(op).__name__ for op in host.ops]
    assert "SaveVoter" in kinds
    while host.log.identity.may_vote is False:
        host.run_disk_ops(1)
    assert host.log.hard_state == HardState(1, "C")


def test_non_voter_neither_requests_nor_grants_votes() -> None:
    cluster = led_by("A")
    crash_and_wipe(cluster, "C")
    cluster.crash("A", "B")
    cluster.start("C", "B")
    cluster.hold("C>B")
    cluster.inject("B", "C", m.PreVoteRequest(5, 100, 1))
    cluster.inject("B", "C", m.VoteRequest(5, 100, 1, True))
    cluster.run(3000)
    sent = cluster.messages("C>B")
    assert not [message for message in sent if isinstance(message, (m.VoteRequest, m.PreVoteRequest))]
    assert not [message for message in sent if isinstance(message, (m.VoteReply, m.PreVoteReply)) and message.granted]
    assert [message for message in sent if isinstance(message, AdmissionQuestion)]


def campaign_and_wipe(cluster: Cluster, member: str) -> int:
    """Let the member vote for itself, and wipe it before its vote requests arrive. Return the term."""
    cluster.hold(member)
    cluster.start_disk(member)
    cluster.settle()
    hard_state = cluster.hosts[member].log.hard_state
    assert hard_state.vote == member
    crash_and_wipe(cluster, member)
    cluster.release(member)
    return int(hard_state.term)


def votes_for(cluster: Cluster, member: str, candidate: str, term: int) -> bool:
    cluster.hold(f"{member}>{candidate}")
    cluster.inject(candidate, member, m.VoteRequest(term, 100, term - 1, True))
    cluster.settle()
    granted = m.VoteReply(term, True) in cluster.messages(f"{member}>{candidate}")
    cluster.release(f"{member}>{candidate}")
    return granted


def test_member_wiped_during_bootstrap_does_not_vote_twice() -> None:
    """The other members still have no state, but one of them has granted a pre-vote."""
    cluster = Cluster(may_vote=False)
    cluster.run(250)
    assert all(may_vote(cluster, member) and cluster[member].raft.term == 0 for member in "ABC")
    cluster.stop_disk("B")
    cluster["B"].raft.become(Campaign())
    cluster.hosts["B"].turn()
    cluster.settle()
    term = campaign_and_wipe(cluster, "B")
    assert cluster["A"].raft.term == cluster["C"].raft.term == 0
    cluster.start("B")
    cluster.run(250)
    assert may_vote(cluster, "B")
    assert not votes_for(cluster, "B", "C", term)
    cluster.run(3000)
    assert len(cluster.leaders) == 1


def test_member_wiped_during_a_leader_transfer_does_not_vote_twice() -> None:
    cluster = led_by("A")
    cluster.stop_disk("B")
    assert cluster["A"].raft.transfer() == "B"
    cluster.hosts["A"].turn()
    cluster.settle()
    term = campaign_and_wipe(cluster, "B")
    assert cluster["A"].raft.term == 1
    cluster.start("B")
    cluster.run(3000)
    assert may_vote(cluster, "B")
    hard_state = cluster.hosts["B"].log.hard_state
    assert hard_state.term > term or hard_state.vote == "B"
    assert not votes_for(cluster, "B", "C", term)
    assert len(cluster.leaders) == 1


def test_admission_ignores_an_implausibly_high_term() -> None:
    cluster = led_by("A")
    crash_and_wipe(cluster, "C")
    cluster.start("C")
    node = cluster["C"]
    node.on_peer_message("B", AdmissionAnswer(node.cluster.admission._nonce, False, 2**63 - 1))
    cluster.run(1000)
    assert may_vote(cluster, "C")
    assert cluster["C"].raft.term == 1
    assert cluster.leaders == ["A"]


def test_admission_ignores_replies_from_before_a_restart() -> None:
    cluster = Cluster("ABC", may_vote=False, down="BC")
    node = cluster["A"]
    nonce = node.cluster.admission._nonce
    for peer in "BC":
        node.on_peer_message(peer, AdmissionAnswer(nonce + 1, True, 0))
    node.on_peer_message("B", AdmissionTarget(nonce + 1, 1, 0))
    cluster.run(100)
    assert node.cluster.admission.missing() == ["B", "C"]
    assert node.cluster.admission._target is None
    cluster.crash("A")
    cluster.start("A")
    assert cluster["A"].cluster.admission._nonce != nonce


def test_member_with_a_saved_term_does_not_count_as_empty() -> None:
    cluster = Cluster("ABC", may_vote=False, down="AB")
    with cluster.hosts["B"].open_log() as log:
        log.save_hard_state(1, None)
    cluster.start("A", "B")
    cluster.run(3000)
    assert not may_vote(cluster, "A")
    assert not may_vote(cluster, "C")


def test_leader_sends_no_admission_target_before_it_commits_in_its_term() -> None:
    cluster = led_by("A")
    cluster.client("A").ask("SET k 1")
    crash_and_wipe(cluster, "C")
    cluster.crash("A", "B")
    cluster.start("A", "B")
    cluster.hold("B>A")
    cluster.campaign("A")
    cluster.settle()
    cluster.stop_disk("A", "B")
    cluster.release("B>A")
    cluster.settle()
    assert cluster.leaders == ["A"]
    cluster.start("C")
    cluster.run(500)
    assert cluster["C"].cluster.admission._target is None
    cluster.start_disk("A", "B")
    cluster.run(500)
    assert may_vote(cluster, "C")
