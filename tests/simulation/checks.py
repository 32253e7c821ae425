"""Invariants that the simulator checks after every turn of every node.

    S1   A term has at most one leader, which a quorum of the voters in its log has elected.
    S2   The committed parts of all logs agree.
    S3   Committed entries never change.
    S4   Entries are applied in order and never beyond the commit index.
    S5   The commit index and the term never decrease while a node runs.
    S6   Committed entries are durable on a quorum, and only committed entries are reported as committed.
    S7   No member votes twice in a term, even across restarts.
    S8   Key spaces are equal at equal seqs.
    S13  If there are two leaders, one soon steps down.
    S15  A leader with pending writes and a quorum commits them.

Each message is also checked when it is sent: its vote, its term and all that it acknowledges must be on disk.

Other modules check the remaining invariants:

    S9   The history is linearizable (history_checks.py, at the end of a run).
    S10  The cluster converges after the faults stop (at the end of a run).
    S11  Only real corruption is reported as corruption (host.py, at each start).
    S12  Cluster time follows the clocks of a quorum (time_checks.py).
    S14  Turns terminate (host.py, world.py).
    S16  Arbitrary client input gets the correct replies (fuzzers.py).
    S17  All members build identical checkpoints (host.py).
    S18  Transactions are atomic (history_checks.py).
    S19  Keys expire on time (expiry_clients.py).
    S20  From cluster version 2 on, only a timeout or a restart of its node leaves a write unknown (clients.py).
    S21  The replies to queue commands and the log explain each other (queue_checks.py).
    S22  No wake-up is lost, no wait ends early, and no state outlives its client (queues.py, workers.py).
    S23  A subscription receives the log's messages in order and without gaps (subscribers.py).
    S24  The members change one at a time, and each node follows those in its log (member_checks.py).
    S25  Replies to MEMBER are true, only removed nodes exit, and changes complete (member_operator.py).
    S26  Readers of CHANGES get exactly the committed changes, once and in order (feed_checks.py, feed.py).
    S27  All nodes follow the log's notify-keyspace-events, which is linearizable (feed.py, feed_clients.py).
    S28  A client-side cache is never stale while its connection is open (caches.py).
    S29  Every pushed job is recorded by a worker or still queued (jobs.py).
    S30  CLIENT PAUSE holds writes back, and ends on time (jobs.py).
    S31  A founder with stale settings runs no second cluster beside members that reach it (stale_founders.py).
    S32  Members that a rollback has left with different cluster identities refuse each other (split_checks.py).
    S33  A change of a cluster user holds for every command that begins after it is acknowledged (users.py).
    S34  Every node uses the last acknowledged value of a cluster setting (settings.py).
    S35  An archiver takes only committed records, and no node overstates its progress (archive.py).
    S36  Hash fields expire as an independent model says (fields.py).
    S37  Every node describes one shard to Redis Cluster clients (topology.py).
    S38  Above maxmemory, the data stays within the margin and the queues drain (full_memory.py).
    S39  Undoing entries of the committed log gives what they removed (undo_checks.py).
    S40  Only the keys that the log declares as cache are evicted (eviction.py).
    S41  USAGE reports the keys and the depths of queues that the log gives (usage.py).
    S42  EMPTY and RENAMED are true, and are logged only from cluster version 6 on (deletion_checks.py).
    S43  No member leads a later term while a lease lasts (lease_checks.py).
"""

from __future__ import annotations

from bisect import bisect_right
from contextlib import suppress
from typing import Any

from kvnode import versions
from kvnode.log.record import Record
from kvnode.log.wal import WriteAheadLog
from kvnode.node.node import Node
from kvnode.raft import LogIndex
from kvnode.raft import messages as m
from kvnode.raft.candidate import Candidate
from kvnode.store.evaluation import Evaluation
from tests.simulation.host import Host
from tests.simulation.lease_checks import LeaseChecks
from tests.simulation.member_checks import MemberChecks, Members
from tests.simulation.network import Network
from tests.simulation.world import Violation, World
from tests.support.key_space import committed_content

STEP_DOWN_MARGIN_MS = 500.0
"""Allows for turn delays and clock drift before one of two leaders must have stepped down."""
STALL_MARGIN_MS = 1500.0
"""The longest stall in thousands of seeds was 650 ms, with disk latencies of 60 ms and link latencies of 50 ms."""


