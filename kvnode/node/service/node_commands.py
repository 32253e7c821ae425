"""Session commands on a running node. Adds the handlers that need node state, statistics and reply ordering."""

from __future__ import annotations

from collections.abc import Generator, Mapping
from typing import Any, ClassVar, Final

from kvnode.node import info
from kvnode.node.service.reads import Reads
from kvnode.node.service.script_commands import ScriptCommands
from kvnode.node.service.session_commands import NOTHING, CommandContext, Handler, SessionCommands
from kvnode.node.sessions.session import Command, RequestBatch, Session
from kvnode.node.sessions.sessions import Sessions
from kvnode.node.slow_log import SlowLog
from kvnode.node.status import NodeStatus
from kvnode.reply import OK, CommandError, Reply, Status
from kvnode.scripting.scripts import Scripts
from kvnode.store.commands.arguments import syntax_error
from kvnode.store.commands.spec import CommandSpec, Reading
from kvnode.store.digest import digest
from kvnode.store.view import View

COSTS: Final = {"CLIENT|KILL": 250, "CLIENT|LIST": 250, "COMMAND|INFO": 250, "CONFIG|GET": 1_000, "INFO": 25}
"""Worst-case costs, charged to the turn's budget (see sessions/session.py). They limit the long replies per turn."""


class NodeCommands(SessionCommands):
    def __init__(self, sessions: Sessions, reads: Reads, slow_log: SlowLog, status: NodeStatus) -> None:
        self._sessions = sessions
        self._turn = sessions.turn
        self._reads = reads
        self._slow_log = slow_log
        self._status = status
        config, evaluation = sessions.config, sessions.applier.evaluation
        clocks = sessions.stats.clock, evaluation.stopwatch, evaluation.pulse
        self._scripts = evaluation.scripts = Scripts(config.script_time_max_ms, config.script_memory_bytes_max, *clocks)
        evaluation.memory_limit.bytes_max = config.maxmemory
        sessions.applier.keyspace.on_script_flush = self._scripts.flush
        self.script_commands = ScriptCommands(sessions)

    def context(self) -> CommandContext:
        return CommandContext(
            self._sessions.config, self._turn.now_ms, self._turn.wall_ms, self._status.replication_info()
        )

    def sessions(self) -> Mapping[int, Session]:
        return self._sessions.clients

    def sections(self, wanted: set[str]) -> Mapping[str, info.Fields]:
        return self._status.sections()

    def close_when_answered(self, session: Session) -> None:
        self._sessions.close_when_answered(session)
        if session.is_backed_up:
            self._turn.outputs.client_aborts += (session.id,)

    def run(self, session: Session, batch: RequestBatch, spec: CommandSpec) -> None:
        """Evaluate the batch's next command, or replace it with an internal one for the caller to run."""
        command = batch.commands[batch.position]
        replicated = self.script_commands.replicated(session, spec.name, command)
        if replicated is not None:
            batch.commands[batch.position] = replicated
            return
        pending = self._sessions.start(session, batch)
        stats, cost = self._sessions.stats, COSTS.get(spec.name, 0)
        self._turn.budget -= cost
        began = stats.clock() if cost else 0.0
        reply: Reply | Reading
        try:
            reply = self.reply(session, spec, command)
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
        else:
            self._sessions.answer(pending, reply)

    def _bgsave(self, session: Session, args: Command) -> Reply:
        if args[1:] and (len(args) > 2 or args[1].upper() != b"SCHEDULE"):
            raise syntax_error()
        reason = self._status.checkpoints.want()
        if reason is not None:
            raise CommandError(f"CLUSTERDOWN {reason}; no checkpoint was created")
        return Status("Background saving started")

    def _config_set(self, session: Session, args: Command) -> Reply:
        reply = super()._config_set(session, args)
        self._scripts.set_time_max(self._sessions.config.script_time_max_ms)
        self._sessions.applier.evaluation.memory_limit.bytes_max = self._sessions.config.maxmemory
        return reply

    def _memory_stats(self, session: Session, args: Command) -> Reply:
        """MEMORY STATS, with the subset of Redis's fields that kvnode tracks."""
        memory: dict[str, Any] = dict(info.memory(self._sessions.config))
        return {
            "peak.allocated": memory["used_memory_peak"],
            "total.allocated": memory["used_memory"],
            "keys.count": len(self._sessions.applier.keyspace),
            "dataset.bytes": self._sessions.applier.keyspace.db.memory,
        }

    def _reset_statistics(self, session: Session, args: Command) -> Reply:
        self._sessions.stats.reset()
        return OK

    handlers: ClassVar[dict[str, Handler]] = SessionCommands.handlers | {
        "BGSAVE": _bgsave,
        "CONFIG|RESETSTAT": _reset_statistics,
        "CONFIG|SET": _config_set,
        "DEBUG|DIGEST": lambda self, session, args: digest(View(self._sessions.applier.keyspace)),
        "LASTSAVE": lambda self, session, args: int(self._status.checkpoints.folded_wall_ms / 1000),
        "LATENCY|DOCTOR": lambda self, session, args: self._slow_log.doctor(),
        "LATENCY|HISTOGRAM": lambda self, session, args: {},
        "LATENCY|HISTORY": lambda self, session, args: self._slow_log.history(args),
        "LATENCY|LATEST": lambda self, session, args: self._slow_log.latest(),
        "LATENCY|RESET": lambda self, session, args: self._slow_log.forget(args),
        "MEMORY|STATS": _memory_stats,
        "SCRIPT|EXISTS": lambda self, session, args: self.script_commands.exists(session, args),
        "SCRIPT|FLUSH": lambda self, session, args: self.script_commands.flush(session, args),
        "SCRIPT|LOAD": lambda self, session, args: self.script_commands.load(session, args),
        "SLOWLOG|GET": lambda self, session, args: self._slow_log.get(args),
        "SLOWLOG|LEN": lambda self, session, args: self._slow_log.length(),
        "SLOWLOG|RESET": lambda self, session, args: self._slow_log.reset(),
    }
