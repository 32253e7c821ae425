"""The parts of a node that nearly all others use."""

from __future__ import annotations

from kvnode.config.config import Config
from kvnode.node.applying import Applier, DeferredApplier
from kvnode.node.cache.cache import Cache
from kvnode.node.committed_settings import CommittedSettings
from kvnode.node.disk_health import DiskHealth
from kvnode.node.nonces import Nonces
from kvnode.node.stats.command_stats import CommandStats
from kvnode.node.turn import Turn
from kvnode.raft import Raft


class NodeContext:
    """The parts of a node that nearly all others use.

    None of these parts knows about clients or peer connections, and none is replaced while the node runs."""

    def __init__(
        self, config: Config, turn: Turn, raft: Raft, applier: Applier, stats: CommandStats, nonces: Nonces
    ) -> None:
        self.config = config
        self.turn = turn
        self.raft = raft
        self.applier = applier
        self.deferred_applier = DeferredApplier(turn, raft, applier)
        self.keyspace = applier.keyspace
        self.settings = CommittedSettings(applier.keyspace)
        self.cache = Cache(applier.keyspace, turn)
        self.evaluation = applier.evaluation
        self.disk = DiskHealth(turn, raft)
        self.stats = stats
        self.nonces = nonces
        self.wants_leases = False
        """Whether `lease_reads` is on. Each turn asks, and compiled code reads this faster than the setting."""
