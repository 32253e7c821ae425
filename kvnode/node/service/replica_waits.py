"""WAIT on the leader: count the followers that have acknowledged the client's last write."""

from __future__ import annotations

from math import inf

from kvnode.node.context import NodeContext
from kvnode.node.sessions.session import PendingReply
from kvnode.node.sessions.sessions import Sessions
from kvnode.reply import CommandError
from kvnode.store.execution.arguments import parse_int64


class ReplicaWaits:
    def __init__(self, node: NodeContext, sessions: Sessions) -> None:
        self._node = node
        self._sessions = sessions
        self.pending: list[tuple[PendingReply, int, int, float]] = []  # (reply, followers required, seq, end)

    def start(self, pending: PendingReply) -> None:
        """Start `WAIT numreplicas timeout`. The timeout is in milliseconds, and 0 means no timeout."""
        self._node.stats.of("WAIT").calls += 1
        (command,) = pending.commands
        try:
            count, timeout_ms = parse_int64(command[1]), parse_int64(command[2])
            if timeout_ms < 0:
                raise CommandError("ERR timeout is negative")
        except CommandError as error:
            self._sessions.answer(pending, error)
            return
        end_ms = self._node.turn.now_ms + timeout_ms if timeout_ms else inf
        self._sessions.deadlines.allow_until(pending, end_ms)  # It applies if WAIT is retried on the next leader.
        self.pending.append((pending, count, pending.session.last_write_seq, end_ms))
        self.check()

    def check(self) -> None:
        """Reply to each WAIT that has reached its count or timed out."""
        leader = self._node.raft.leading
        waiting, self.pending = self.pending, []
        if leader is None:
            return  # they were requeued when this node lost leadership
        for pending, count_wanted, seq, end_ms in waiting:
            if not pending.is_wanted:
                continue
            count = sum(progress.voting and progress.match_seq >= seq for progress in leader.progress.values())
            if count >= count_wanted or self._node.turn.now_ms >= end_ms:
                self._sessions.deadlines.renew(pending.session)
                self._sessions.answer(pending, count)
            else:
                self.pending.append((pending, count_wanted, seq, end_ms))
