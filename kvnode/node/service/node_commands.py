"""Runs session commands on a node, with their statistics and in the order of the session's replies."""

from __future__ import annotations

from collections.abc import Generator
from typing import Final

from kvnode.node.commands.connection import LATER, NOTHING
from kvnode.node.commands.host import NodeHost
from kvnode.node.commands.scripts import replicated
from kvnode.node.commands.table import answer
from kvnode.node.leader_transfer import LeaderTransfer
from kvnode.node.service.reads import Reads
from kvnode.node.sessions.session import RequestBatch, Session
from kvnode.node.sessions.sessions import Sessions
from kvnode.node.slow_log import SlowLog
from kvnode.node.status import NodeStatus
from kvnode.reply import CommandError, Reply
from kvnode.scripting.scripts import Scripts
from kvnode.store.commands.spec import CommandSpec, Reading

COSTS: Final = {"CLIENT|KILL": 250, "CLIENT|LIST": 250, "COMMAND|INFO": 250, "CONFIG|GET": 1_000, "INFO": 25}
"""Worst-case costs, charged to the turn's budget (see sessions/session.py). They limit the long replies per turn."""


class NodeCommands:
    def __init__(
        self, sessions: Sessions, reads: Reads, slow_log: SlowLog, status: NodeStatus, transfer: LeaderTransfer
    ) -> None:
        self._sessions = sessions
        self._turn = sessions.turn
        self._reads = reads
        self._slow_log = slow_log
        self.host = NodeHost(sessions, slow_log, status, transfer)
        config, evaluation = sessions.config, sessions.applier.evaluation
        clocks = sessions.stats.clock, evaluation.stopwatch, evaluation.pulse
        evaluation.scripts = Scripts(config.script_time_max_ms, config.script_memory_bytes_max, *clocks)
        evaluation.keyspace.on_script_flush = evaluation.scripts.flush
        self.host.apply_settings()

    def run(self, session: Session, batch: RequestBatch, spec: CommandSpec) -> None:
        """Evaluate the batch's next command, or replace it with an internal one for the caller to run."""
        command = batch.commands[batch.position]
        internal = replicated(self.host.store, session, spec.name, command)
        if internal is not None:
            batch.commands[batch.position] = internal
            return
        pending = self._sessions.start(session, batch)
        stats, cost = self._sessions.stats, COSTS.get(spec.name, 0)
        self._turn.budget -= cost
        began = stats.clock() if cost else 0.0
        reply: Reply | Reading
        try:
            reply = answer(self.host, session, spec, command)
        except CommandError as error:
            reply = error
            stats.refused(command)
        if cost and not isinstance(reply, Generator):
            self._slow_log.took(session, command, stats.clock() - began)
        elif not isinstance(reply, Generator):
            stats.of(spec.name).calls += 1
        if reply is NOTHING:
            pending.replies, pending.conditions = [b""], 0
            self._sessions.release(session)
        elif isinstance(reply, Generator):
            self._reads.start_long(pending, reply, sees_keys=spec.name == "DEBUG|DIGEST")
        elif reply is not LATER:
            self._sessions.answer(pending, reply)
