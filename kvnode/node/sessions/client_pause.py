"""Decides which commands wait during CLIENT PAUSE.

A pause is an entry in the log, because every node accepts writes. A command waits at its client's node. The leader also
checks forwarded commands, because a follower may not have applied the pause yet.

Session commands never wait. Health checks and Sentinel clients therefore see no failure, and a pause can be ended.
"""

from __future__ import annotations

from typing import Final

from kvnode.node.sessions.requests import RequestBatch
from kvnode.node.sessions.session import Attempt, RemoteSession, Session
from kvnode.store.command_table import try_resolve
from kvnode.store.commands.pause import SETTING, parse_setting
from kvnode.store.commands.receipts import RECEIPTS
from kvnode.store.commands.transactions import WATCH, commands_in
from kvnode.store.execution.spec import SESSION, WRITE, Command, CommandSpec
from kvnode.store.keyspace import KeySpace

CHECKED_AT_ONCE: Final = 128


class ClientPause:
    """The CLIENT PAUSE that is in effect, if any.

    The attributes and the other methods are valid once `is_active` has returned True."""

    def __init__(self, keyspace: KeySpace) -> None:
        self.end_ms = 0
        self.includes_reads = False
        self._keyspace = keyspace
        self._settings: dict[bytes, bytes] = {}

    def is_active(self) -> bool:
        """This is on the hot path. The keyspace replaces its settings with each change and each rollback."""
        keyspace = self._keyspace
        if keyspace.settings is not self._settings:
            self._settings = keyspace.settings
            self.end_ms, self.includes_reads = parse_setting(keyspace.settings.get(SETTING, b""))
        return self.end_ms > keyspace.now_ms

    def left_ms(self) -> int:
        return self.end_ms - self._keyspace.now_ms if self.is_active() else 0

    def holds(self, session: Session, command: Command) -> bool:
        """The nodes' own commands go on. A confirmation from just before the pause would otherwise time out."""
        is_own = isinstance(session, Attempt) and session.client is None
        if is_own or (isinstance(session, RemoteSession) and command[:2] == [b"HDEL", RECEIPTS]):
            return False
        return any(self._includes(try_resolve(each)) for each in commands_in(command))

    def _includes(self, spec: CommandSpec | None) -> bool:
        if spec is None or spec.kind is SESSION or spec.administers:
            return False
        may_write = spec.kind is WRITE and spec.internal_name != WATCH and not spec.name.endswith("_RO")
        return may_write or (self.includes_reads and spec.name != "DBSIZE")  # A backup begins with that read.

    def is_holding(self, session: Session) -> bool:
        """Whether a pause is active, and the client waits for its end or is in a blocking command."""
        if not self.is_active():
            return False
        if session.pending_replies and session.pending_replies[-1].is_waiter:
            return True
        batch = session.batch
        return batch is not None and batch.pause_mark == (batch.position, self.includes_reads)

    def holds_next(self, session: Session, batch: RequestBatch) -> bool:
        """Whether the next command of the session's first batch must wait.

        Safety: If not, the batch is split before a command that must, because consecutive commands run together."""
        mark = (batch.position, self.includes_reads)
        if batch.pause_mark == mark or self.holds(session, batch.commands[batch.position]):
            batch.pause_mark = mark
            return True
        for at in range(batch.position + 1, len(batch.commands)):
            if at - batch.position >= CHECKED_AT_ONCE or self.holds(session, batch.commands[at]):
                session.batches.insert(1, batch.split(at))
                break
        return False
