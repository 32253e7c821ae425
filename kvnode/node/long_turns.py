"""Keeps the cluster stable when a script or a large record blocks the event loop for longer than a heartbeat interval.

During such a long turn, `pulse` resends the node's last heartbeats, or a follower's last heartbeat reply. The script
calls `pulse`, and so does a thread of the runtime. A frozen process sends nothing and is replaced as usual. For a
few seconds, the thread also resends them in a turn that did not expect to be long, such as one that copies a value.

A long turn also delays its own records, messages and replies until it ends. The leader therefore follows it with a
cooldown, in which it runs no commands and times nothing out. The cooldown ends when that work is durable, committed and
confirmed, or after an election timeout. Without it, the delay would look like a stalled disk or a lost request, and
each step of a write would have to wait for another script.

Requests do not time out while they wait for one long command. A node extends their deadlines by the duration of a long
turn, and of a transaction, rollback or record that it works on over many turns. The leader reports that time to its
followers with `Busy` messages, and a follower to its leader. The receiver extends its deadlines too.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Final

from kvnode import versions
from kvnode.node.context import NodeContext
from kvnode.node.peers import wire
from kvnode.node.peers.peers import Peers
from kvnode.node.protocol.peers import Busy
from kvnode.node.read_barriers import NO_BARRIER, ReadBarriers
from kvnode.node.sessions.sessions import Sessions
from kvnode.raft.leader import Leader
from kvnode.scripting.clock import elapsed_limit_ms

SCRIPT_PHASES: Final = 4
"""A turn may compile a script, pass its arguments, run it and roll it back. Each phase gets the script's time limit."""
UNANNOUNCED_MS_MAX: Final = 3000.0
"""How long heartbeats are resent in a turn that does not call `pulse`."""
BUSY_MS: Final = 2000.0
"""The leader counts as busy for this long after it has said so."""

Resend = Callable[[dict[int, bytes]], None]
"""Writes one frame to each of the given links at once. It must not call the node."""


