"""Serves records to peers that are repairing their logs, and checkpoints to peers that need a compacted range."""

from __future__ import annotations

from kvnode.node.disk_ops import BEHIND, DAMAGED, DIFFERS, ENDS, FetchRecords
from kvnode.node.peers.links import Link
from kvnode.node.peers.peers import Peers
from kvnode.node.peers.wire import Message
from kvnode.node.protocol.checkpoints import CheckpointPiece, FetchCheckpoint
from kvnode.node.protocol.repair import Fetch, Fetched
from kvnode.node.repair.pins import Pins
from kvnode.node.repair.record_fetcher import FETCH_BYTES_MAX
from kvnode.node.repair.scrubber import Scrubber
from kvnode.node.repair.transfer import CheckpointReceiver, piece_of, read_op_for
from kvnode.node.turn import Turn


class RecordServer:
    """Answers fetch requests from peers, and routes their answers to this node's scrubber or checkpoint receiver."""

    def __init__(self, turn: Turn, peers: Peers, scrubber: Scrubber, checkpoint_receiver: CheckpointReceiver) -> None:
        self._turn = turn
        self._raft = peers.raft
        self._scrubber = scrubber
        self.checkpoint_receiver = checkpoint_receiver
        self._links = peers.links
        self.pins = Pins(turn)

    def on_message(self, link: Link, message: Message) -> None:
        if isinstance(message, Fetched):
            self._scrubber.fetcher.on_fetched(link.peer, message)
        elif isinstance(message, CheckpointPiece):
            self.checkpoint_receiver.fetcher.on_fetched(link.peer, message)
        elif isinstance(message, Fetch):
            self._on_fetch(link, message)
        elif isinstance(message, FetchCheckpoint):
            self._turn.outputs.reads.append(read_op_for(link.id, message))

    def on_gone(self, link: Link) -> None:
        self._scrubber.fetcher.on_gone(link)
        self.checkpoint_receiver.fetcher.on_gone(link)

    def _on_fetch(self, link: Link, fetch: Fetch) -> None:
        index, after_seq = self._raft.index, fetch.after_seq
        why = ""
        if after_seq >= self._raft.durable_seq:
            why = ENDS
        elif after_seq < index.base_seq:
            why = BEHIND
        elif not index.ends_at(after_seq) or index.checksum_at(after_seq) != fetch.after_checksum:
            why = DIFFERS
        if why:
            self._give(link.id, fetch.token, b"", why)
        else:
            read = FetchRecords(link.id, fetch.token, after_seq, min(fetch.bytes_max, FETCH_BYTES_MAX))
            self._turn.outputs.reads.append(read)

    def on_fetched(self, link_id: int, token: int, after_seq: int, records: bytes, why: str) -> None:
        """Send the result of a disk read to the peer that requested the records."""
        if why == DAMAGED:
            self._scrubber.suspect(after_seq)
        elif why == ENDS and after_seq < self._raft.index.base_seq:
            why = BEHIND  # The log was compacted after the request arrived.
        self._give(link_id, token, records, why)

    def _give(self, link_id: int, token: int, records: bytes, why: str) -> None:
        leader = self._raft.leading
        leads = leader is not None and leader.has_committed
        self._links.answer(link_id, Fetched(token, records, why, leads))

    def on_checkpoint_read(self, link_id: int, token: int, seq: int, size: int, data: bytes) -> None:
        if seq:
            self.pins.use(seq)
        self._links.answer(link_id, piece_of(token, seq, size, data))
