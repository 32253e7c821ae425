"""Builds the components that find and repair a corrupt, diverged or outdated log while the node serves."""

from __future__ import annotations

from collections.abc import Callable
from typing import get_args

from kvnode.node.context import NodeContext
from kvnode.node.peers.peers import Peers
from kvnode.node.protocol.repair import ComparingMessage
from kvnode.node.repair.divergence import DivergenceDetector
from kvnode.node.repair.record_server import RecordServer
from kvnode.node.repair.scrubber import Scrubber
from kvnode.node.repair.transfer import CheckpointReceiver


class Repair:
    def __init__(
        self,
        node: NodeContext,
        peers: Peers,
        resync: Callable[[int, str], None],
        on_lacking: Callable[[str, int], None],
    ) -> None:
        """`resync(after_seq, reason)` truncates a diverged log and restarts the node. `on_lacking` is Scrubber's."""
        self.scrubber = Scrubber(node, peers, on_lacking)
        self.checkpoint_receiver = CheckpointReceiver(node.turn, peers.links, node.nonces.checkpoint_fetch)
        self.record_server = RecordServer(
            node.turn, peers, self.scrubber, self.checkpoint_receiver, node.nonces.request
        )
        self.divergence_detector = DivergenceDetector(node.turn, peers, resync, node.nonces.comparison)

    def message_handlers(self) -> dict[type, Callable[..., object]]:
        return dict.fromkeys(get_args(ComparingMessage), self.divergence_detector.on_message)

    def sweep(self) -> None:
        self.scrubber.sweep()
        self.divergence_detector.sweep()
