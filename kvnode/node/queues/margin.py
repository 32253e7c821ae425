"""What the leader allows the workers of job queues above `maxmemory`.

A library drops a job whose retry it cannot write, so workers may exceed the limit by a *margin*. A job's push looks
like a producer's, so nothing here tells them apart. Each write may use a share of the margin, which depends on the role
of its connection (workers.py) and on what it does. docs/internals/design/queues.md has an example.

Safety: Only a connection whose own fetching would wait can take the data to where fetching waits, and only
`worker_user` can do so with new jobs. A producer therefore cannot stop a queue.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

from kvclient.job_libraries import CELERY, RQ
from kvnode import versions
from kvnode.node.context import NodeContext
from kvnode.node.queues.job_commands import (
    Write,
    is_bullmq_script,
    is_pop,
    names_key,
    popped_keys,
    pops_jobs,
    takes_due_jobs,
    writes_in,
)
from kvnode.node.queues.queues import Queues
from kvnode.node.queues.workers import CONNECTIONS_MAX, DECLARED, OUTSIDER, WORKER, Connection, Workers, connection_of
from kvnode.node.sessions.sessions import Sessions
from kvnode.reply import CommandError, Reply
from kvnode.store.commands.transactions import remember_scripts, size_of
from kvnode.store.execution.spec import Command, CommandSpec
from kvnode.store.memory_limit import OOM, PUSHES

# Each level is a share of the margin. A write is admitted while the data has grown by no more than that.
PUSH_LEVEL: Final = 4 / 16
MOVE_LEVEL: Final = 7 / 16
WRITE_LEVEL: Final = 8 / 16
PACE_SHARE: Final = 2 / 16
"""Raises the levels of pushes and other writes for a connection that keeps pace with the workers."""
CEILING: Final = 11 / 16
"""No write that a producer can make ends above this level, however large it is."""
FETCHING_LEVEL: Final = 12 / 16
WORKER_LEVEL: Final = 14 / 16
"""The rest is for `worker_user`, and for putting jobs back."""
LEAD_SHARE: Final = 1 / 256
"""A connection keeps pace while it has asked to write at most this much more than has been freed."""
ENQUEUING_BYTES: Final = 128
"""What a scheduler may add to a job, such as the time at which it was queued."""


def _is_bookkeeping(write: Write) -> bool:
    """Whether a worker may need this write before its first pop, or to record its job on another connection."""
    return names_key(write, "bookkeeping") or names_key(write, "locks", CELERY, RQ)


class MemoryMargin:
    """Decides which writes may use the margin, and when fetching waits."""

    def __init__(self, node: NodeContext, sessions: Sessions, queues: Queues, workers: Workers) -> None:
        self._node = node
        self._sessions = sessions
        self._queues = queues
        self._workers = workers
        self._limit = node.evaluation.memory_limit
        self._taken: dict[Connection, int] = {}  # the bytes of each connection's last job, which it may put back
        self._used = 0  # the use of the margin at the last write
        self._freed = 0  # the sum of all decreases of that use
        self._paces: dict[Connection, int] = {}  # what `_freed` must reach to catch up with each connection

    @property
    def holds_jobs(self) -> bool:
        """Safety: No job is fetched unless part of the margin is left for the writes of running jobs."""
        node = self._node
        if self._limit.used_margin() <= FETCHING_LEVEL * self._limit.margin or node.config.drain_when_full:
            return False
        return node.keyspace.version >= versions.WORKER_MARGIN and not node.evaluation.host.eviction_ceiling()

    def admits(self, spec: CommandSpec, command: Command) -> bool:
        """Return whether the current client's write may use the margin. Raises CommandError if it must not run."""
        if self._node.keyspace.version < versions.WORKER_MARGIN:
            return False
        session, limit = self._sessions.caller, self._limit
        role, writes, used = self._workers.role_of(session), writes_in(spec, command), limit.used_margin()
        self._freed, self._used = self._freed + max(0, self._used - used), used
        if self.holds_jobs and self._must_wait(role, writes):
            remember_scripts(self._node.evaluation, session.scripts, command)
            raise limit.refusal(CommandError(OOM))
        if self._fetches(role, (spec, command)):
            return True
        if spec.blocks is not None:
            # Safety: An unprotected move does not wait, so it fails as in Redis before the writes of its job would.
            return role == DECLARED or (role != OUTSIDER and self._is_within(MOVE_LEVEL))
        if not spec.may_grow:
            return False
        if role != OUTSIDER and is_bullmq_script(spec, command):
            limit.hides_jobs = self.holds_jobs  # An error would make BullMQ run the finished job again, and fail it.
            return self._is_within(1.0 if role == DECLARED else WORKER_LEVEL)
        if role == DECLARED:
            return self._is_within(1.0)
        return self._admits_undeclared(connection_of(session), role, writes, sum(map(len, command)))

    def _must_wait(self, role: int, writes: list[Write]) -> bool:
        """Safety: A declared worker that cannot write must not remove either. It would acknowledge a failed job."""
        if role == DECLARED and not self._is_within(1.0) and not all(spec.administers for spec, _ in writes):
            return True
        return any(self._fetches(role, write) for write in writes)

    def _fetches(self, role: int, write: Write) -> bool:
        if not is_pop(write[0]):
            return False
        if role == DECLARED:
            return not self._queues.is_exempt(popped_keys(*write))
        return self._queues.is_protected(self._sessions.caller.database, *write)

    def _admits_undeclared(self, connection: Connection, role: int, writes: list[Write], size: int) -> bool:
        limit = self._limit
        is_push = any(spec.name in PUSHES for spec, _ in writes) and not any(spec.frees for spec, _ in writes)
        bonus = PACE_SHARE if role != OUTSIDER and self._keeps_pace(connection, size) else 0.0
        may_push = role != OUTSIDER and self._is_within(PUSH_LEVEL + bonus)
        room = int(CEILING * limit.margin) - self._used
        limit.refuses_pushes = not may_push
        if is_push:
            has_share = may_push and size <= room
        elif any(map(_is_bookkeeping, writes)):
            if role == WORKER:
                return self._is_within(1.0)
            has_share = size <= room + limit.receipt_bytes()  # The record of a job replaces its receipt.
        elif role == WORKER and self._is_within(WORKER_LEVEL):
            return True
        else:
            has_share = role != OUTSIDER and self._is_within(WRITE_LEVEL + bonus) and size <= room
        if not has_share and self._puts_back(connection, writes):
            return True
        limit.growth_max = max(0, room)  # As in Redis, a script that starts with a removal needs no share.
        return has_share

    def _is_within(self, level: float) -> bool:
        return self._used <= level * self._limit.margin

    def _keeps_pace(self, connection: Connection, size: int) -> bool:
        """A job writes about as much as it frees, so its retries get through while a faster producer is refused."""
        if len(self._paces) >= CONNECTIONS_MAX:
            self._paces.clear()
        lead = max(0, self._paces.get(connection, 0) - self._freed)
        self._paces[connection] = self._freed + min(lead + size, int(PACE_SHARE * self._limit.margin))
        return lead <= LEAD_SHARE * self._limit.margin

    def _puts_back(self, connection: Connection, writes: list[Write]) -> bool:
        """Whether a write queues or schedules no more than its connection has taken. If so, it is charged."""
        size = sum(len(word) for _, command in writes for word in command[2:])
        is_job = any(spec.name in PUSHES or spec.name == "ZADD" for spec, _ in writes)
        if not is_job or not 0 < size <= self._taken.get(connection, 0) or not self._is_within(1.0):
            return False
        self._taken[connection] -= size
        return True

    def on_written(self, spec: CommandSpec, calls: Collection[str], reply: Reply) -> None:
        """Note the jobs that a pop or a script has taken. Raises CommandError if the script must be rolled back.

        Safety: Only its calls show that a script takes jobs, so it is judged after it has run."""
        if not spec.runs_script and not is_pop(spec):
            return
        session = self._sessions.caller
        role = self._workers.role_of(session)
        if not spec.runs_script:
            size = 0 if role == OUTSIDER else size_of(reply)
        elif takes_due_jobs(calls, reply) or (role == DECLARED and pops_jobs(calls, reply)):
            if self.holds_jobs:
                raise self._limit.refusal(CommandError(OOM))
            size = size_of(reply) + ENQUEUING_BYTES
        else:
            return
        if len(self._taken) >= CONNECTIONS_MAX:
            self._taken.clear()
        if size:
            self._taken[connection_of(session)] = size

    def sweep(self) -> None:
        """Followers track the margin too, so that an election does not add another one."""
        if not self._node.applier.is_halfway and not self._limit.used_margin():
            self._paces.clear()

    def info_fields(self) -> Iterator[tuple[str, object]]:
        node = self._node
        cause = "disk" if node.disk.refusal is not None else "memory" if self.holds_jobs else ""
        yield "drain_when_full", node.config.drain_when_full
        yield "jobs_wait_for", "" if node.config.drain_when_full or node.raft.leading is None else cause
        yield from self._workers.info_fields()
