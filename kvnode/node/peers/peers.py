"""Tracks which peers are reachable and sends messages to them, keeping Appends in order.

A peer is reachable when the outgoing control and data connections are both open, regardless of the incoming ones. The
records channel is handled by repair/record_server.py and repair/record_fetcher.py.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Final

from kvnode import log_events, versions
from kvnode.log.identity import Identity
from kvnode.net.frames import LARGE_FRAME_BYTES
from kvnode.node.context import NodeContext
from kvnode.node.disk_ops import ReadRecords
from kvnode.node.peers import wire
from kvnode.node.peers.catch_up_progress import CatchUp
from kvnode.node.peers.compatibility import Compatibility
from kvnode.node.peers.links import Link, Links
from kvnode.node.peers.succession import Succession
from kvnode.node.peers.tail import Tail
from kvnode.node.peers.wire import CONTROL, DATA, RECORDS
from kvnode.node.protocol.forwarding import ForwardReplies, ForwardScripts, ReplyPart
from kvnode.packing import copy_in_slices
from kvnode.raft import messages as m

SENDING: Final = (CONTROL, DATA)
REPLIES_BYTES_MAX: Final = 2 * 1024 * 1024
"""A larger ForwardReplies message is split, unless it holds a single result."""
OUTCOME_BYTES: Final = 32
"""The largest encoded size of a result without its replies."""
REPLY_PART_BYTES = 16 * 1024 * 1024
"""The replies of one request are sent in parts of this size, because they may exceed the size of a frame."""


class Peers:
    """Connects Raft to the links. It calls `on_message` for each incoming message and `on_gone` for each lost link."""

    def __init__(
        self,
        node: NodeContext,
        identity: Identity,
        compatibility: Compatibility,
        on_message: Callable[[Link, wire.Message], None],
        on_gone: Callable[[Link], None],
    ) -> None:
        self.raft = node.raft
        self.tail = Tail(node.raft.index.last_seq)
        self.catch_up = CatchUp(node.turn)
        self.links = Links(
            node.config,
            identity.cluster_id,
            compatibility,
            Succession(identity, node.turn, lambda: self.raft.commit_seq),
            node.turn,
            self._link_opened,
            on_message,
            self._link_lost,
            node.evaluation.pulse,
            {},
        )
        self.clocks = self.links.clocks
        self.contacts = self.links.contacts
        self.contacts.follow(node.raft.memberships)
        self._turn = node.turn
        self._on_gone = on_gone
        self._queues: dict[str, deque[_QueuedAppend]] = {}
        self.sent_heartbeats: dict[int, bytes] = {}
        """Link id -> the last heartbeat or heartbeat reply of an earlier turn, for node/long_turns.py."""
        self._queued_heartbeats: dict[int, bytes] = {}  # the same for this turn, whose outputs are not sent yet
        self._last_token = 0
        self._reading: dict[str, int] = {}  # member -> token of the disk read in flight for it

    def is_up(self, peer: str) -> bool:
        """Whether the outgoing control and data connections to the peer are open."""
        return all((peer, channel) in self.links.dialed for channel in SENDING)

    def can_forward_to(self, leader: str) -> bool:
        """Whether the leader is reachable and can reply. Replies arrive on the data connection that it dialed."""
        return self.is_up(leader) and (leader, DATA) in self.links.accepted

    def _link_opened(self, link: Link) -> None:
        held, link.held = link.held, []
        for message in held:
            self.send(link.peer, message)
        if link.is_dialed and link.channel != RECORDS and self.is_up(link.peer):
            self._turn.log_event("info", log_events.MEMBER_REACHED, member=link.peer, address=link.address)
            self._queues[link.peer] = deque()
            self.raft.link_up(link.peer, self._turn.now_ms)

    def _link_lost(self, link: Link) -> None:
        self.sent_heartbeats.pop(link.id, None)
        self._queued_heartbeats.pop(link.id, None)
        if link.channel != RECORDS and link.is_dialed and link.peer in self.raft.links:
            if link.peer in self.contacts.peers:
                self._turn.log_event("warning", log_events.MEMBER_LOST, member=link.peer, address=link.address)
            self._queues.pop(link.peer, None)
            self.raft.link_down(link.peer, self._turn.now_ms)
        self._on_gone(link)

    def sweep(self) -> None:
        self.links.expire()

    def drop(self, peer: str, reason: str) -> None:
        """Close the peer's incoming connections because it sent invalid data. The peer will reconnect."""
        for channel in SENDING:
            link = self.links.accepted.get((peer, channel))
            if link is not None:
                self.links.close(link, reason)

    # Sending

    def send(self, peer: str, message: wire.Message, expected_bytes: int = 0) -> None:
        """Send a message, or drop it if the channel is down. Senders never assume delivery without a reply."""
        link = self.links.dialed.get((peer, wire.channel_of(message)))
        if link is None:
            # A follower forwards requests as soon as it has accepted this node's link. It would not notice the loss of
            # a reply before its welcome arrives here.
            if isinstance(message, (ForwardReplies, ForwardScripts)):
                self.links.hold(peer, DATA, message)
            return
        if isinstance(message, m.Append):
            self._send_append(peer, link, message)
        elif isinstance(message, ForwardReplies):
            self._send_replies(link, message)
        else:
            data = wire.encode(message, expected_bytes)
            self._turn.outputs.link_writes.append((link.id, data))
            if isinstance(message, (m.Heartbeat, m.HeartbeatReply)):
                self._queued_heartbeats[link.id] = data

    def begin_turn(self) -> None:
        """Make the previous turn's heartbeats available for resending.

        Safety: an earlier copy would overtake the messages queued before it, such as the cluster's origin."""
        if self._queued_heartbeats:
            self.sent_heartbeats.update(self._queued_heartbeats)
            self._queued_heartbeats.clear()

    def _send_replies(self, link: Link, replies: ForwardReplies) -> None:
        """Send the replies, in several messages if necessary to stay below the receiver's frame size limit."""
        size = 0
        for outcome in replies.outcomes:
            size += OUTCOME_BYTES + len(outcome[2])
        if size > LARGE_FRAME_BYTES:
            self.links.on_large_frame()
        half = len(replies.outcomes) // 2
        if half and size > REPLIES_BYTES_MAX:
            self._send_replies(link, ForwardReplies(replies.outcomes[:half]))
            self._send_replies(link, ForwardReplies(replies.outcomes[half:]))
        elif not half and size > REPLY_PART_BYTES and link.info.supported >= versions.LONG_WORK_MESSAGES:
            self._send_in_parts(link, replies.outcomes[0])
        else:
            self._turn.outputs.link_writes.append((link.id, wire.encode(replies, size)))

    def _send_in_parts(self, link: Link, outcome: list[Any]) -> None:
        request_id, done, data, last_write_seq = outcome
        writes = self._turn.outputs.link_writes
        for at in range(0, len(data), REPLY_PART_BYTES):
            self.links.on_large_frame()
            part = copy_in_slices(data, at, at + REPLY_PART_BYTES)
            writes.append((link.id, wire.encode(ReplyPart(request_id, part), len(part))))
        writes.append((link.id, wire.encode(ForwardReplies([[request_id, done, b"", last_write_seq]]))))

    def _send_append(self, peer: str, link: Link, append: m.Append) -> None:
        """Send an Append, first reading from disk any records that are not cached. Later Appends queue behind it."""
        queue = self._queues.get(peer)
        if queue is None:
            return
        raw = self.tail.read(append.prev_seq, append.last_seq)
        if raw is not None and not queue:
            self._write_append(link, append, raw)
            return
        if queue and queue[-1].append.last_seq != append.prev_seq:
            queue.clear()  # The leader has restarted replication from a different seq.
        waiting = _QueuedAppend(append, raw)
        queue.append(waiting)
        if raw is None:
            index = self.raft.index
            waiting.middle_seq = min(self.tail.begins_after(), append.last_seq)
            waiting.rest = self.tail.read(waiting.middle_seq, append.last_seq) or b""
            waiting.size = index.bytes_until(waiting.middle_seq) - index.bytes_until(append.prev_seq)
            self._maybe_read(peer)

    def _write_append(self, link: Link, append: m.Append, raw: bytes) -> None:
        """Large records are not copied into a frame, so all followers share them."""
        writes = self._turn.outputs.link_writes
        if len(raw) > LARGE_FRAME_BYTES:
            writes += (link.id, wire.encode_append_head(append, len(raw))), (link.id, raw)
        else:
            writes.append((link.id, wire.encode_append(append, raw)))

    def _maybe_read(self, peer: str) -> None:
        """Start the disk read for the peer's next queued Append.

        Only one read per peer is in flight, so obsolete reads cannot pile up when replication restarts from a different
        seq."""
        waiting = next((each for each in self._queues.get(peer, ()) if each.raw is None), None)
        if waiting is None or peer in self._reading:
            return
        self._last_token += 1
        self._reading[peer] = waiting.token = self._last_token
        self._turn.outputs.reads.append(
            ReadRecords(peer, waiting.token, waiting.append.prev_seq, waiting.middle_seq, waiting.size)
        )

    def on_read(self, peer: str, token: int, data: bytes) -> int | None:
        """Handle a completed disk read by sending the Appends that waited for it, in order.

        If the read failed, return the seq after which the records are unreadable."""
        self._reading.pop(peer, None)
        suspect = self._send_read(peer, token, data)
        self._maybe_read(peer)
        return suspect

    def _send_read(self, peer: str, token: int, data: bytes) -> int | None:
        queue, link = self._queues.get(peer), self.links.dialed.get((peer, DATA))
        waiting = next((each for each in queue or () if each.token == token), None)
        if queue is None or link is None or waiting is None:
            return None  # The read was started before a disconnect or in an earlier term.
        if len(data) != waiting.size:
            self._turn.log_event("error", log_events.RECORDS_UNREADABLE, member=peer, bytes=len(data))
            queue.clear()
            self.raft.lost_append(peer)
            return waiting.append.prev_seq
        waiting.raw = b"".join((data, waiting.rest)) if waiting.rest else data
        while queue and (raw := queue[0].raw) is not None:
            self._write_append(link, queue.popleft().append, raw)
        return None

    def on_change(self) -> None:
        """Drop all queued Appends and remembered heartbeats after a change of term or leader.

        Safety: they belong to a leadership that has ended, and those seqs may now hold different records.
        """
        for queue in self._queues.values():
            queue.clear()
        self.sent_heartbeats.clear()
        self._queued_heartbeats.clear()


class _QueuedAppend:
    """A queued Append. `raw` is None until the first part of its records has been read from disk.

    That part has `size` bytes and ends at `middle_seq`. `rest` holds the remaining records, from the cache."""

    def __init__(self, append: m.Append, raw: bytes | None) -> None:
        self.append = append
        self.raw = raw
        self.rest = b""
        self.middle_seq = self.size = self.token = 0
