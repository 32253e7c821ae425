"""Tells which of this node's connections belong to the workers of job queues, for the sake of margin.py.

A *worker* is a connection that fetches jobs. Its jobs often write on other connections, such as those of a forked
process, so every connection from the same IP address counts as its *neighbor*. Members report those addresses to each
other, because a load balancer may spread the connections.
"""

from __future__ import annotations

import re
from typing import Final

from kvnode import versions
from kvnode.node.context import NodeContext
from kvnode.node.peers.peers import Peers
from kvnode.node.protocol.peers import WorkerHosts
from kvnode.node.sessions.session import Attempt, ClientSession, RemoteSession, Session
from kvnode.store.command_table import try_resolve
from kvnode.store.commands.transactions import first_commands_in
from kvnode.store.execution.spec import Command, CommandSpec, counted_keys

OUTSIDER: Final = 0
WORKER: Final = 1
"""These are the *tags* of connections. A neighbor's tag is higher, and identifies it among its node's connections."""
PRODUCER_REFUSALS: Final = 3
"""An outsider that has lacked space this often stays one. A worker that starts may be refused before its first pop."""
BULLMQ_MARKER: Final = b":marker"
BULLMQ_KEYS_MIN: Final = 10
BOOKKEEPING: Final = re.compile(rb"_kombu\.binding|unacked(_index|_mutex)?$|rq:(worker|clean_|scheduler)")
"""Finds the keys that Celery and RQ must write before their first pop, or to record a job."""
RETRY_WRITES: Final = ("HSET", "LPUSH", "RPUSH", "SADD", "ZADD")
CELERY_RETRY_KEYS: Final = re.compile(rb"_kombu\.binding|celery-task-meta-")
RQ_KEYS: Final = re.compile(rb"rq:|}:job:")
EXAMINED_MAX: Final = 20
"""The libraries' own transactions and scripts are recognized by this many commands or keys."""
KEY_BYTES_MAX: Final = 512
REPORT_MS: Final = 1_000.0
REPORT_LASTS_MS: Final = 10_000.0
"""A reported address outlives its node for this long, in which the worker can move to another."""


def is_scheduler_script(spec: CommandSpec, command: Command) -> bool:
    """Whether a script removes due jobs from the schedule of Sidekiq or huey."""
    keys = _script_keys(spec, command)
    return len(keys) == 1 and (keys[0] in (b"retry", b"schedule") or b"huey.schedule." in keys[0])


def is_bullmq_script(spec: CommandSpec, command: Command) -> bool:
    """Whether a script fetches a job for BullMQ. It may first finish the previous job."""
    keys = _script_keys(spec, command)
    return any(key.endswith(b":limiter") for key in keys) and any(key.endswith(BULLMQ_MARKER) for key in keys)


def _script_keys(spec: CommandSpec, command: Command) -> list[bytes]:
    return counted_keys(2, command)[:EXAMINED_MAX] if spec.runs_script and not spec.name.endswith("_RO") else []


def is_bookkeeping(spec: CommandSpec, command: Command) -> bool:
    return _names_key(spec, command, BOOKKEEPING)


def may_be_retry(spec: CommandSpec, command: Command) -> bool:
    """Whether Celery, Sidekiq or huey may need this write to put back a failed job, of which it has no other copy.

    Safety: RQ marks a job as scheduled before the transaction that schedules it. The mark alone would lose the job."""
    if spec.name == "EXEC" or spec.runs_script:
        return _names_key(spec, command, CELERY_RETRY_KEYS)
    return spec.name in RETRY_WRITES and not _names_key(spec, command, RQ_KEYS)


def _names_key(spec: CommandSpec, command: Command, pattern: re.Pattern[bytes]) -> bool:
    """Whether the first key of a command or script, or of a command in a transaction, matches."""
    if spec.name == "EXEC":
        keys = [each[1] for each in first_commands_in(command, EXAMINED_MAX) if len(each) > 1]
    else:
        keys = _script_keys(spec, command)[:1] if spec.runs_script else command[1:2]
    return any(pattern.search(key, 0, KEY_BYTES_MAX) for key in keys)


def _host_of(session: Session) -> str:
    return session.info.address.rpartition(":")[0]


class Workers:
    """The workers among the open connections. Unless `has_any`, every connection is an outsider."""

    def __init__(self, node: NodeContext, peers: Peers) -> None:
        self.has_any = False
        self._node = node
        self._peers = peers
        self._hosts: dict[str, int] = {}  # the number of workers at each IP address
        self._reported: dict[str, float] = {}  # when a peer last reported each address
        self._report_due_ms = 0.0
        self._workers: set[Session] = set()
        self._refusals: dict[Session, int] = {}

    def add(self, session: Session) -> None:
        if session not in self._workers and not session.is_gone:
            self._workers.add(session)
            host = _host_of(session)
            self._hosts[host] = self._hosts.get(host, 0) + 1
            self.has_any = True
            if self._hosts[host] == 1:
                self._report([host])

    def forget(self, session: Session) -> None:
        self._refusals.pop(session, None)
        if session in self._workers:
            self._workers.remove(session)
            host = _host_of(session)
            self._hosts[host] -= 1
            if not self._hosts[host]:
                del self._hosts[host]

    def on_script(self, session: Session, command: Command) -> None:
        """A BullMQ worker with a backlog never blocks, so only its scripts show what it is."""
        if len(command) > BULLMQ_KEYS_MIN and isinstance(session, ClientSession) and session not in self._workers:
            self._add_if_fetching(session, command)

    def _add_if_fetching(self, session: Session, command: Command) -> None:
        spec = try_resolve(command)
        if spec is not None and (is_scheduler_script(spec, command) or is_bullmq_script(spec, command)):
            self.add(session)

    def on_no_space(self, session: Session, commands: list[Command]) -> None:
        """A scheduler is recognized only here, which spares the hot path. It sends its script again."""
        for command in commands:
            self._add_if_fetching(session, command)
        if self.tag_of(session) == OUTSIDER and not session.is_gone:
            self._refusals[session] = self._refusals.get(session, 0) + 1

    def tag_of(self, session: Session) -> int:
        if isinstance(session, RemoteSession):
            return session.worker_tag
        if isinstance(session, Attempt):
            return OUTSIDER  # The leader recognizes a protected pop by its command.
        if session in self._workers:
            return WORKER
        host = _host_of(session)
        if (host in self._hosts or host in self._reported) and self._refusals.get(session, 0) < PRODUCER_REFUSALS:
            return WORKER + 1 + session.id
        return OUTSIDER

    @property
    def has_refusals(self) -> bool:
        return bool(self._refusals)

    def forget_refusals(self) -> None:
        self._refusals.clear()

    def sweep(self) -> None:
        now_ms = self._node.turn.now_ms
        if self.has_any and now_ms >= self._report_due_ms:
            self._report_due_ms = now_ms + REPORT_MS
            self._reported = {host: at_ms for host, at_ms in self._reported.items() if now_ms - at_ms < REPORT_LASTS_MS}
            self.has_any = bool(self._hosts or self._reported)
            self._report(list(self._hosts))

    def _report(self, hosts: list[str]) -> None:
        if hosts and self._node.keyspace.version >= versions.WORKER_MARGIN:
            for peer in self._node.raft.peers:
                self._peers.send(peer, WorkerHosts(hosts))

    def on_report(self, peer: str, report: WorkerHosts) -> None:
        self._reported.update(dict.fromkeys(report.hosts, self._node.turn.now_ms))
        self.has_any = True
