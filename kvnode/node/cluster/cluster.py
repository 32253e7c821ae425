"""Tracks the members, and builds the components for cluster time, the cluster version and who may vote or lead."""

from __future__ import annotations

from kvnode import log_events
from kvnode.log.recovery import Recovered
from kvnode.node.cluster.cluster_time import ClusterTime
from kvnode.node.cluster.cluster_version import ClusterVersion
from kvnode.node.cluster.split_guard import SplitGuard
from kvnode.node.cluster.voter_admission import VoterAdmission
from kvnode.node.context import NodeContext
from kvnode.node.disk_ops import SaveJoined
from kvnode.node.peers.peers import Peers
from kvnode.node.read_barriers import ReadBarriers
from kvnode.node.sessions.sessions import Sessions


class Cluster:
    """The parts of a node that track its cluster's members, time and version."""

    def __init__(
        self, node: NodeContext, sessions: Sessions, reads: ReadBarriers, peers: Peers, recovered: Recovered
    ) -> None:
        config, turn = node.config, node.turn
        self.time = ClusterTime(node, peers, recovered.time_ms, sessions.retry_waiting)
        self.split_guard = SplitGuard(config, turn, peers)
        self.admission = VoterAdmission(node, reads, peers, self.split_guard, recovered.identity)
        self.version = ClusterVersion(node, peers)
        self._config, self._turn, self._peers = config, turn, peers
        self._has_joined = recovered.identity.has_joined
        self._reported = node.raft.memberships[0]
        is_sole_founder = node.raft.may_vote and not node.raft.membership.seq and not node.raft.peers
        if is_sole_founder and not recovered.identity.cluster_identity:
            # Safety: a sole founder's whole log is committed. It may have told a learner the identity before it could
            # save it, and would take that learner for a member of an earlier cluster (split_guard.py).
            self.admission.adopt_identity(node.applier.logged_identity())
        if node.raft.peers and not config.peers and not config.join:
            turn.log_event("warning", log_events.JOIN_MISSING, join=peers.links.cluster_id)

    def on_members_changed(self) -> None:
        """Follow Raft's memberships. This is also called in the first turn. Raises Removed.

        Safety: the directory is marked before the record is written, so recovery never takes the node to be alone."""
        raft = self._peers.raft
        if not self._has_joined and (raft.membership.seq or self._config.join):
            self._has_joined = True
            self._turn.outputs.disk.append(SaveJoined())
        self._peers.links.follow(raft.memberships)
        committed = raft.memberships[0]
        if committed.seq > self._reported.seq:
            removed = [member for member in committed.removed if member not in self._reported.removed]
            self._reported = committed
            fields = {"seq": committed.seq, "voters": ",".join(committed.voters), "learner": committed.learner}
            self._turn.log_event("info", log_events.MEMBERS_CHANGED, **fields, removed=",".join(removed))
