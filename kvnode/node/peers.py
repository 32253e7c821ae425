"""The other members: which can be reached, and what is sent to them, records in order.

A member can be reached when both channels for sending to it are open, whatever works in the other direction. Its
channel of records is served and used by node/repair/record_fetcher.py and node/repair/scrubber.py.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from kvnode.config import Config
from kvnode.node import wire
from kvnode.node.clocks import Clocks
from kvnode.node.compatibility import Compatibility
from kvnode.node.disk_ops import ReadRecords
from kvnode.node.links import Link, Links, Message
from kvnode.node.tail import Tail
from kvnode.node.turn import Turn
from kvnode.node.wire import CONTROL, DATA, RECORDS
from kvnode.raft import Raft
from kvnode.raft import messages as m

SENDING: Final = (CONTROL, DATA)
REPLIES_BYTES_MAX: Final = 2 * 1024 * 1024
"""Of several ForwardReplies together."""


class Peers:
    """`on_message` is called with each that comes, `on_gone` with each link that is lost."""

    def __init__(
        self,
        config: Config,
        cluster_id: str,
        compatibility: Compatibility,
        turn: Turn,
        raft: Raft,
        tail: Tail,
        clocks: Clocks,
        on_message: Callable[[Link, Message], None],
        on_gone: Callable[[Link], None],
    ) -> None:
        self.raft = raft
        self.links = Links(
            turn, clocks, self._link_opened, on_message, self._link_lost, config, cluster_id, compatibility
        )
        self._turn = turn
        self._tail = tail
        self._on_gone = on_gone
        self._queues: dict[str, deque[_Waiting]] = {}
        self._last_token = 0
        self._reading: dict[str, int] = {}  # member -> token of what is being read for it

    def is_up(self, peer: str) -> bool:
        """Whether both channels to the member are open."""
        return all((peer, channel) in self.links.dialed for channel in SENDING)

    def can_forward_to(self, leader: str) -> bool:
        """Whether it can be reached, and can answer: replies come on the channel that it dialed."""
        return self.is_up(leader) and (leader, DATA) in self.links.accepted

    def _link_opened(self, link: Link) -> None:
        if link.is_dialed and link.channel != RECORDS and self.is_up(link.peer):
            self._turn.log_event("info", "member reached", {"member": link.peer, "address": link.address})
            self._queues[link.peer] = deque()
            self.raft.link_up(link.peer, self._turn.now_ms)

    def _link_lost(self, link: Link) -> None:
        if link.channel != RECORDS and link.is_dialed and link.peer in self.raft.links:
            self._turn.log_event("warning", "member can not be reached", {"member": link.peer, "address": link.address})
            self._queues.pop(link.peer, None)
            self.raft.link_down(link.peer, self._turn.now_ms)
        self._on_gone(link)

    def sweep(self) -> None:
        self.links.expire()

    def drop(self, peer: str, reason: str) -> None:
        """What came from the member cannot be trusted: close what it dialed. It will dial again."""
        for channel in SENDING:
            link = self.links.accepted.get((peer, channel))
            if link is not None:
                self.links.close(link, reason)

    # Sending

    def send(self, peer: str, message: wire.PeerMessage) -> None:
        """Send, or drop where the channel is down: nobody relies on a message that was not answered."""
        link = self.links.dialed.get((peer, wire.channel_of(message)))
        if link is None:
            return
        if isinstance(message, m.Append):
            self._send_append(peer, link, message)
        elif isinstance(message, wire.ForwardReplies):
            self._send_replies(link, message)
        else:
            self._turn.outputs.link_writes.append((link.id, wire.encode(message)))

    def _send_replies(self, link: Link, replies: wire.ForwardReplies) -> None:
        """In several messages where there is much: together they may be longer than the longest that is taken."""
        data = wire.encode(replies)
        half = len(replies.outcomes) // 2
        if half and len(data) > REPLIES_BYTES_MAX:
            self._send_replies(link, wire.ForwardReplies(replies.outcomes[:half]))
            self._send_replies(link, wire.ForwardReplies(replies.outcomes[half:]))
        else:
            self._turn.outputs.link_writes.append((link.id, data))

    def _send_append(self, peer: str, link: Link, append: m.Append) -> None:
        """At once if the records are in memory; else their beginning is read from the disk. Nothing overtakes it."""
        queue = self._queues.get(peer)
        if queue is None:
            return
        raw = self._tail.read(append.prev_seq, append.last_seq)
        if raw is not None and not queue:
            self._turn.outputs.link_writes.append((link.id, wire.encode_append(append, raw)))
            return
        if queue and queue[-1].append.last_seq != append.prev_seq:
            queue.clear()  # the leader has begun anew elsewhere
        waiting = _Waiting(append, raw)
        queue.append(waiting)
        if raw is None:
            index = self.raft.index
            waiting.middle_seq = min(self._tail.begins_after(), append.last_seq)
            waiting.rest = self._tail.read(waiting.middle_seq, append.last_seq) or b""
            waiting.size = index.bytes_until(waiting.middle_seq) - index.bytes_until(append.prev_seq)
            self._maybe_read(peer)

    def _maybe_read(self, peer: str) -> None:
        """Have the next records read from the disk; one piece at a time for each member, so that what a leader that
        begins anew elsewhere no longer wants does not pile up before what it wants."""
        waiting = next((each for each in self._queues.get(peer, ()) if each.raw is None), None)
        if waiting is None or peer in self._reading:
            return
        self._last_token += 1
        self._reading[peer] = waiting.token = self._last_token
        self._turn.outputs.reads.append(
            ReadRecords(peer, waiting.token, waiting.append.prev_seq, waiting.middle_seq, waiting.size)
        )

    def on_read(self, peer: str, token: int, data: bytes) -> int | None:
        """Records came from the disk, as they stand in the file: send what waited for them, in order. Returns the seq
        after which they cannot be read, if so."""
        self._reading.pop(peer, None)
        suspect = self._send_read(peer, token, data)
        self._maybe_read(peer)
        return suspect

    def _send_read(self, peer: str, token: int, data: bytes) -> int | None:
        queue, link = self._queues.get(peer), self.links.dialed.get((peer, DATA))
        waiting = next((each for each in queue or () if each.token == token), None)
        if queue is None or link is None or waiting is None:
            return None  # asked before the link broke, or before another term began
        if len(data) != waiting.size:
            self._turn.log_event(
                "error", "records could not be read for a member", {"member": peer, "bytes": len(data)}
            )
            queue.clear()
            self.raft.lost_append(peer)
            return waiting.append.prev_seq
        waiting.raw = data + waiting.rest if waiting.rest else data
        while queue and (raw := queue[0].raw) is not None:
            self._turn.outputs.link_writes.append((link.id, wire.encode_append(queue.popleft().append, raw)))
        return None

    def on_change(self) -> None:
        """Safety: Another term or leader: what waits for the disk was asked for by a leader that is no more."""
        for queue in self._queues.values():
            queue.clear()


class _Waiting:
    """An Append on its way, in order. `raw` is None while its beginning is read from the disk: `size` bytes, up to
    `middle_seq`; `rest` follows that."""

    def __init__(self, append: m.Append, raw: bytes | None) -> None:
        self.append = append
        self.raw = raw
        self.rest = b""
        self.middle_seq = self.size = self.token = 0
