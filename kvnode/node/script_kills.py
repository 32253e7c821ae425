"""Decides which script a kill applies to, at the leader and at its followers.

Only the leader runs scripts. A long one calls `poll` at intervals, with which the runtime looks for kills, and it is
announced to the followers. A follower answers its client's kill when the leader reports how that run has ended.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvnode import log_events, versions
from kvnode.node.context import NodeContext
from kvnode.node.long_turns import Resend
from kvnode.node.peers import wire
from kvnode.node.peers.peers import Peers
from kvnode.node.protocol.script_kill import KillScript, ScriptEnded, ScriptRunning
from kvnode.node.sessions.session import PendingReply
from kvnode.node.sessions.sessions import UNKNOWN, Sessions
from kvnode.reply import OK, CommandError, Reply
from kvnode.scripting.stopped_calls import ScriptStopped

NOT_BUSY: Final = "NOTBUSY No scripts in execution right now."


def _command_for(script: ScriptRunning) -> str:
    return "FUNCTION KILL" if script.is_function else "SCRIPT KILL"


def _killable(script: ScriptRunning | None, is_function: bool) -> ScriptRunning:
    """Safety: As in Redis, each command kills only its own kind, because a user may be allowed only one of them."""
    if script is None:
        raise CommandError(NOT_BUSY)
    if script.is_function != is_function:
        raise CommandError(f"BUSY the leader is running a script that only {_command_for(script)} can stop")
    return script


class ScriptKills:
    """Tracks the script that can be killed, and the requests to kill it.

    `poll` may call `kill_own` and `on_kill` in the middle of a turn."""

    def __init__(
        self, node: NodeContext, sessions: Sessions, peers: Peers, poll: Callable[[], None], send_now: Resend
    ) -> None:
        self.poll = poll
        self.send_now = send_now
        self.is_polling = False
        self._node = node
        self._sessions = sessions
        self._peers = peers
        self._last_run = node.nonces.request
        self._own: ScriptRunning | None = None  # the long script that this node is in the middle of
        self._killer = ""  # who has killed it, if anyone
        self._leaders: ScriptRunning | None = None  # the script that the leader has announced
        self._announcer = ""
        self._announced_ms = 0.0
        self._waiting: list[PendingReply] = []  # the kills of that script

    def message_handlers(self) -> dict[type, Callable[..., object]]:
        return {ScriptRunning: self._on_running, KillScript: self.on_kill, ScriptEnded: self._on_ended}

    def running_kind(self) -> str:
        """Return "script" or "function" if the leader is known to be running a long one, and otherwise ""."""
        running = self._own or self._leaders
        return "" if running is None else "function" if running.is_function else "script"

    # The leader

    def on_long_script(self, name: bytes, is_function: bool) -> None:
        """The running script calls this at intervals. Raises ScriptStopped if it has been killed.

        Safety: The first poll precedes the run, because a kill that has been waiting may be for an earlier script."""
        self.is_polling = True
        self.poll()
        self.is_polling = False
        if self._own is None:
            self._last_run += 1
            self._own, self._killer = ScriptRunning(self._last_run, is_function), ""
        if self._killer:
            self._node.turn.log_event("warning", log_events.SCRIPT_KILLED, script=name.decode(), by=self._killer)
            raise ScriptStopped(f"ERR Script killed by user with {_command_for(self._own)}, and rolled back")
        self._announce(self._own)

    def on_long_script_end(self) -> None:
        if self._own is not None:
            self._announce(ScriptEnded(self._own.run, bool(self._killer)))
            self._own = None

    def _announce(self, message: ScriptRunning | ScriptEnded) -> None:
        """Only a link that has carried a heartbeat is sure to have nothing queued that must come first."""
        if self._node.keyspace.version >= versions.SCRIPT_KILL:
            self.send_now(dict.fromkeys(self._peers.sent_heartbeats, wire.encode(message)))

    def kill_own(self, is_function: bool, killer: str) -> None:
        """Have this node's script stop when `poll` returns. Raises CommandError."""
        _killable(self._own, is_function)
        self._killer = killer

    def on_kill(self, peer: str, kill: KillScript) -> None:
        """Safety: A kill applies only to the run that it names, so a late one cannot stop the next script."""
        if self._own is not None and self._own.run == kill.run:
            self._killer = f"a client of {peer}"

    # A follower

    def kill_leaders(self, is_function: bool, pending: PendingReply) -> None:
        """Ask the leader to kill its script, and answer `pending` later. Raises CommandError."""
        if self._node.keyspace.version < versions.SCRIPT_KILL:
            raise CommandError(f"{NOT_BUSY} Below cluster version {versions.SCRIPT_KILL}, only the leader can tell.")
        self._peers.send(self._announcer, KillScript(_killable(self._leaders, is_function).run))
        self._waiting.append(pending)

    def _on_running(self, peer: str, running: ScriptRunning) -> None:
        if peer == self._node.raft.leader:
            if running != self._leaders:
                self._finish(CommandError(UNKNOWN))
            self._leaders, self._announcer, self._announced_ms = running, peer, self._node.turn.now_ms

    def _on_ended(self, peer: str, ended: ScriptEnded) -> None:
        if self._leaders is not None and self._leaders.run == ended.run:
            self._finish(OK if ended.was_killed else CommandError(NOT_BUSY))

    def sweep(self) -> None:
        """Forget the stopped calls that may run again, and a script whose leader is lost."""
        self._node.evaluation.host.scripts.stopped.sweep(self._node.turn.now_ms)
        if self._leaders is not None:
            is_silent = self._node.turn.now_ms - self._announced_ms > self._node.config.request_timeout_ms
            if is_silent or self._node.raft.leader != self._announcer:
                self._finish(CommandError(UNKNOWN))

    def _finish(self, reply: Reply) -> None:
        waiting, self._waiting, self._leaders = self._waiting, [], None
        for pending in waiting:
            if pending.is_wanted:
                self._sessions.answer(pending, reply)
