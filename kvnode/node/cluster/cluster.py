"""Builds the components that track cluster time, the cluster version and this node's admission as a voter."""

from __future__ import annotations

from collections.abc import Callable

from kvnode.log.recovery import Recovered
from kvnode.node.cluster.cluster_time import ClusterTime
from kvnode.node.cluster.cluster_version import ClusterVersion
from kvnode.node.cluster.voter_admission import VoterAdmission
from kvnode.node.nonces import Nonces
from kvnode.node.peers.peers import Peers
from kvnode.node.sessions.sessions import Sessions


class Cluster:
    def __init__(self, sessions: Sessions, peers: Peers, recovered: Recovered, nonces: Nonces) -> None:
        config, turn, applier = sessions.config, sessions.turn, sessions.applier
        self.time = ClusterTime(
            turn, peers, peers.clocks, applier.keyspace, recovered.time_ms, nonces.request, sessions.retry_waiting
        )
        self.admission = VoterAdmission(turn, peers, recovered.identity, nonces.admission, config.gone_ids)
        self.version = ClusterVersion(config, turn, peers, applier, nonces.cluster_identity)

    def handlers(self) -> dict[str, Callable[..., object]]:
        return {"on_origin_saved": lambda: None, "on_voter_saved": self.admission.on_saved}

    def message_handlers(self) -> dict[type, Callable[..., object]]:
        return {**self.admission.message_handlers(), **self.time.message_handlers()}
