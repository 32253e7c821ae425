"""Raft tests that do not fit scenario files: randomness, timers, checks against API misuse, and performance."""

from __future__ import annotations

from itertools import pairwise
from random import Random

import pytest

from kvnode.invariant import InvariantError
from kvnode.raft import LogIndex, Options, Raft, Role, SaveHardState
from kvnode.raft import messages as m
from kvnode.raft.state import TERMS_AHEAD_MAX, Divergence
from tests.raft.notation import Record

MEMBERS = ("A", "B", "C")


def make(
    members: tuple[str, ...] = MEMBERS,
    *,
    terms: tuple[int, ...] = (),
    term: int | None = None,
    commit_seq: int = 0,
    may_vote: bool = True,
    seed: int = 1,
    size: int = 100,
) -> Raft:
    index = LogIndex()
    for seq, of in enumerate(terms, 1):
        index.append(Record(seq, seq, of, index.last_checksum))
    raft = Raft(
        "A",
        members,
        index,
        term=max(terms, default=0) if term is None else term,
        vote=None,
        commit_seq=commit_seq,
        may_vote=may_vote,
        options=Options(),
        random=Random(seed),
        now_ms=0,
    )
    for peer in raft.peers:
        raft.link_up(peer, 0)
    return raft


def next_record(raft: Raft, entries: int = 1) -> Record:
    first = raft.index.last_seq + 1
    return Record(first, first + entries - 1, raft.term, raft.index.last_checksum)


def drain_output(raft: Raft) -> list[tuple[str, m.Message]]:
    """Flush, complete all disk operations, and return the messages that were sent."""
    sent: list[tuple[str, m.Message]] = []
    while True:
        raft.flush()
        output = raft.take_output()
        sent += output.messages
        if not output.disk:
            return sent
        for op in output.disk:
            if isinstance(op, SaveHardState):
                raft.hard_state_saved(op.term, op.vote)
            else:
                raft.durable(op.last_seq, op.term)  # type: ignore[union-attr]


def elect(raft: Raft) -> Raft:
    """Make the node the leader of the next term, and append its no-op."""
    raft.tick(raft.deadline_ms())
    voters = raft.peers[: raft.quorum - 1]
    drain_output(raft)
    for voter in voters:
        raft.step(voter, m.PreVoteReply(raft.term + 1, True), raft.now_ms)
    drain_output(raft)
    for voter in voters:
        raft.step(voter, m.VoteReply(raft.term, True), raft.now_ms)
    raft.propose(next_record(raft))
    drain_output(raft)
    assert raft.role is Role.LEADER
    return raft


# Randomness


def test_each_election_has_its_own_timeout_within_the_bounds() -> None:
    """See section 3.4 of the Raft dissertation."""
    raft = make()
    waits = []
    for _ in range(200):
        waits.append(raft.deadline_ms() - raft.now_ms)
        raft.tick(raft.deadline_ms())
    assert min(waits) >= 500
    assert max(waits) <= 1000
    assert max(waits) - min(waits) > 300
    assert len(set(waits)) > 150


def test_heartbeat_draws_a_new_election_timeout() -> None:
    raft = make(term=1)
    deadlines = set()
    for now_ms in range(50):
        raft.step("B", m.Heartbeat(1, 0, 1, False, 0), now_ms)
        deadlines.add(raft.deadline_ms() - now_ms)
    assert len(deadlines) > 40


def test_read_tickets_do_not_overlap_across_restarts() -> None:
    """A reply to a request from before a restart must not confirm a new read."""
    tickets = set()
    for seed in range(20):
        raft = make(term=1, seed=seed)
        raft.step("B", m.Heartbeat(1, 0, 1, False, 0), 0)
        ticket = raft.read()
        assert ticket is not None
        tickets.add(ticket >> 20)
    assert len(tickets) == 20


# Timers


@pytest.mark.parametrize("role", list(Role))
@pytest.mark.parametrize("members", [MEMBERS, ("A",)], ids=["three", "one"])
def test_tick_always_advances_the_deadline(members: tuple[str, ...], role: Role) -> None:
    """Otherwise the node would busy-loop."""
    raft = make(members)
    if role is Role.LEADER:
        raft = elect(raft)
    elif role is Role.CANDIDATE:
        raft.tick(raft.deadline_ms())
    for _ in range(100):
        now_ms = raft.deadline_ms()
        raft.tick(now_ms)
        drain_output(raft)
        if len(members) == 1 and not raft.leading:
            continue
        assert raft.deadline_ms() > now_ms


def test_idle_leader_sends_only_heartbeats() -> None:
    raft = elect(make())
    for peer in raft.peers:
        raft.step(peer, m.AppendReply(raft.term, 1, True), raft.now_ms)
    drain_output(raft)
    sent, turns, until_ms = [], 0, raft.now_ms + 1000
    while raft.deadline_ms() < until_ms:
        now_ms = raft.deadline_ms()
        raft.tick(now_ms)
        for to, message in drain_output(raft):
            sent.append(message)
            if isinstance(message, m.Heartbeat):
                raft.step(to, m.HeartbeatReply(raft.term, message.round, True, True), now_ms)
        turns += 1
    assert all(isinstance(message, m.Heartbeat) for message in sent)
    assert len(sent) <= 24
    assert turns <= 24


