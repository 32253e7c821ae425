"""Restarts a node within the same process, to resync a diverged log or to install a received checkpoint.

Safety: once a restart begins, the node takes no further part in the cluster. Disk writes that are already queued stay
ahead of the truncation, and unsent peer messages are dropped. Every pending client request gets a reply. So does
every forwarded request, unless its sender can settle it from the log.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvnode import log_events
from kvnode.node.context import NodeContext
from kvnode.node.disk_ops import TruncateDivergedLog
from kvnode.node.protocol.checkpoints import Behind
from kvnode.node.repair.transfer import CheckpointReceiver
from kvnode.node.service.scheduler import Scheduler
from kvnode.node.sessions.sessions import Sessions
from kvnode.raft.messages import Heartbeat

INTERVAL_MS: Final = 1000.0
"""The turn interval of a stopped node, which only waits for its disk."""
INSTALLS: Final = "LOADING this node is installing a checkpoint from a peer; the command was not applied"
RESYNCS: Final = "CLUSTERDOWN this node's log has diverged and it is resyncing; the command was not applied"


class Restart:
    """Stops the node so that its log can be reopened. Once `is_over` is set, only disk work remains."""

    def __init__(
        self,
        node: NodeContext,
        sessions: Sessions,
        checkpoint_receiver: CheckpointReceiver,
        scheduler: Scheduler,
        follow: Callable[[], object],
    ) -> None:
        """`follow` makes the node process its loss of leadership, and disconnect its waiters and subscribers."""
        self.is_over = False
        self._turn = node.turn
        self._raft = node.raft
        self._sessions = sessions
        self._checkpoint_receiver = checkpoint_receiver
        self._scheduler = scheduler
        self._follow = follow

    def resync(self, after_seq: int, reason: str) -> None:
        """Stop, give up voting and truncate the diverged log after `after_seq` (see repair/divergence.py)."""
        self._turn.log_event("error", log_events.RESYNCING, after_seq=after_seq, reason=reason)
        self._turn.incidents.divergences["log"] += 1
        if after_seq < self._raft.commit_seq:
            self._turn.incidents.discarded_commit_seq = self._raft.commit_seq
        self._leave(RESYNCS)
        self._turn.outputs.disk.append(TruncateDivergedLog(after_seq, reason))

    def resync_if_rolled_back(self, peer: str, heartbeat: Heartbeat) -> None:
        """Give up voting if this log lacks entries that this member has acknowledged, as an old copy of it does.

        A heartbeat's commit seq never exceeds what the member has acknowledged to that leader. A later leader knows
        nothing of those acknowledgments, so its heartbeats reveal no old copy.

        Safety: as a voter, this node could elect a leader that lacks those entries, or vote twice in a term. One of two
        voters keeps its vote, because the other is in every quorum and could not admit it again."""
        raft, last_seq = self._raft, self._raft.index.last_seq
        if heartbeat.commit_seq <= last_seq or peer != raft.leader or heartbeat.term != raft.term:
            return
        if raft.may_vote and len(raft.membership.voters) > 2:
            self.resync(
                last_seq,
                f"the data directory is an old copy, or its disk has lost writes: the log ends at seq {last_seq}, but "
                f"this member has acknowledged seq {heartbeat.commit_seq}",
            )

    def on_diverged_log_truncated(self, after_seq: int) -> None:
        if after_seq < self._raft.index.last_seq:
            self._turn.log_event("warning", log_events.RECORDS_DISCARDED, after_seq=after_seq)
        self._turn.outputs.restart = True

    def on_behind(self, peer: str, behind: Behind) -> None:
        """Fetch a checkpoint, because the leader has compacted the entries that this node needs.

        Safety: only a checkpoint beyond this node's commit seq is fetched. Entries committed here must be in the
        leader's log or checkpoint, and otherwise the logs have diverged."""
        raft = self._raft
        if peer == raft.leader and behind.term == raft.term and raft.commit_seq < behind.seq:
            self._checkpoint_receiver.begin(behind.seq, "the logs of others begin later", leader=peer)

    def on_received(self, seq: int) -> None:
        """Restart the node. Startup installs the received checkpoint."""
        self._turn.incidents.checkpoints_received += 1
        self._checkpoint_receiver.log_completion(seq)
        self._leave(INSTALLS)
        self._turn.outputs.restart = True

    def _leave(self, answer: str) -> None:
        turn = self._turn
        turn.budget = 1 << 30  # This is the last turn, so no work can be deferred.
        self._raft.set_aside()
        self._follow()
        for session in self._sessions.all():
            self._sessions.fail_all_commands(session, answer)
        turn.outputs.link_writes.clear()
        self._scheduler.send_outcomes()
        self.is_over = True
