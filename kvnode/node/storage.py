"""Connects Raft to the disk.

Each write that Raft requests becomes a disk operation and is also passed to the components that track the log in
memory. Completed operations are reported back to Raft.
"""

from __future__ import annotations

from kvnode import log_events
from kvnode.log.record import Record
from kvnode.node import disk_ops
from kvnode.node.applying import is_checkpoint
from kvnode.node.cluster.cluster_time import ClusterTime
from kvnode.node.context import NodeContext
from kvnode.node.peers.peers import Peers
from kvnode.raft import SaveHardState, TruncateSuffix
from kvnode.record_head import RecordHead


class Storage:
    def __init__(self, node: NodeContext, peers: Peers, time: ClusterTime) -> None:
        self._turn = node.turn
        self._raft = node.raft
        self._tail = peers.tail
        self._applier = node.applier
        self._catch_up = peers.catch_up
        self._time = time
        self._disk = node.disk

    def write(self, ops_of_raft: list[SaveHardState | TruncateSuffix | RecordHead]) -> None:
        disk = self._turn.outputs.disk
        for op in ops_of_raft:
            if isinstance(op, Record):
                self._tail.append(op)
                self._applier.append(op)
                is_missed = not self._raft.leading and self._catch_up.received(op)
                self._time.on_record(op.time_ms)
                disk_ops.add_append(disk, op, is_missed=is_missed)
                if is_checkpoint(op):
                    disk.append(disk_ops.SealSegment())
            elif isinstance(op, TruncateSuffix):
                self._tail.truncate_suffix(op.after_seq)
                self._applier.truncate_suffix(op.after_seq)
                disk.append(disk_ops.TruncateLog(op.after_seq))
            elif isinstance(op, SaveHardState):
                disk.append(disk_ops.SaveHardState(op.term, op.vote, op.promise_ms))
        self._disk.given()

    def on_appended(self, seq: int, term: int) -> None:
        self._raft.durable(seq, term)
        self._tail.durable_seq = self._raft.durable_seq
        self._disk.finished()
        self._catch_up.on_durable(self._raft.durable_seq)

    def on_truncated(self, after_seq: int) -> None:
        self._raft.truncation_done()
        self._disk.finished()
        self._turn.log_event("warning", log_events.RECORDS_DISCARDED, after_seq=after_seq)
