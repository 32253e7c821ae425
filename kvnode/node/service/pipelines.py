"""Rewrites a pipeline so that its transactions, PINGs and ECHOs share a commit with the commands before them.

    MULTI, SET a 1, EXEC, PING    becomes    (OK), (QUEUED), EXEC of [SET a 1], (PONG)

The parentheses mark placeholders. Each command becomes exactly one, so replies are counted, logged and retried as in
any pipeline. The connection never enters MULTI, so a command that runs again cannot end up inside the transaction.
Whatever is not rewritten waits for the earlier replies, and then runs as usual.
"""

from __future__ import annotations

from typing import Final

from kvnode import versions
from kvnode.net.replies import encode
from kvnode.node.commands.host import NodeHost
from kvnode.node.sessions.placeholders import PLACEHOLDER, placeholder
from kvnode.node.sessions.requests import QUEUED, RequestBatch, Transaction
from kvnode.node.sessions.session import ClientSession, Session
from kvnode.store.command_table import resolve, try_resolve
from kvnode.store.commands.scripts import LOAD, is_eval, sha_in
from kvnode.store.commands.transactions import ANSWERED, commands_in, pack
from kvnode.store.execution.spec import READ, SESSION, WRITE, Command, CommandSpec
from kvnode.store.table import memory_to_read

ECHOES: Final = ("PING", "ECHO")
ECHO_BYTES_MAX: Final = 1024
"""A longer message is not worth sending to the leader, which may have to log it."""
COMMANDS_MAX: Final = 5_000
"""The commands that are examined at once."""
COMMANDS_PER_UNIT: Final = 4
"""Examining this many costs one unit of the turn's budget."""
LEADING_READS_MAX: Final = 64
LEADING_BYTES_MAX: Final = 16 * 1024
"""A follower serves more or larger reads itself, because the leader logs the replies that precede a write."""


class Pipelines:
    def __init__(self, host: NodeHost) -> None:
        self._host = host
        self._node = host.node
        self._sessions = host.sessions

    def _may_rewrite(self, session: Session) -> bool:
        """Safety: Even a leader needs the cluster version, because it may have to forward the commands to the next one.

        Safety: A rewritten EXEC would ignore a WATCH. With tracking, PING must wait for invalidations."""
        return (
            isinstance(session, ClientSession)
            and self._node.keyspace.version >= versions.PLACEHOLDERS
            and not session.watch
            and session.tracker is None
            and session.subscriber is None
            and not self._sessions.are_paused
        )

    def leads_to_write(self, session: Session, batch: RequestBatch) -> bool:
        """Whether the next commands are a few small reads that can go to the leader with a write or transaction."""
        keyspace, size = self._node.keyspace, 0
        for command in batch.commands[batch.position : batch.position + LEADING_READS_MAX + 1]:
            spec = try_resolve(command)
            if spec is None or _ends_run(session, spec, command):
                break
            if spec.kind is WRITE or spec.name == "MULTI":
                return size <= LEADING_BYTES_MAX and self._may_rewrite(session)
            if len(command) > LEADING_READS_MAX or self._node.applier.is_halfway:
                break
            for key in spec.keys_of(command):
                size += memory_to_read(keyspace.lookup_in(session.database, key))
        return False

    def rewrite(self, session: Session, batch: RequestBatch, wanted: int) -> bool:
        """Rewrite the batch's next run of commands. Return whether the one at `wanted` has become a placeholder."""
        commands, at = batch.commands, batch.position
        before, end = commands[wanted], min(len(commands), at + COMMANDS_MAX)
        if (spec := try_resolve(before)) is None or not _is_rewritable(spec, before) or not self._may_rewrite(session):
            return False
        may_lack_scripts = session.scripts.has_evicted
        while at < end:
            spec = try_resolve(commands[at])
            if spec is None or _ends_run(session, spec, commands[at]):
                break
            if spec.name == "MULTI":
                queued = self._queued_after(session, commands, at, end)
                # Safety: Only transactions.py aborts a transaction whose script has been evicted.
                if queued is None or (may_lack_scripts and any(map(sha_in, queued))):
                    break
                replies = [placeholder(commands[at], b"+OK\r\n"), *[placeholder(each, QUEUED.data) for each in queued]]
                batch.replace(at, [*replies, pack(b"", [self._for_leader(session, each) for each in queued])])
                self._node.stats.of("MULTI").calls += 1
                at += len(replies)
            elif spec.name in ECHOES:
                batch.replace(at, [placeholder(commands[at], self._echo(session, spec, commands[at]))])
            may_lack_scripts = may_lack_scripts or _adds_script(commands[at])
            at += 1
        self._node.turn.budget -= (at - batch.position) // COMMANDS_PER_UNIT
        return commands[wanted] is not before

    def _queued_after(self, session: Session, commands: list[Command], multi: int, end: int) -> list[Command] | None:
        """Return the commands between MULTI and EXEC, if all have arrived and are valid reads, writes and echoes."""
        queue, spec = Transaction(session.database), None
        for at in range(multi + 1, end):
            spec = try_resolve(commands[at])
            if spec is None or (spec.kind is SESSION and not _is_short_echo(spec, commands[at])):
                break
            queue.add(commands[at], self._node.config.record_bytes_max)
        self._node.turn.budget -= len(queue.commands) // COMMANDS_PER_UNIT
        return queue.commands if spec is not None and spec.name == "EXEC" and not queue.fault else None

    def _for_leader(self, session: Session, queued: Command) -> Command:
        spec = resolve(queued)
        return [ANSWERED, self._echo(session, spec, queued)] if spec.kind is SESSION else queued

    def _echo(self, session: Session, spec: CommandSpec, command: Command) -> bytes:
        stats = self._node.stats
        began_s = stats.clock() if stats.times_all else 0.0
        reply = encode(spec.answer(self._host, session, command), session.protocol)
        stats.of(spec.name).calls += 1
        if stats.times_all:
            self._host.slow_log.note(session, command, stats.clock() - began_s)
        return reply


def _adds_script(command: Command) -> bool:
    """Whether the command may evict another of the connection's scripts."""
    return any(is_eval(each) or each[0] == LOAD for each in commands_in(command))


def _is_short_echo(spec: CommandSpec, command: Command) -> bool:
    return spec.name in ECHOES and len(command) <= 2 and len(command[-1]) <= ECHO_BYTES_MAX


def _is_rewritable(spec: CommandSpec, command: Command) -> bool:
    return spec.name == "MULTI" or _is_short_echo(spec, command)


def _ends_run(session: Session, spec: CommandSpec, command: Command) -> bool:
    """Safety: Nothing is rewritten behind another session command, which may start a WATCH or change a mode."""
    if spec.kind is SESSION:
        return spec is not PLACEHOLDER and not _is_rewritable(spec, command)
    return spec.whole or (spec.kind is READ and session.reads_locally) or session.wait_of(spec, command) is not None