class LongTurns:
    """Sends the pulses and tracks the cooldown, which lasts until `cooldown_until_ms` at the latest."""

    def __init__(
        self, node: NodeContext, sessions: Sessions, read_barriers: ReadBarriers, peers: Peers, resend: Resend
    ) -> None:
        self.cooldown_until_ms = -inf
        self._node = node
        self._sessions = sessions
        self._turn = node.turn
        self._peers = peers
        self._raft = peers.raft
        self._resend = resend
        self._timed_turn = self._long_turn = -1  # the last turns in which `pulse` was called, and in which it sent
        self._began_s = self._due_s = self._began_ms = 0.0
        self._heartbeats: dict[int, bytes] = {}
        self._counted_ms = self._turn.now_ms  # Deadlines have been extended for the long work before this time.
        self._told_ms = 0  # the part of the long turn that its pulses have reported
        self._halfway_seq = -1  # the applied seq at the last sweep, if the node was in the middle of a change then
        self._leader_busy_ms = -inf  # when the leader last sent `Busy`
        self._leader: Leader | None = None  # the leadership to which the cooldown belongs
        self._read_barriers = read_barriers
        self._barrier = NO_BARRIER  # the one that ends the cooldown

    def pulse(self) -> None:
        """Resend the last heartbeats once per heartbeat interval. This may be called in the middle of a command.

        Safety: apart from `Busy`, it only duplicates messages that were already sent, and it changes no other state of
        the node. A duplicate carries an old read round, so it cannot confirm a newer read.

        Safety: it stops once the turn has outlasted any script. Otherwise a bug that loops here would keep a stuck
        leader in place and disable the watchdog."""
        now_s, config = self._turn.stopwatch(), self._node.config
        if self._timed_turn != self._turn.number:
            self._began_s, self._began_ms, self._told_ms = now_s, self._turn.now_ms, 0
            self._heartbeats = self._peers.sent_heartbeats.copy()
            self._due_s = now_s + config.heartbeat_ms / 2000  # The last heartbeat is half an interval old on average.
            self._timed_turn = self._turn.number  # This comes last, because it lets the other thread in.
        elif now_s >= self._due_s:
            self._due_s = now_s + config.heartbeat_ms / 1000
            self._long_turn = self._turn.number
            elapsed_ms = int((now_s - self._began_s) * 1000)
            if elapsed_ms <= SCRIPT_PHASES * elapsed_limit_ms(config.script_time_max_ms):
                busy = wire.encode(Busy(max(0, elapsed_ms - self._told_ms)))
                self._told_ms = elapsed_ms
                listeners = self._waiting_links()
                self._resend({id: data + busy if id in listeners else data for id, data in self._heartbeats.items()})

    def pulse_from_thread(self, now_ms: float) -> None:
        """Keep the heartbeats going while another thread takes a turn.

        Safety: a turn that has not called `pulse` may be stuck, so it keeps a leader in place only briefly."""
        if self._timed_turn == self._turn.number:
            self.pulse()
        elif self._node.config.heartbeat_ms / 2 <= now_ms - self._turn.now_ms <= UNANNOUNCED_MS_MAX:
            self._resend(self._peers.sent_heartbeats.copy())

    def _waiting_links(self) -> list[int]:
        """Return the control links to the members that wait for this one and understand `Busy`."""
        return [
            link.id
            for link in list(self._peers.links.dialed.values())  # The pulse thread needs a copy.
            if link.channel == wire.CONTROL
            and self._depends_on(link.peer)
            and link.info.supported >= versions.LONG_WORK_MESSAGES
        ]

    def _depends_on(self, peer: str) -> bool:
        """Whether one of the two is the leader. Each then needs the other to finish a request."""
        return self._raft.leader in (peer, self._raft.id)

    def begin_turn(self) -> None:
        """Extend the deadlines if the last turn was long. Call this before anything can time out."""
        self._peers.begin_turn()
        if self._long_turn == self._turn.number - 1:
            self._extend_deadlines(self._began_ms, self._told_ms)

    def sweep(self) -> None:
        """Extend the deadlines if the node has been in the middle of the same change since the last sweep."""
        applier = self._node.applier
        seq = applier.applied_seq if applier.is_halfway else -1
        if 0 <= seq == self._halfway_seq:
            self._extend_deadlines(self._counted_ms, 0)
        self._halfway_seq, self._counted_ms = seq, self._turn.now_ms

    def _extend_deadlines(self, since_ms: float, told_ms: int) -> None:
        self._counted_ms = self._turn.now_ms
        ms = self._turn.now_ms - since_ms
        self._sessions.deadlines.extend(ms)
        if ms > told_ms:
            for link_id in self._waiting_links():
                self._turn.outputs.link_writes.append((link_id, wire.encode(Busy(int(ms) - told_ms))))

    def on_busy(self, peer: str, busy: Busy) -> None:
        if peer == self._raft.leader:
            self._leader_busy_ms = self._turn.now_ms
        if self._depends_on(peer):
            self._sessions.deadlines.extend(float(busy.duration_ms))

    @property
    def is_leader_busy(self) -> bool:
        """Whether this node follows a leader that may not be reading its links."""
        return self._turn.now_ms - self._leader_busy_ms < BUSY_MS

    @property
    def is_cooling_down(self) -> bool:
        return self._leader is not None

    def end_turn(self, batch_due_ms: float) -> None:
        """Start or end the cooldown. `batch_due_ms` is when the open batch will be proposed, or infinity.

        The cooldown ends only here, so that the replies of this turn are sent before the next script starts."""
        turn, raft, leader = self._turn, self._raft, self._leader
        if leader is None:
            if self._long_turn == turn.number and raft.leading is not None:
                self._leader, self._barrier = raft.leading, self._read_barriers.request()
                self.cooldown_until_ms = inf  # The next turn sets it, because `now_ms` is from before the script.
                turn.outputs.wants_turn = True
            return
        self.cooldown_until_ms = min(self.cooldown_until_ms, turn.now_ms + raft.options.election_timeout_ms)
        is_written = raft.commit_seq == raft.durable_seq == raft.index.last_seq and batch_due_ms == inf
        is_done = is_written and (self._barrier.is_confirmed or self._barrier.is_canceled)
        if is_done or raft.leading is not leader or turn.now_ms >= self.cooldown_until_ms:
            self._leader, self.cooldown_until_ms = None, -inf
            turn.outputs.wants_turn = True
