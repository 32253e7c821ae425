"""How an incarnation of a node ends before its process does: it is set aside, or has a checkpoint to install. The log
is then opened anew.

Safety: From now on this node takes part in nothing. What is on its way to the disk stays in front of a cut; what was to
leave for other members does not leave; what clients have asked is not left open, nor what other members have forwarded.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvnode.node.checkpoints.transfer import CheckpointReceiver
from kvnode.node.disk_ops import SetAsideLog
from kvnode.node.service.scheduler import Scheduler
from kvnode.node.sessions.sessions import Sessions
from kvnode.node.wire import Behind

INTERVAL_MS: Final = 1000.0
"""A node that has set itself aside waits for its disk alone."""
INSTALLS: Final = "LOADING this node installs a checkpoint of another member; the command was not applied"
SET_ASIDE: Final = "CLUSTERDOWN this node sets itself aside: its log is not the cluster's; the command was not applied"


class Restart:
    """`is_over`: this incarnation is, but for its disk."""

    def __init__(
        self, sessions: Sessions, receiving: CheckpointReceiver, scheduler: Scheduler, follow: Callable[[], object]
    ) -> None:
        """`follow`: let the node see that it does not lead any more."""
        self.is_over = False
        self._turn = sessions.turn
        self._raft = sessions.raft
        self._sessions = sessions
        self._receiving = receiving
        self._scheduler = scheduler
        self._follow = follow

    def set_aside(self, after_seq: int, reason: str) -> None:
        """See divergence.py."""
        fields: dict[str, object] = {"after_seq": after_seq, "reason": reason}
        self._turn.log_event("error", "set aside: this log is not the cluster's", fields)
        self._leave(SET_ASIDE)
        self._turn.outputs.disk.append(SetAsideLog(after_seq, reason))

    def on_set_aside(self, after_seq: int) -> None:
        self._turn.log_event("warning", "records cut, kept in discarded/", {"after_seq": after_seq})
        self._turn.outputs.restart = True

    def on_behind(self, peer: str, behind: Behind) -> None:
        """Safety: What is committed here is in that leader's log, or in its checkpoint; else the two logs differ."""
        raft = self._raft
        if peer == raft.leader and behind.term == raft.term and raft.commit_seq < behind.seq:
            self._receiving.begin(behind.seq, "the logs of others begin later")

    def on_received(self, seq: int) -> None:
        """The next start installs it."""
        self._leave(INSTALLS)
        self._turn.outputs.restart = True

    def _leave(self, answer: str) -> None:
        turn = self._turn
        turn.budget = 1 << 30  # this is its last turn
        self._raft.set_aside()
        self._follow()
        for session in self._sessions.all():
            self._sessions.answer_for_good(session, answer)
        turn.outputs.link_writes.clear()
        self._scheduler.send_outcomes()
        self.is_over = True
