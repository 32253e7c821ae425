"""Keeps the clients of SAVE waiting until this node has a checkpoint with every write that was acknowledged before."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Final

from kvnode.net.requests import Requests
from kvnode.node.checkpoints import Checkpoints
from kvnode.node.sessions.session import Attempt, PendingReply, RequestBatch, Session
from kvnode.node.sessions.sessions import Sessions
from kvnode.reply import OK, CommandError, Reply

ASK_AGAIN_MS: Final = 1_000.0
"""A request for a checkpoint gets no reply, and is lost if the leader changes."""


@dataclass(slots=True)
class _Save:
    """`seq` is what the checkpoint must cover, once that is known. `failures` counts the earlier failed checkpoints."""

    pending: PendingReply
    failures: int
    seq: int = 0
    asked_ms: float = -inf
    why_not: str = "there is no leader"


class Saves:
    def __init__(self, sessions: Sessions, checkpoints: Checkpoints) -> None:
        self._sessions = sessions
        self._turn = sessions.turn
        self._checkpoints = checkpoints
        self._saves: list[_Save] = []

    def start(self, pending: PendingReply) -> None:
        """A linearizable read comes first, because this node may lag."""
        save = _Save(pending, self._turn.incidents.checkpoints_failed)
        self._saves.append(save)
        read = Attempt(Session(0, "save", Requests(), self._turn.now_ms))
        read.batches.append(RequestBatch([[b"EXISTS", b""]], pending.deadline_ms, 0))
        read.on_done = partial(self._on_read, save)
        self._sessions.take_attempt(read)

    def _on_read(self, save: _Save, read: Attempt) -> None:
        if read.reply.startswith(b":"):
            save.seq, save.why_not = self._sessions.known_seq, ""

    def sweep(self) -> None:
        self._saves = [save for save in self._saves if save.pending.conditions and not save.pending.session.is_gone]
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
        if sessions.applier.checkpoint_seq < save.seq and now_ms >= save.asked_ms + ASK_AGAIN_MS:
            save.asked_ms, save.why_not = now_ms, self._checkpoints.want() or ""
        if save.seq and self._checkpoints.is_folding:
            pending.session.postpone(now_ms + sessions.config.request_timeout_ms, pending)
        if now_ms < pending.deadline_ms:
            return None
        reason = save.why_not or "the checkpoint did not start in time (see `kvnode status`)"
        return CommandError(f"CLUSTERDOWN {reason}; no checkpoint was created")
