"""Decides when a node that started with an empty or restored data directory, or lost data, may become a voter.

Such a directory may be new, or may belong to a member that lost its disk or was restored again. That member has
forgotten the votes that it cast and the acknowledgments that commits depend on.

Safety: the node neither votes nor counts toward a quorum until one of these conditions holds:

  * Every other member has replied that it is also empty (no records and no hard state), so the cluster is new.
  * The node is newly restored, and every other member is empty or still in the term of the restored state. The restored
    cluster has then held no election.
  * The node has durably stored the leader's log up to a commit seq named by that leader, and every other member has
    reported its term. The leader must have committed an entry in its own term, and a quorum *without this node* must
    have confirmed its leadership since this node started. The node then votes only in terms after the reported ones,
    because it may already have voted in any of those.

Every member must report its term, because a candidate that received this node's forgotten vote has stored that term
durably. If it were left out, this node could vote twice in that term. Recovery from a majority alone is known to be
unsafe (Michael et al., "Recovering Shared Objects Without Stable Storage", DISC 2017).

One vote may leave no trace on other members: this node's vote for itself, if its vote requests were never delivered. In
a cluster's first election, all other members may even still be empty. However, a node campaigns only after a quorum has
granted its pre-vote or a leader has transferred leadership to it, and those members report that term too
(`Raft.term_for`).

Safety: if those members restarted at the same time and forgot that term, this node may vote twice in it, but only the
second vote can count. The first went to a candidate that no longer exists. No member will vote for that candidate
later, because its connections are closed when the restarted node completes its handshake (node/peers/links.py). Any
member that voted for it earlier has the term and reports it.

A node that became a non-voter because of corruption never counts as empty, so it must meet the second condition.

Safety: "every other member" means the voters that the leader names, which it does only while no change of members is
open. A membership that this node meets while it catches up may be long out of date.

Safety: a node that joins a cluster never counts as empty or as newly restored, so it never helps to found another one.
The same holds while it listens for members that it does not know, and once one has found it (split_guard.py).

The operator may declare members gone for good (`gone_members`). Only a newly restored node stops waiting for them, so
that a forgotten setting does not weaken the admission of a member that loses its disk later.

The nonce is new at every start, so replies to requests from before a restart are ignored.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Final

from kvnode import log_events, versions
from kvnode.log.identity import EMPTY_ORIGIN, Identity, is_restored_at
from kvnode.node.cluster.split_guard import SplitGuard
from kvnode.node.context import NodeContext
from kvnode.node.disk_ops import SaveJoined, SaveOrigin
from kvnode.node.peers.peers import Peers
from kvnode.node.protocol.cluster import (
    AdmissionAnswer,
    AdmissionQuestion,
    AdmissionTarget,
    MemberRequest,
    MembersTarget,
)
from kvnode.node.read_barriers import ReadBarrier, ReadBarriers

ASK_INTERVAL_MS: Final = 200.0


class VoterAdmission:
    """Runs both sides of the admission protocol.

    `should_persist` tells the node to persist its voter status, after the hard state that Raft has queued."""

    def __init__(
        self, node: NodeContext, reads: ReadBarriers, peers: Peers, guard: SplitGuard, identity: Identity
    ) -> None:
        config, turn = node.config, node.turn
        self._guard = guard
        self.raft = node.raft
        self.is_done = peers.links.has_vote = node.raft.may_vote
        self.is_joining = bool(config.join) or identity.has_joined
        self._founders = identity.members
        self.should_persist = False
        self._turn = turn
        self._peers = peers
        self._compatibility = peers.links.compatibility
        self._is_saving = False
        self._nonce = node.nonces.admission
        # Whether this node lost its voter status because it may be missing data.
        self._was_set_aside = identity.set_aside != ""
        raft, gone = self.raft, config.gone_ids
        is_untouched = not (self.is_done or self._was_set_aside or config.join)
        is_restored = is_untouched and is_restored_at(identity.origin, raft.index.last_seq, raft.term)
        self._restored_term = raft.term if is_restored else None
        self._gone = gone if is_restored else set()
        self._gone_from_ms = turn.now_ms + raft.options.election_timeout_max_ms  # One that is running can still reply.
        if gone and not is_restored:
            turn.log_event("warning", log_events.GONE_MEMBERS_IGNORED)
        self._empty: dict[str, bool] = {}
        self._terms: dict[str, int] = {}
        self._target: MembersTarget | None = None
        self._ask_due_ms = turn.now_ms
        self._asked_by: list[tuple[ReadBarrier, str, MembersTarget]] = []  # (barrier, member, its target)
        self._read_barriers = reads

    # The non-voter

    def missing(self) -> list[str]:
        """Return the voters that have not replied yet."""
        gone = self._gone if self._turn.now_ms >= self._gone_from_ms else set()
        voters = list(self.raft.membership.voters) if self._target is None else self._target.voters
        return [peer for peer in voters if peer != self.raft.id and peer not in self._terms and peer not in gone]

    def is_newly_restored(self) -> bool:
        """Whether this is a restored non-voter, and no reply so far shows an election since the restore."""
        terms = {term for peer, term in self._terms.items() if not self._empty[peer]}
        return not self.is_done and terms | {self.raft.term} == {self._restored_term}

    def tick(self) -> None:
        """Poll the peers and check the admission conditions. Call this until `is_done` is set."""
        if self._is_saving:
            return
        if self._guard.was_found:
            self._join()
        if self._turn.now_ms >= self._ask_due_ms:
            self._ask_due_ms = self._turn.now_ms + ASK_INTERVAL_MS
            for peer in self._peers.contacts.peers:
                if self._peers.is_up(peer):
                    self._peers.send(peer, AdmissionQuestion(self._nonce))
            self._maybe_ask_for_removal()
        self._maybe_admit()

    def _maybe_ask_for_removal(self) -> None:
        """Ask the leader to remove the voter that this node replaces. The leader refuses if that voter is available.

        Safety: its reply must be all that this node lacks. Otherwise the cluster could lose a voter and gain none."""
        raft, target, leader = self.raft, self._target, self.raft.leader
        leaving = raft.membership.leaving
        if leader is None or target is None or raft.membership.learner != raft.id:
            return
        if self.missing() == [leaving] and raft.acknowledged_seq >= target.seq:
            self._peers.send(leader, MemberRequest(raft.term, 0, leaving, True))

    def _join(self) -> None:
        self._restored_term, self._gone = None, set()
        if not self.is_joining:
            self.is_joining = True
            self._turn.outputs.disk.append(SaveJoined())

    def deadline_ms(self) -> float:
        return inf if self.is_done or self._is_saving else self._ask_due_ms

    def on_answer(self, peer: str, answer: AdmissionAnswer) -> None:
        if answer.nonce == self._nonce and self.raft.is_plausible_term(peer, answer.term):
            self._empty[peer] = answer.empty
            self._terms[peer] = max(answer.term, self._terms.get(peer, 0))

    def on_target(self, peer: str, target: AdmissionTarget) -> None:
        if self._founders:
            self.on_members_target(peer, MembersTarget(target.nonce, target.term, target.seq, 0, list(self._founders)))

    def on_members_target(self, peer: str, target: MembersTarget) -> None:
        """Keep the first target, unless the members have changed since. A removed voter would never reply."""
        if target.nonce != self._nonce or (self._target is not None and target.members_seq <= self._target.members_seq):
            return
        self._target = target
        if not target.members_seq and not self._founders:
            self._founders = tuple(sorted(target.voters))
            self._turn.outputs.disk.append(SaveJoined(self._founders))
            self.raft.learn_founders(self._founders)

    def adopt_origin(self, origin: str) -> None:
        """Take the origin of a new cluster or of the first leader, unless this member already has one.

        Safety: the disk saves it before the leader's records and the voter status, which are queued after it."""
        if origin and not self._compatibility.origin:
            self._adopt(origin, self._compatibility.identity)

    def adopt_identity(self, identity: str) -> None:
        """Take a committed cluster identity. It is saved because a node needs it even when its log is corrupt."""
        if identity and identity != self._compatibility.identity:
            self._adopt(self._compatibility.origin, identity)

    def _adopt(self, origin: str, identity: str) -> None:
        self._turn.outputs.disk.append(SaveOrigin(origin, identity))
        self._peers.links.adopt(origin, identity)

    def _is_empty(self) -> bool:
        """Whether this node has never taken part in a cluster. An empty log does not prove that after data loss."""
        return self.raft.index.last_seq == 0 and self.raft.term == 0 and not (self._was_set_aside or self.is_joining)

    def _is_undecided(self) -> bool:
        """Whether this node would help to found a cluster, but is still listening for an existing one."""
        return self._guard.is_listening and not self.is_done and (self._is_empty() or self.is_newly_restored())

    def _maybe_admit(self) -> None:
        if self.missing() or self._is_undecided():
            return
        is_new_cluster = self._is_empty() and all(self._empty.values())
        target = self._target
        # Any leader of the target's term or a later one has all entries that were committed at that time.
        is_up_to_date = (
            target is not None and self.raft.term >= target.term and self.raft.acknowledged_seq >= target.seq
        )
        if is_new_cluster:
            self.adopt_origin(EMPTY_ORIGIN)
        is_new_cluster = is_new_cluster or self.is_newly_restored()
        if is_new_cluster or is_up_to_date:
            self._is_saving = True
            # The hard state that forbids votes in old terms must be durable before the voter status is.
            term = max(self._terms.values(), default=0)
            self.raft.refuse_votes_through(max(term, self.raft.term))
            self.should_persist = True
            how = "the cluster is new" if is_new_cluster else "caught up with the leader"
            self._turn.log_event("info", log_events.BECAME_VOTER, reason=how, term=self.raft.term)

    def on_saved(self) -> None:
        self.is_done = self._peers.links.has_vote = True
        self.raft.grant_right_to_vote()

    # The responding peer

    def message_handlers(self) -> dict[type, Callable[..., object]]:
        return {
            AdmissionQuestion: self.on_question,
            AdmissionAnswer: self.on_answer,
            AdmissionTarget: self.on_target,
            MembersTarget: self.on_members_target,
        }

    def on_question(self, peer: str, question: AdmissionQuestion) -> None:
        """Reply with this node's term. A leader also starts confirming its leadership, to send an AdmissionTarget.

        Safety: the leader stops counting the acknowledgments that the peer sent before it lost its data. The target
        covers only the entries committed so far, so a later commit that relied on them could be lost."""
        if self._is_undecided():
            return
        self._peers.send(peer, AdmissionAnswer(question.nonce, self._is_empty(), self.raft.term_for(peer)))
        raft, membership = self.raft, self.raft.membership
        if raft.leading is None or peer not in raft.peers:
            return
        raft.leading.note_non_voter(peer)
        if not raft.is_changing_members and not (barrier := self._read_barriers.request()).is_canceled:
            target = MembersTarget(question.nonce, raft.term, raft.commit_seq, membership.seq, list(membership.voters))
            self._asked_by.append((barrier, peer, target))

    def send_targets(self) -> None:
        """Send the targets for which a quorum has now confirmed this leader. Non-voters do not count toward it."""
        if not self._asked_by:
            return
        for barrier, peer, target in self._asked_by:
            if not barrier.is_confirmed or target.members_seq != self.raft.membership.seq:
                continue
            if target.members_seq or self._compatibility.cluster_version() >= versions.MEMBERSHIP:
                self._peers.send(peer, target)
            else:
                self._peers.send(peer, AdmissionTarget(target.nonce, target.term, target.seq))
        self._asked_by = [asked for asked in self._asked_by if not (asked[0].is_confirmed or asked[0].is_canceled)]