def test_probes_of_an_unresponsive_follower_back_off() -> None:
    """The leader must keep probing, but not at the heartbeat rate."""
    raft = elect(make(("A", "B", "C")))
    raft.step("B", m.AppendReply(raft.term, 1, True), raft.now_ms)
    asked_ms, start_ms = [], raft.now_ms
    while raft.now_ms < start_ms + 60_000:
        now_ms = raft.deadline_ms()
        raft.tick(now_ms)
        for to, message in drain_output(raft):
            if to == "B" and isinstance(message, m.Heartbeat):
                raft.step("B", m.HeartbeatReply(raft.term, message.round, True, True), now_ms)
            elif to == "C" and isinstance(message, m.Append) and message.last_seq == message.prev_seq:
                asked_ms.append(now_ms)
    gaps = [round(later - earlier) for earlier, later in pairwise(asked_ms)]
    assert asked_ms[0] - start_ms <= 1200
    assert gaps == sorted(gaps)
    assert max(gaps) <= 8200
    assert len(asked_ms) <= 12


# Costs


def test_followers_at_the_same_position_get_equal_appends() -> None:
    """This lets the node encode the message only once."""
    raft = elect(make(("A", "B", "C", "D", "E")))
    raft.propose(next_record(raft))
    appends = [message for _, message in drain_output(raft) if isinstance(message, m.Append)]
    assert len(appends) == 4
    assert all(append == appends[0] for append in appends)


def test_large_append_does_not_delay_read_confirmation() -> None:
    """A small append carries the confirmation itself. A large one gets a separate heartbeat."""
    raft = elect(make())
    raft.step("B", m.AppendReply(raft.term, 1, True), raft.now_ms)
    drain_output(raft)
    raft.read()
    raft.propose(next_record(raft, 10))
    kinds = [type(message) for to, message in drain_output(raft) if to == "B"]
    assert kinds == [m.Append]
    raft.step("B", m.HeartbeatReply(raft.term, raft.leading.read_index.rounds.sent, True, True), raft.now_ms)  # type: ignore[union-attr]
    raft.read()
    raft.propose(next_record(raft, 1000))
    kinds = [type(message) for to, message in drain_output(raft) if to == "B"]
    assert kinds == [m.Append, m.Heartbeat]


# API misuse


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"terms": (1, 2), "term": 1}, "older than the log's"),
        ({"terms": (1, 2), "commit_seq": 3}, "beyond the last seq"),
    ],
)
def test_inconsistent_initial_state_is_rejected(arguments: dict[str, object], message: str) -> None:
    with pytest.raises(InvariantError, match=message):
        make(**arguments)  # type: ignore[arg-type]


def test_only_a_leader_proposes_and_in_its_own_term() -> None:
    raft = make(term=1)
    with pytest.raises(InvariantError, match="only a leader"):
        raft.propose(next_record(raft))
    elect(raft)
    with pytest.raises(InvariantError, match="not from the current term"):
        raft.propose(Record(2, 2, raft.term - 1, raft.index.last_checksum))


def test_truncating_committed_entries_raises() -> None:
    """Stopping the node is safer than losing committed entries."""
    raft = make(terms=(1, 1, 1), commit_seq=2)
    with pytest.raises(InvariantError, match="2 is committed"):
        raft.truncate(1)


def test_a_second_vote_of_one_term_is_refused() -> None:
    raft = make(term=1)
    raft.set_hard_state(1, "B")
    for term, vote in ((1, "C"), (1, None), (0, "B")):
        with pytest.raises(InvariantError, match="second vote"):
            raft.set_hard_state(term, vote)


def test_durability_report_for_an_unknown_record_raises() -> None:
    raft = elect(make())
    with pytest.raises(InvariantError, match="no truncation is pending"):
        raft.durable(1, raft.term + 1)


# Invalid messages


@pytest.mark.parametrize("prev_seq", [0, 1])
def test_append_that_conflicts_with_committed_entries_reports_divergence(prev_seq: int) -> None:
    """The node truncates nothing, because only a quorum can decide which log is correct."""
    raft = make(terms=(1, 1, 1), commit_seq=2)
    checksum = raft.index.checksum_at(prev_seq)
    wrong = Record(prev_seq + 1, prev_seq + 1, 2, checksum)
    raft.step("B", m.Append(2, prev_seq, min(prev_seq, 1), 0, 0, 0, prev_seq + 1, (wrong,)), 0)
    assert raft.divergence == Divergence("B", prev_seq, 2)
    assert raft.index.last_seq == 3
    raft.hard_state_saved(2, None)
    output = raft.take_output()
    assert not [op for op in output.disk if not isinstance(op, SaveHardState)]
    assert [message for _, message in output.messages if isinstance(message, m.AppendReply)] == []
    assert output.messages[-1] == ("B", m.LogPosition(2, 2, 1, raft.index.checksum_at(2), True))


