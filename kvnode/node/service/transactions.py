"""Transactions. The client's node queues the commands and passes them to the leader as one command on EXEC.

    MULTI            start queuing commands instead of running them
    EXEC, DISCARD    run the queued commands as one log entry, or drop them
    WATCH            make the leader track keys; EXEC does nothing if one of them has changed

Safety: These commands wait until all earlier commands of the session have been answered. Otherwise an earlier command
could be retried and end up inside the transaction.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Final

from kvnode.net.refused import Refused
from kvnode.net.replies import encode
from kvnode.node.commands import server
from kvnode.node.commands.host import NodeHost
from kvnode.node.commands.scripts import replicated
from kvnode.node.commands.table import answer
from kvnode.node.context import NodeContext
from kvnode.node.sessions.requests import ABORTED, RequestBatch, Transaction
from kvnode.node.sessions.session import Session
from kvnode.reply import OK, CommandError, Reply
from kvnode.store.command_table import find, resolve
from kvnode.store.commands.scripts import FLUSH, as_eval, find_source, sha_in
from kvnode.store.commands.transactions import ANSWERED, WATCH, pack, remember_scripts
from kvnode.store.execution.slicing import finish
from kvnode.store.execution.spec import SESSION, Command, CommandSpec

SCRIPT_EVICTED: Final = (
    "EXECABORT Transaction discarded because this connection has used too many scripts, and one that EVALSHA names may "
    "have been evicted. Use EVAL or SCRIPT LOAD."
)
LOCAL_SECONDS_MAX: Final = 0.25
"""CPU time for the commands of a transaction that the client's node runs itself, all in one turn."""
TAKES_TOO_LONG: Final = (
    f"EXECABORT Transaction discarded because its SCRIPT and server commands take more than {LOCAL_SECONDS_MAX} s."
)
PACKED_WORDS_PER_UNIT: Final = 16
"""EXEC costs one unit of the turn's budget for this many queued arguments."""


