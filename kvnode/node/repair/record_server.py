"""Serves records and checkpoints to peers that repair their logs or need a compacted range, and to backups."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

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
from kvnode.reply import CommandError

CLIENT_READS_MAX: Final = 8
"""Limit on the disk reads in flight for BACKUP. It bounds their memory, and how long a peer's read waits for them."""


class RecordServer:
    """Answers fetch requests from peers, and routes their answers to this node's scrubber or checkpoint receiver."""

    def __init__(
        self, turn: Turn, peers: Peers, scrubber: Scrubber, checkpoint_receiver: CheckpointReceiver, nonce: int
    ) -> None:
        self._turn = turn
        self._raft = peers.raft
        self._scrubber = scrubber
        self.checkpoint_receiver = checkpoint_receiver
        self._links = peers.links
        self.pins = Pins(turn)
        self._last_client_id = -nonce  # A client's read has a negative number in place of a link id.
        self._clients: dict[int, Callable[[Fetched | CheckpointPiece], None]] = {}

    def on_message(self, link: Link, message: Message) -> None:
        if isinstance(message, Fetched):
            self._scrubber.fetcher.on_fetched(link.peer, message)
        elif isinstance(message, CheckpointPiece):
            self.checkpoint_receiver.fetcher.on_fetched(link.peer, message)
        elif isinstance(message, (Fetch, FetchCheckpoint)):
            self._read(link.id, message)

    def read_for_client(
        self, fetch: Fetch | FetchCheckpoint, on_piece: Callable[[Fetched | CheckpointPiece], None]
    ) -> None:
        """Raises CommandError."""
        if len(self._clients) >= CLIENT_READS_MAX:
            raise CommandError("TRYAGAIN too many backups are reading from this node's disk")
        self._last_client_id -= 1
        self._clients[self._last_client_id] = on_piece
        self._read(self._last_client_id, fetch)

    def on_gone(self, link: Link) -> None:
        self._scrubber.fetcher.on_gone(link)
        self.checkpoint_receiver.fetcher.on_gone(link)

    def _read(self, link_id: int, fetch: Fetch | FetchCheckpoint) -> None:
        if isinstance(fetch, FetchCheckpoint):
            self._turn.outputs.reads.append(read_op_for(link_id, fetch))
            return
        index, after_seq = self._raft.index, fetch.after_seq
        why = ""
        if after_seq >= self._raft.durable_seq:
            why = ENDS
        elif after_seq < index.base_seq:
            why = BEHIND
        elif not index.ends_at(after_seq) or index.checksum_at(after_seq) != fetch.after_checksum:
            why = DIFFERS
        if why:
            self._give(link_id, fetch.token, b"", why)
        else:
            # Safety: Beyond the durable seq, the file may still have records that committed ones have replaced.
            durable_bytes = index.bytes_until(self._raft.durable_seq) - index.bytes_until(after_seq)
            read = FetchRecords(link_id, fetch.token, after_seq, min(fetch.bytes_max, FETCH_BYTES_MAX, durable_bytes))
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
        self._answer(link_id, Fetched(token, records, why, leads))

    def on_checkpoint_read(self, link_id: int, token: int, seq: int, size: int, data: bytes) -> None:
        if seq:
            self.pins.use(seq)
        self._answer(link_id, piece_of(token, seq, size, data))

    def _answer(self, link_id: int, piece: Fetched | CheckpointPiece) -> None:
        if link_id in self._clients:
            self._clients.pop(link_id)(piece)
        else:
            self._links.answer(link_id, piece)