LAST_TERM = 2**63 - 1
"""No election could follow this term, because the next one cannot be encoded."""


@pytest.mark.parametrize(
    "message",
    [
        m.HigherTerm(LAST_TERM),
        m.Heartbeat(LAST_TERM, 0, 1, False, 0),
        m.Append(LAST_TERM, 0, 0, 0, 1, 0, 0),
        m.VoteRequest(LAST_TERM, 9, 9, True),
        m.PreVoteRequest(LAST_TERM, 9, 9),
        m.HeartbeatReply(TERMS_AHEAD_MAX + 2, 1, True, True),
    ],
    ids=lambda message: type(message).__name__,
)
def test_implausibly_high_term_drops_the_link(message: m.Message) -> None:
    raft = make(term=1)
    raft.step("B", message, 0)
    output = raft.take_output()
    ((peer, reason),) = output.drop_links
    assert peer == "B"
    assert "implausibly high term" in reason
    assert (raft.term, raft.leader, output.messages, output.disk) == (1, None, [], [])
    assert raft.term_for("B") == 1


def test_highest_plausible_term_is_accepted() -> None:
    raft = make(term=1)
    raft.step("B", m.Heartbeat(TERMS_AHEAD_MAX + 1, 0, 1, False, 0), 0)
    assert (raft.term, raft.leader) == (TERMS_AHEAD_MAX + 1, "B")


# Voter status


def test_promoting_a_voter_again_raises() -> None:
    raft = make(may_vote=False)
    raft.grant_right_to_vote()
    with pytest.raises(InvariantError, match="already a voter"):
        raft.grant_right_to_vote()


def test_single_node_campaigns_as_soon_as_it_is_a_voter() -> None:
    raft = make(("A",), may_vote=False)
    raft.tick(10)
    assert raft.deadline_ms() > 10
    raft.grant_right_to_vote()
    assert raft.deadline_ms() <= 10
    elect(raft)


def test_refuse_votes_through_covers_terms_up_to_the_given_one() -> None:
    raft = make(may_vote=False)
    raft.refuse_votes_through(5)
    assert [op for op in raft.take_output().disk if isinstance(op, SaveHardState)][-1] == SaveHardState(5, "A")
    raft.hard_state_saved(5, "A")
    raft.grant_right_to_vote()
    raft.step("B", m.VoteRequest(5, 9, 4, False), 0)
    assert raft.take_output().messages == [("B", m.VoteReply(5, False))]
    raft.step("B", m.VoteRequest(6, 9, 4, False), 0)
    assert raft.vote == "B"


def test_new_cluster_may_vote_in_its_first_term() -> None:
    raft = make(may_vote=False)
    raft.refuse_votes_through(0)
    assert raft.take_output().disk == []
    raft.grant_right_to_vote()
    raft.step("B", m.VoteRequest(1, 0, 0, False), 0)
    assert raft.vote == "B"


# Debug output


def test_repr_summarizes_the_state_in_one_line() -> None:
    raft = make(terms=(1, 1), commit_seq=1)
    assert repr(raft) == "A@1 follower last=2@1 durable=2 commit=1"


# Demotion for a resync


def test_demoted_node_sends_no_more_messages() -> None:
    """Queued messages and those that wait for the hard state are dropped. Pending disk writes are kept."""
    raft = make(terms=(1, 1), commit_seq=1)
    raft.step("B", m.VoteRequest(2, 2, 1, False), 0)
    assert raft.vote == "B"
    raft.set_aside()
    output = raft.take_output()
    assert output.messages == []
    assert output.disk[-1] == SaveHardState(2, "B")
    raft.hard_state_saved(2, "B")
    raft.tick(5000)
    raft.step("C", m.VoteRequest(9, 99, 9, True), 5000)
    output = raft.take_output()
    assert output.messages == []
    assert output.disk == []


def test_demoted_leader_steps_down_and_cancels_its_reads() -> None:
    raft = elect(make(terms=(1, 1), commit_seq=1))
    raft.step("B", m.AppendReply(raft.term, 3, True), raft.now_ms)
    assert raft.read() is not None
    raft.flush()
    raft.step("B", m.HeartbeatReply(raft.term, raft.last_ticket, True, True), raft.now_ms)
    raft.set_aside()
    raft.flush()
    output = raft.take_output()
    assert output.messages == []
    assert output.reads_ready == []
    assert output.reads_canceled
    assert raft.role is Role.FOLLOWER
    assert raft.leader is None
    assert not raft.may_vote


def test_single_node_does_not_busy_loop_during_shutdown() -> None:
    """With a slow disk, the node may become a voter after shutdown has begun. It must not campaign then."""
    raft = make(("A",), may_vote=False)
    raft.is_shutting_down = True
    raft.grant_right_to_vote()
    raft.tick(1)
    assert raft.role == Role.FOLLOWER
    assert raft.deadline_ms() > 1
