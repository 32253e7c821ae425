"""Tells which of this node's connections belong to the workers of job queues, for the sake of margin.py.

A *worker* is a connection that fetches jobs. Its jobs often write on other connections, such as those of a forked
process, so every connection from the same IP address counts as its *neighbor*.
"""

from __future__ import annotations

from typing import Final

from kvnode.node.sessions.session import Attempt, RemoteSession, Session
from kvnode.store.command_table import try_resolve
from kvnode.store.commands.transactions import first_commands_in
from kvnode.store.execution.spec import Command, CommandSpec, counted_keys

OUTSIDER: Final = 0
WORKER: Final = 1
"""These are the *tags* of connections. A neighbor's tag is higher, and identifies it among its node's connections."""
PRODUCER_REFUSALS: Final = 3
"""An outsider that has lacked space this often stays one. A worker that starts may be refused before its first pop."""
BULLMQ_MARKER: Final = b":marker"
BOOKKEEPING: Final = (b"_kombu.binding", b"unacked", b"rq:worker", b"rq:clean_", b"rq:scheduler")
"""Parts of the keys that Celery and RQ must write before their first pop, or to record a job."""
RETRY_WRITES: Final = ("HSET", "LPUSH", "RPUSH", "SADD", "ZADD")
CELERY_RETRY_KEYS: Final = (b"_kombu.binding", b"celery-task-meta-")
EXAMINED_MAX: Final = 20
"""The libraries' own transactions and scripts are recognized by this many commands or keys."""


def is_fetching_script(spec: CommandSpec, command: Command) -> bool:
    """Whether a script fetches a job for BullMQ, or removes due jobs from the schedule of Sidekiq or huey."""
    if not spec.runs_script or spec.name.endswith("_RO"):
        return False
    keys = counted_keys(2, command)[:EXAMINED_MAX]
    if len(keys) == 1:
        return keys[0] in (b"retry", b"schedule") or b"huey.schedule." in keys[0]
    return any(key.endswith(b":limiter") for key in keys) and any(key.endswith(BULLMQ_MARKER) for key in keys)


def is_bookkeeping(spec: CommandSpec, command: Command) -> bool:
    return _names_key(spec, command, BOOKKEEPING)


def may_be_retry(spec: CommandSpec, command: Command) -> bool:
    """Whether Celery, Sidekiq or huey may need this write to put back a failed job, of which it has no other copy."""
    if spec.name == "EXEC" or spec.runs_script:
        return _names_key(spec, command, CELERY_RETRY_KEYS)
    return spec.name in RETRY_WRITES


def _names_key(spec: CommandSpec, command: Command, parts: tuple[bytes, ...]) -> bool:
    """Whether the first key of a command or script, or of a command in a transaction, contains one of `parts`."""
    if spec.name == "EXEC":
        keys = [each[1] for each in first_commands_in(command, EXAMINED_MAX) if len(each) > 1]
    else:
        keys = counted_keys(2, command)[:1] if spec.runs_script else command[1:2]
    return any(part in key for key in keys for part in parts)


def _host_of(session: Session) -> str:
    return session.info.address.rpartition(":")[0]


class Workers:
    """The workers among the open connections. `hosts` counts them by IP address."""

    def __init__(self) -> None:
        self.hosts: dict[str, int] = {}
        self._workers: set[Session] = set()
        self._refusals: dict[Session, int] = {}

    def add(self, session: Session) -> None:
        if session not in self._workers and not session.is_gone:
            self._workers.add(session)
            host = _host_of(session)
            self.hosts[host] = self.hosts.get(host, 0) + 1

    def forget(self, session: Session) -> None:
        self._refusals.pop(session, None)
        if session in self._workers:
            self._workers.remove(session)
            host = _host_of(session)
            self.hosts[host] -= 1
            if not self.hosts[host]:
                del self.hosts[host]

    def on_no_space(self, session: Session, commands: list[Command]) -> None:
        """A fetching script is recognized only here, which spares the hot path. Its library sends it again."""
        for command in commands:
            if (spec := try_resolve(command)) is not None and is_fetching_script(spec, command):
                self.add(session)
        if self.tag_of(session) == OUTSIDER and not session.is_gone:
            self._refusals[session] = self._refusals.get(session, 0) + 1

    def tag_of(self, session: Session) -> int:
        if isinstance(session, RemoteSession):
            return session.worker_tag
        if isinstance(session, Attempt):
            return OUTSIDER  # The leader recognizes a protected pop by its command.
        if session in self._workers:
            return WORKER
        is_neighbor = _host_of(session) in self.hosts and self._refusals.get(session, 0) < PRODUCER_REFUSALS
        return WORKER + 1 + session.id if is_neighbor else OUTSIDER