class Transactions:
    def __init__(self, node: NodeContext, host: NodeHost) -> None:
        self._node = node
        self._sessions = host.sessions
        self._host = host
        self._prefix = f"{node.config.id}.{node.nonces.request}.".encode()
        self._last_watch = 0
        self._store = node.evaluation

    def run(self, session: Session, batch: RequestBatch) -> bool:
        """Handle the next command, which controls a transaction or is inside MULTI.

        Return False if it must wait for earlier replies."""
        if session.pending_replies:
            return False
        replies: list[Reply] = []
        commands = batch.commands
        queue = session.transaction
        bytes_max = self._node.config.record_bytes_max
        spec: CommandSpec | None = None
        for position in range(batch.position, len(commands)):
            command = commands[position]
            spec = _find(command)
            if spec is not None and spec.not_queued:
                if spec.name != "MULTI" or queue is not None or len(command) > 1:
                    break
                session.transaction = queue = Transaction(session.database)
                self._node.stats.of("MULTI").calls += 1
                replies.append(OK)
            elif queue is None:
                break
            elif spec is None and isinstance(command, Refused) and command.ends_transaction:
                self._drop_commands(session, queue)
                session.transaction = queue = None
                session.watch = b""
                replies.append(CommandError(command.text))
            else:
                replies.append(queue.add(command, bytes_max))
                if queue.fault:
                    self._drop_commands(session, queue)
        if not replies:
            self._take(session, batch)
            return True
        pending = self._sessions.start(session, batch, len(replies))
        pending.complete([session.encode(reply, self._sessions.known_seq) for reply in replies])
        if spec is not None and spec.name == "EXEC" and session.batch is batch:
            session.output.kept_back = self._sessions.take_replies(session)  # They go out with the reply to EXEC.
        else:
            self._sessions.release(session)
        return True

    def _take(self, session: Session, batch: RequestBatch) -> None:
        """Handle a command that is not queued. WATCH and EXEC are replaced in the batch by commands for the leader."""
        command, queue = batch.commands[batch.position], session.transaction
        spec = _find(command)
        name = "" if spec is None else spec.name
        reply: Reply = OK
        try:
            try:
                resolve(command)
            except CommandError:
                if queue is not None:
                    queue.fault = ABORTED
                    self._drop_commands(session, queue)
                if name == "EXEC":
                    session.transaction, session.watch = None, b""
                raise
            if name in ("RESET", "QUIT"):
                session.transaction, session.watch = None, b""
                return
            if name == "MULTI":
                raise CommandError("ERR MULTI calls can not be nested")
            if name == "UNWATCH":
                session.watch = b""
            elif name == "WATCH":
                if queue is not None:
                    raise CommandError("ERR WATCH inside MULTI is not allowed")
                batch.replace_next(self._watch(session, command[1:]))
                return
            elif queue is None:
                raise CommandError(f"ERR {name} without MULTI")
            else:
                watch, session.transaction, session.watch = session.watch, None, b""
                if name == "EXEC":
                    if queue.fault:
                        raise CommandError(queue.fault)
                    commands = self._prepare(session, queue.commands) if queue.needs_node else queue.commands
                    batch.replace_next(pack(watch, commands))
                    self._node.turn.budget -= queue.words // PACKED_WORDS_PER_UNIT
                    self._node.turn.charge_copy(queue.size)
                    return
        except CommandError as error:
            reply = error
        self._sessions.answer_next(session, batch, reply)

    def _drop_commands(self, session: Session, queue: Transaction) -> None:
        """Free the commands of a transaction that will be aborted."""
        for command in queue.commands:
            remember_scripts(self._store, session.scripts, command)
        queue.commands.clear()

    def _watch(self, session: Session, keys: list[bytes]) -> Command:
        is_first = not session.watch
        if is_first:
            self._last_watch += 1
            session.watch = b"%b%d" % (self._prefix, self._last_watch)
        return [WATCH, session.watch, b"%d" % is_first, *keys]

    def _prepare(self, session: Session, commands: list[Command]) -> list[Command]:
        """Return the commands as the leader needs them. Raises CommandError if the transaction must not run."""
        if session.scripts.has_evicted and any(self._lacks_script(session, command) for command in commands):
            raise CommandError(SCRIPT_EVICTED)
        self._node.turn.has_time()
        prepared: list[Command] = []
        inlined, follows_flush, clock = 0, False, self._node.stats.clock
        deadline_s = clock() + LOCAL_SECONDS_MAX
        for command in commands:
            spec = resolve(command)
            if spec.kind is SESSION and clock() > deadline_s:
                raise CommandError(TAKES_TOO_LONG)
            if spec.name == "SCRIPT|FLUSH":
                # The earlier commands may run after the flush: below version 2, or when the transaction is restarted.
                prepared[inlined:] = [self._with_source(session, earlier) for earlier in prepared[inlined:]]
                inlined = len(prepared)
            if spec.kind is SESSION:
                command = self._run_locally(session, spec, command, follows_flush)
                follows_flush |= command[0] == FLUSH
            prepared.append(command)
        self._node.turn.has_time()
        return prepared

    def _lacks_script(self, session: Session, command: Command) -> bool:
        remember_scripts(self._store, session.scripts, command)
        sha = sha_in(command)
        is_needed = sha != b"" and self._store.keyspace.scripts.get(sha) is None
        return is_needed and find_source(self._store, session.scripts, sha) is None

    def _with_source(self, session: Session, command: Command) -> Command:
        source = find_source(self._store, session.scripts, sha_in(command))
        return command if source is None else as_eval(command, source)

    def _run_locally(self, session: Session, spec: CommandSpec, command: Command, follows_flush: bool) -> Command:
        """Return an internal command that stands for a session command. Most carry only this node's reply."""
        internal = replicated(self._store, session, spec.name, command, follows_flush=follows_flush)
        internal = internal or server.replicated(self._host, session, spec.name, command)
        if internal is not None:
            return internal
        try:
            reply = answer(self._host, session, spec, command)
            reply = finish(reply) if isinstance(reply, Generator) else reply
        except CommandError as error:
            reply = error
            self._node.stats.refused(command)
        self._node.stats.of(spec.name).calls += 1
        return [ANSWERED, encode(reply, session.protocol)]


def _find(command: Command) -> CommandSpec | None:
    """Return the command's spec, ignoring any subcommand, or None if it is unknown."""
    # The first test saves the slow isinstance for all but refused commands.
    return None if type(command) is not list and isinstance(command, Refused) else find(command[0])
