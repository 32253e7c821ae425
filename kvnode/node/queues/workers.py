"""Gives each connection its *role* toward the job queues, on which the margins of memory and disk space depend.

    DECLARED  It has logged in as `worker_user`.
    WORKER    It makes blocking pops of protected queues.
    NEIGHBOR  It comes from an IP address that fetches jobs, because jobs open connections of their own.
    OUTSIDER  It is none of these.

The client's node decides the role, and forwards it with each request. Members report the addresses to each other,
because a load balancer may spread a worker's connections.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from kvnode import versions
from kvnode.node.context import NodeContext
from kvnode.node.peers.peers import Peers
from kvnode.node.protocol.peers import WorkerHosts
from kvnode.node.queues.job_commands import is_bullmq_script
from kvnode.node.sessions.session import Attempt, ClientSession, RemoteSession, Session
from kvnode.store.command_table import try_resolve
from kvnode.store.execution.spec import Command

OUTSIDER: Final = 0
NEIGHBOR: Final = 1
WORKER: Final = 2
DECLARED: Final = 3
WORKER_TAG: Final = 1
"""Cluster version 5 forwards one number: this for a worker, and a higher one, which identifies it, for a neighbor."""
CONNECTIONS_MAX: Final = 50_000
"""Bounds each table of connections. The leader does not learn when those of other members close."""
BULLMQ_WORDS_MIN: Final = 10
"""A shorter script is not examined on the hot path."""
REPORT_MS: Final = 1_000.0
REPORT_LASTS_MS: Final = 10_000.0
"""A reported address outlives its node for this long, in which the worker can move to another."""
REFUSALS_SHOWN_MS: Final = 3_600_000.0

Connection = tuple[str, int]
"""A member, or "" for this node, and the id of one of its connections."""


def connection_of(session: Session) -> Connection:
    if isinstance(session, RemoteSession):
        return session.peer, session.connection_id
    if isinstance(session, Attempt) and session.client is not None:
        return "", session.client.id
    return "", session.id


def read_tag(tag: list[int]) -> tuple[int, int]:
    """Return the role and the connection's id from what `Workers.tag_of` has returned, in any release."""
    if len(tag) == 2:
        return tag[0], tag[1]
    return (WORKER, 0) if tag[0] == WORKER_TAG else (NEIGHBOR, tag[0] - WORKER_TAG - 1)


def _host_of(session: Session) -> str:
    return session.info.address.rpartition(":")[0]


class Workers:
    """The connections that fetch jobs without having logged in as `worker_user`."""

    def __init__(self, node: NodeContext, peers: Peers) -> None:
        self._node = node
        self._peers = peers
        self._fetching: set[Session] = set()  # those that make their address a worker's
        self._workers: set[Session] = set()  # those of them that pop protected queues
        self._bullmq: set[Session] = set()  # those of them that run the scripts of a BullMQ worker
        self._hosts: dict[str, int] = {}  # the number of fetching connections at each IP address
        self._reported: dict[str, float] = {}  # when a peer last reported each address
        self._report_due_ms = 0.0
        self._refusals = 0  # the errors of workers and neighbors for lack of space, until an hour passes without one
        self._refused_ms = 0.0
        self._user = ""  # `worker_user` at the last sweep

    def on_pop(self, session: Session, is_protected: bool) -> None:
        """Note a blocking pop of keys that may hold jobs."""
        if session not in self._workers and self._add(session) and is_protected:
            self._workers.add(session)

    def on_script(self, session: Session, command: Command) -> None:
        """A BullMQ worker with a backlog never blocks, so only its scripts show where it is."""
        if len(command) > BULLMQ_WORDS_MIN and isinstance(session, ClientSession) and session not in self._bullmq:
            spec = None if self._is_declared(session) else try_resolve(command)
            if spec is not None and is_bullmq_script(spec, command) and self._add(session):
                self._bullmq.add(session)

    def _add(self, session: Session) -> bool:
        """Safety: A declared worker earns its address nothing, so no other client there can use up its margin."""
        if session.is_gone or self._is_declared(session):
            return False
        if session not in self._fetching:
            self._fetching.add(session)
            host = _host_of(session)
            self._hosts[host] = self._hosts.get(host, 0) + 1
            if self._hosts[host] == 1:
                self._report([host])
        return True

    def forget(self, session: Session) -> None:
        if session in self._fetching:
            for sessions in (self._fetching, self._workers, self._bullmq):
                sessions.discard(session)
            host = _host_of(session)
            self._hosts[host] -= 1
            if not self._hosts[host]:
                del self._hosts[host]

    def on_no_space(self, session: Session) -> None:
        if isinstance(session, ClientSession) and self.role_of(session) in (NEIGHBOR, WORKER):
            self._refusals, self._refused_ms = self._refusals + 1, self._node.turn.now_ms

    def clear_refusals(self) -> None:
        self._refusals = 0

    def _is_declared(self, session: Session) -> bool:
        user = self._node.config.worker_user
        return user != "" and session.login.username == user.encode()

    def role_of(self, session: Session) -> int:
        if isinstance(session, RemoteSession):
            return session.worker_role
        if isinstance(session, Attempt):
            return OUTSIDER if session.client is None else self.role_of(session.client)
        if self._is_declared(session):
            return DECLARED
        if session in self._workers:
            return WORKER
        if not self._hosts and not self._reported:
            return OUTSIDER
        host = _host_of(session)
        return NEIGHBOR if host in self._hosts or host in self._reported else OUTSIDER

    def tag_of(self, session: Session) -> list[int] | None:
        """Return what a forwarded request says about its connection, or None if the leader needs nothing.

        Safety: The length of a tag tells its form, so members agree on it while the cluster version changes."""
        node, role = self._node, self.role_of(session)
        if role == OUTSIDER and not node.config.maxmemory:
            return None
        number = connection_of(session)[1]
        if node.keyspace.version >= versions.WORKER_USER:
            return [role, number]
        if role == OUTSIDER or node.keyspace.version < versions.WORKER_MARGIN:
            return None
        return [WORKER_TAG + 1 + number if role == NEIGHBOR else WORKER_TAG]

    def sweep(self) -> None:
        now_ms = self._node.turn.now_ms
        if now_ms < self._report_due_ms:
            return
        self._report_due_ms = now_ms + REPORT_MS
        if self._node.config.worker_user != self._user:  # The setting may be newer than a connection.
            self._user, self._refusals = self._node.config.worker_user, 0
            for session in list(filter(self._is_declared, self._fetching)):
                self.forget(session)
        self._reported = {host: at_ms for host, at_ms in self._reported.items() if now_ms - at_ms < REPORT_LASTS_MS}
        self._report(list(self._hosts))
        if now_ms - self._refused_ms > REFUSALS_SHOWN_MS:
            self._refusals = 0

    def _report(self, hosts: list[str]) -> None:
        if hosts and self._node.keyspace.version >= versions.WORKER_MARGIN:
            for peer in self._node.raft.peers:
                self._peers.send(peer, WorkerHosts(hosts))

    def on_report(self, peer: str, report: WorkerHosts) -> None:
        self._reported.update(dict.fromkeys(report.hosts, self._node.turn.now_ms))

    def info_fields(self) -> Iterator[tuple[str, object]]:
        yield "worker_user", self._node.config.worker_user
        yield "undeclared_workers", len(self._workers | self._bullmq)
        yield "worker_writes_refused", self._refusals