class Checks:
    """Checks the invariants. `committed` maps the last seq of each committed record to its checksum."""

    def __init__(self, world: World, network: Network, hosts: list[Host]) -> None:
        self.world = world
        self.network = network
        self.hosts = hosts
        self.committed: dict[int, int] = {0: 0}
        self.committed_seq = 0
        self.archived_by_fuzzers = 0  # the highest seq that a fuzzer has reported as archived
        self.unblocked_by_fuzzers: set[tuple[str, int]] = set()  # (host, client id)
        self._leaders: dict[int, str] = {}
        self._rivals: tuple[str, ...] = ()
        self._rivals_since_ms = 0.0
        self._rivals_ms_max = 4 * world.options.election_ms + STEP_DOWN_MARGIN_MS  # twice the longest election timeout
        self._loses_frames = world.options.frames_lost_chance > 0 or world.options.frames_reordered_chance > 0
        self._stall_ms_max = 2 * world.options.election_ms + STALL_MARGIN_MS  # includes a leadership transfer
        self._position: tuple[object, ...] = ()
        self._stalled_since_ms = 0.0
        self._votes: dict[tuple[str, int], str] = {}
        self._overlapped: dict[tuple[str, int], int] = {}  # (host, life) -> the read rounds counted so far
        self._lease_checks = LeaseChecks(world, network)
        self._seen: dict[str, tuple[int, int, int, int]] = {}  # host -> (life, commit, applied, term)
        self._digests: dict[int, int] = {}  # applied seq -> key space digest of the first node to reach it
        # host -> the last life in which it had committed records that the leader lacked
        self._diverged: dict[str, int] = {}
        self._past: dict[str, list[tuple[LogIndex, int]]] = {}
        self._current: dict[str, Node] = {}
        self._sees_votes = False
        self.members = MemberChecks(world, [host.id for host in hosts])
        self._in_effect: dict[str, Members] = {}  # host -> the membership in its log after its last turn
        for host in hosts:
            host.watch, host.on_record = self.after_turn, self.members.on_record

    @property
    def latest_leader_term(self) -> int:
        """The highest term that has had a leader."""
        return max(self._leaders, default=0)

    @property
    def past_leaders(self) -> set[str]:
        return set(self._leaders.values())

    # Before a message is sent

    def attach(self, host: Host) -> None:
        """Intercept the messages that the host's current node sends."""
        node = host.node
        if node is None or self._current.get(host.id) is node:
            return
        before = self._current.get(host.id)
        if before is not None:
            self._past.setdefault(host.id, []).append((before.raft.index, before.raft.durable_seq))
        self._current[host.id] = node
        send = node.peers.send

        def checked(peer: str, message: Any, expected_bytes: int = 0) -> None:
            self._on_send(host, node, peer, message)
            send(peer, message, expected_bytes)

        with suppress(AttributeError):  # A compiled node cannot be patched (see test_compiled.py).
            node.peers.send = checked  # type: ignore[method-assign]
            self._sees_votes = True

    def _on_send(self, host: Host, node: Node, peer: str, message: Any) -> None:
        log: WriteAheadLog = host.log
        if isinstance(message, m.VoteReply) and message.granted:
            self._require(
                log.hard_state.vote == peer and log.hard_state.term == message.term, host, "a vote is durable first"
            )
            self._vote(host, message.term, peer)
        elif isinstance(message, m.AppendReply):
            index, seq = node.raft.index, message.match_seq
            is_durable = seq <= log.last_seq and (seq < index.base_seq or index.ends_at(seq))
            self._require(is_durable, host, f"what is acknowledged is durable: {message}, {log!r}")
        elif isinstance(message, m.PromiseReply):
            self._require(log.hard_state.promise_ms >= message.length_ms, host, "a promise is durable first")
        elif isinstance(message, m.PromiseRequest):
            self._require(node.applier.keyspace.version >= versions.LEASES, host, f"S43 {message} is sent too early")
        elif isinstance(message, m.VoteRequest | m.Heartbeat | m.Append):
            self._require(
                log.hard_state.term >= message.term, host, f"a term is durable before it is claimed: {message}"
            )

    def reset_committed(self, host: Host) -> None:
        """Treat this member's log as the committed history.

        Call this when the cluster has converged after a rollback.
        """
        index = host.node.raft.index if host.node else LogIndex()
        self.committed_seq = index.last_seq
        self.committed = {0: 0, index.last_seq: index.last_checksum}
        self.committed |= {record.last_seq: record.checksum for record in self.records()}

    def records(self, after_seq: int = 0) -> list[Record]:
        """Return the committed records, including those that every node has compacted."""
        found: list[Record] = []
        seq, checksum = self.committed_seq, self.committed[self.committed_seq]
        while seq > after_seq:
            record = self.world.records[seq, checksum]
            found.append(record)
            seq, checksum = record.first_seq - 1, record.prev_checksum
        return found[::-1]

    def _vote(self, host: Host, term: int, candidate: str) -> None:
        if self.world.rolled_back_at is not None:
            return
        given = self._votes.setdefault((host.id, term), candidate)
        self._require(given == candidate, host, f"S7 votes for {candidate} in term {term}, after {given}")

    # After a turn

    def after_turn(self, host: Host) -> None:
        node = host.node
        if node is None:
            return
        self.attach(host)
        raft, applied_seq = node.raft, node.applier.applied_seq
        life, commit_before, applied_before, term_before = self._seen.get(host.id, (0, 0, 0, 0))
        if life == host.life:
            self._require(raft.commit_seq >= commit_before, host, f"S5 the commit seq goes back from {commit_before}")
            self._require(applied_seq >= applied_before, host, f"S4 the applied seq goes back from {applied_before}")
            self._require(raft.term >= term_before, host, f"S5 the term goes back from {term_before}")
        self._require(applied_seq <= raft.commit_seq, host, "S4 applied beyond the commit seq")
        members_before = self._in_effect.get(host.id, self.members.history[0])
        self._in_effect[host.id] = self.members.check_node(host)
        self._check_role(host, node)
        if overlapped := raft.read_rounds_overlapped - self._overlapped.get((host.id, host.life), 0):
            self._overlapped[host.id, host.life] = raft.read_rounds_overlapped
            self.world.count(f"overlapping read rounds of {'leaders' if raft.leading else 'followers'}", overlapped)
        if (
            raft.divergence is not None
            and self.world.rolled_back_at is not None
            and self._diverged.get(host.id) != host.life
        ):
            self._diverged[host.id] = host.life
            self.world.rolled_back_at = self.world.tick()  # Its replies so far may come from the lost history.
        if life != host.life or raft.commit_seq != commit_before:
            self._check_commit(host, raft.index, raft.commit_seq, members_before)
        if (life != host.life or applied_seq != applied_before) and not node.applier.is_halfway:
            self._check_key_space(host, node.applier.evaluation, applied_seq)
        self._seen[host.id] = (host.life, raft.commit_seq, applied_seq, raft.term)

    def _check_role(self, host: Host, node: Node) -> None:
        raft = node.raft
        role = raft._role
        if isinstance(role, Candidate) and not role._pre_vote and raft.id in role._granted:
            self._require(raft.may_vote and host.id in self._in_effect[host.id].voters, host, "a non-voter campaigns")
            self._vote(host, raft.term, raft.id)
        if raft.leading is not None:
            if raft.term not in self._leaders and self._sees_votes and self.world.rolled_back_at is None:
                self._check_election(host, raft.term)
            leader = host.id if self.world.rolled_back_at is not None else self._leaders.setdefault(raft.term, host.id)
            self._require(leader == host.id, host, f"S1 leads term {raft.term}, and so does {leader}")
            self._lease_checks.on_leader_turn(host)
            self._check_rivals(host)
            self._check_progress(host, node)

    def _check_election(self, host: Host, term: int) -> None:
        members = self._in_effect[host.id]
        votes = [id for id in self.network.hosts if id == host.id or self._votes.get((id, term)) == host.id]
        is_elected = host.id in members.voters and members.is_quorum(votes)
        self._require(is_elected, host, f"S1 leads with the votes of {votes} among {members}")

    def _check_rivals(self, host: Host) -> None:
        """S13: A deposed leader must step down soon, because it sees the newer term or loses its quorum."""
        leaders = [each for each in self.hosts if each.node and not each.is_paused and each.node.raft.leading]
        rivals = tuple(each.id for each in leaders) if len(leaders) > 1 else ()
        if rivals != self._rivals:
            self._rivals, self._rivals_since_ms = rivals, self.world.now_ms
        since_ms = max([self._rivals_since_ms, *(each.resumed_ms for each in leaders)])  # All may have been paused.
        is_brief = self.world.now_ms - since_ms <= self._rivals_ms_max
        self._require(not rivals or is_brief, host, f"S13 {' and '.join(rivals)} both remain leaders")

    def _check_progress(self, host: Host, node: Node) -> None:
        """S15: A leader must make progress while a quorum is healthy and connected.

        This is skipped if open connections can lose frames. TCP never does that, so the leader may take long to notice.
        """
        if self._loses_frames:
            return
        raft, now_ms = node.raft, self.world.now_ms
        followers = raft.leading.progress.values() if raft.leading else ()
        matched = sum(progress.match_seq for progress in followers)  # A voter that is needed may still be catching up.
        position = (host.id, host.life, raft.term, raft.commit_seq, matched)
        has_work = (
            raft.commit_seq < raft.index.last_seq
            or node.services.leader.evaluation.effects
            or (len(node.sessions.waiting) and not self._may_wait_for_version(node) and not node.sessions.are_paused)
        )
        if position != self._position or not has_work:
            self._position, self._stalled_since_ms = position, now_ms
        elif now_ms - self._stalled_since_ms > 2 * host.world.options.heartbeat_ms:
            healthy = [
                each for each in self.hosts if each.is_healthy and (each is host or self.network.connects(host, each))
            ]
            if self.world.rolled_back_at is not None:  # A member must refuse a leader that lacks its committed entries.
                healthy = [each for each in healthy if each.node.raft.divergence is None]
            if host not in healthy or not self._in_effect[host.id].is_quorum(each.id for each in healthy):
                self._stalled_since_ms = now_ms
            is_brief = now_ms - self._stalled_since_ms <= self._stall_ms_max
            self._require(is_brief, host, f"S15 commits nothing, and has work and a majority: {node.services.leader!r}")

    def _may_wait_for_version(self, node: Node) -> bool:
        """Whether some clients send commands that need a higher cluster version. Those wait until they time out."""
        options = self.world.options
        needs_all = options.fuzzers or options.field_clients
        needed = versions.SUPPORTED if needs_all else versions.COLLECTIONS if options.workers else 0
        return node.applier.keyspace.version < needed

    def _check_commit(self, host: Host, index: LogIndex, seq: int, members_before: Members) -> None:
        if self.world.rolled_back_at is not None:
            return
        known = self.committed_seq
        if seq <= known and seq and index.checksum_at(seq) in host.forged:
            return  # A forged log may claim this commit index at startup, but must never advance it.
        if seq <= known:
            self._require(self.committed.get(seq) == index.checksum_at(seq), host, f"S3 another record at seq {seq}")
            return
        is_compacted = known < index.base_seq
        has_known = is_compacted or (index.ends_at(known) and index.checksum_at(known) == self.committed[known])
        self._require(has_known, host, f"S2 commits {seq}, but has another record at committed seq {known}")
        for row in range(bisect_right(index._ends, known), bisect_right(index._ends, seq)):
            self.committed[index._ends[row]] = index._checksums[row]
        self.committed_seq = seq
        self.members.on_commit(index, seq)
        holders = [id for id, each in self.network.hosts.items() if self._holds(each, seq)]
        members = self._in_effect[host.id]
        # The turn may have committed first and logged a change afterwards.
        if not members.is_quorum(holders) and not (seq < members.seq and members_before.is_quorum(holders)):
            raise Violation(f"S6 commits seq {seq}, which is durable at {holders} alone, of {members} [{host!r}]")

    def _check_key_space(self, host: Host, evaluation: Evaluation, seq: int) -> None:
        if self.world.rolled_back_at is not None:
            return
        digest = hash(frozenset(map(repr, committed_content(evaluation).items())))
        known = self._digests.setdefault(seq, digest)
        self._require(digest == known, host, f"S8 the key space differs from another at seq {seq}")

    # When a reply arrives

    def on_seq(self, seq: int, what: object) -> None:
        if seq > self.committed_seq and self.world.rolled_back_at is None:
            raise Violation(f"S6 a reply reports seq {seq}, beyond what is committed, {self.committed_seq}: {what}")

    def _holds(self, host: Host, seq: int) -> bool:
        """Whether the record was ever durable on the host, even if it was later wiped or replaced by a forged one."""
        lives = list(self._past.get(host.id, ()))
        current = self._current.get(host.id)
        if current is not None:
            lives.append((current.raft.index, current.raft.durable_seq))
        checksum = self.committed[seq]
        return checksum in host.replaced or any(
            index.base_seq > seq or (durable_seq >= seq and index.ends_at(seq) and index.checksum_at(seq) == checksum)
            for index, durable_seq in lives
        )

    def _require(self, condition: bool, host: Host, rule: str) -> None:
        if not condition:
            raise Violation(f"{rule} [{host!r}]")
