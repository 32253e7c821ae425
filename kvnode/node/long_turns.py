"""Keeps the cluster stable when a script blocks the event loop for longer than a heartbeat interval.

During such a long turn, `pulse` resends the node's last heartbeats, or a follower's last heartbeat reply. The script
calls `pulse`, and so does a thread of the runtime. A frozen process sends nothing and is replaced as usual.

A long turn also delays its own records, messages and replies until it ends. The leader therefore follows it with a
cooldown, in which it runs no commands and times nothing out. The cooldown ends when that work is durable, committed and
confirmed, or after an election timeout. Without it, the delay would look like a stalled disk or a lost request, and
each step of a write would have to wait for another script.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Final

from kvnode.config import Config
from kvnode.node.peers import Peers
from kvnode.node.turn import Turn
from kvnode.raft.leader import Leader
from kvnode.scripting.clock import ELAPSED_MS_MIN, elapsed_limit_ms

SCRIPT_PHASES: Final = 4
"""A turn may compile a script, pass its arguments, run it and roll it back. Each phase gets the script's time limit."""

Resend = Callable[[dict[int, bytes]], None]
"""Writes one frame to each of the given links at once. It must not call the node."""


def extra_wait_ms(config: Config) -> float:
    """Return how much longer than with the default limit a script may keep the leader from reading its links.

    Rolling a script back may take as long as running it."""
    return 2 * (elapsed_limit_ms(config.script_time_max_ms) - ELAPSED_MS_MIN)


class LongTurns:
    """Sends the pulses and tracks the cooldown, which lasts until `cooldown_until_ms` at the latest."""

    def __init__(
        self, config: Config, turn: Turn, peers: Peers, stopwatch: Callable[[], float], resend: Resend
    ) -> None:
        self.cooldown_until_ms = -inf
        self._config = config
        self._turn = turn
        self._peers = peers
        self._raft = peers.raft
        self._stopwatch = stopwatch
        self._resend = resend
        self._timed_turn = self._long_turn = -1  # the last turns in which `pulse` was called, and in which it sent
        self._began_s = self._due_s = 0.0
        self._heartbeats: dict[int, bytes] = {}
        self._leader: Leader | None = None  # the leadership to which the cooldown belongs
        self._ticket = 0  # the read round that ends the cooldown

    def pulse(self) -> None:
        """Resend the last heartbeats once per heartbeat interval. This may be called in the middle of a command.

        Safety: it only duplicates messages that were already sent, and changes no other state of the node. A duplicate
        carries an old read round, so it cannot confirm a newer read.

        Safety: it stops once the turn has outlasted any script. Otherwise a bug that loops here would keep a stuck
        leader in place and disable the watchdog."""
        now_s, config = self._stopwatch(), self._config
        if self._timed_turn != self._turn.number:
            self._timed_turn, self._began_s = self._turn.number, now_s
            self._heartbeats = self._peers.sent_heartbeats.copy()  # `end_turn` adds some that are not sent yet.
            self._due_s = now_s + config.heartbeat_ms / 2000  # The last heartbeat is half an interval old on average.
        elif now_s >= self._due_s:
            self._due_s = now_s + config.heartbeat_ms / 1000
            self._long_turn = self._turn.number
            if (now_s - self._began_s) * 1000 <= SCRIPT_PHASES * elapsed_limit_ms(config.script_time_max_ms):
                self._resend(self._heartbeats)

    @property
    def has_run_script(self) -> bool:
        """Whether `pulse` has been called in this turn. Only then may another thread call it."""
        return self._timed_turn == self._turn.number

    @property
    def is_cooling_down(self) -> bool:
        return self._leader is not None

    def end_turn(self, batch_due_ms: float) -> None:
        """Start or end the cooldown. `batch_due_ms` is when the open batch will be proposed, or infinity.

        The cooldown ends only here, so that the replies of this turn are sent before the next script starts."""
        self._peers.end_turn()
        turn, raft, leader = self._turn, self._raft, self._leader
        if leader is None:
            if self._long_turn == turn.number and raft.leading is not None:
                self._leader, self._ticket = raft.leading, raft.read() or 0
                self.cooldown_until_ms = inf  # The next turn sets it, because `now_ms` is from before the script.
                turn.outputs.wants_turn = True
            return
        self.cooldown_until_ms = min(self.cooldown_until_ms, turn.now_ms + raft.options.election_timeout_ms)
        is_written = raft.commit_seq == raft.durable_seq == raft.index.last_seq and batch_due_ms == inf
        is_done = is_written and leader.read_index.confirmed >= self._ticket
        if is_done or raft.leading is not leader or turn.now_ms >= self.cooldown_until_ms:
            self._leader, self.cooldown_until_ms = None, -inf
            turn.outputs.wants_turn = True
