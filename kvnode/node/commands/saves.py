"""Keeps the clients of SAVE waiting until this node has a checkpoint with every write that was acknowledged before."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Final

from kvnode.node.checkpoints import Checkpoints
from kvnode.node.context import NodeContext
from kvnode.node.sessions.session import Attempt, PendingReply
from kvnode.node.sessions.sessions import Sessions
from kvnode.reply import OK, CommandError, Reply

ASK_AGAIN_MS: Final = 1_000.0
"""A request for a checkpoint gets no reply, and is lost if the leader changes."""


@dataclass(slots=True)
class _Save:
    """A client that waits in SAVE.

    `seq` is what the checkpoint must cover, once that is known. `failures` counts the earlier failed checkpoints."""

    pending: PendingReply
    failures: int
    seq: int = 0
    asked_ms: float = -inf
    why_not: str = "there is no leader"


class Saves:
    def __init__(self, node: NodeContext, sessions: Sessions, checkpoints: Checkpoints) -> None:
        self._node = node
        self._sessions = sessions
        self._turn = node.turn
        self._checkpoints = checkpoints
        self._saves: list[_Save] = []

    def start(self, pending: PendingReply) -> None:
        """A linearizable read comes first, because this node may lag."""
        save = _Save(pending, self._turn.incidents.checkpoints_failed)
        self._saves.append(save)
        self._sessions.run_own("save", 0, [[b"EXISTS", b""]], pending.deadline_ms, partial(self._on_read, save))

    def _on_read(self, save: _Save, read: Attempt) -> None:
        if read.reply.startswith(b":"):
            save.seq, save.why_not = self._sessions.known_seq, ""

    def sweep(self) -> None:
        self._saves = [save for save in self._saves if save.pending.is_wanted]
        for save in self._saves:
            if (reply := self._advance(save)) is not None:
                self._sessions.answer(save.pending, reply)

    def _advance(self, save: _Save) -> Reply:
        """Return the reply, or None if the client keeps waiting. The time for writing a checkpoint is not limited."""
        sessions, now_ms, pending = self._sessions, self._turn.now_ms, save.pending
        if 0 < save.seq <= self._checkpoints.seq:
            self._checkpoints.renew()
            return OK
        if sessions.is_draining:
            return CommandError("CLUSTERDOWN this node is shutting down; the checkpoint may still be created")
        if self._turn.incidents.checkpoints_failed > save.failures:
            return CommandError("ERR the checkpoint failed; this node's server log has the reason")
        if self._node.applier.checkpoint_seq < save.seq and now_ms >= save.asked_ms + ASK_AGAIN_MS:
            save.asked_ms, save.why_not = now_ms, self._checkpoints.want() or ""
        if save.seq and self._checkpoints.is_folding:
            sessions.deadlines.renew(pending.session, pending)
        if now_ms < pending.deadline_ms:
            return None
        reason = save.why_not or "the checkpoint did not start in time (see `kvnode status`)"
        return CommandError(f"CLUSTERDOWN {reason}; no checkpoint was created")
