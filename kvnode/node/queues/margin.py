"""What the leader allows the workers of job queues while it refuses other writes for lack of space.

A library drops a job whose retry it cannot write. The leader therefore hands out jobs only while their writes can
succeed, and lends running jobs a *margin* of memory or disk space. docs/internals/design/queues.md has an example.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from kvnode import versions
from kvnode.node.context import NodeContext
from kvnode.node.queues.queues import Queues
from kvnode.node.queues.workers import (
    OUTSIDER,
    WORKER,
    Workers,
    is_bookkeeping,
    is_bullmq_script,
    is_scheduler_script,
    may_be_retry,
)
from kvnode.node.sessions.session import RemoteSession, Session
from kvnode.node.sessions.sessions import Sessions
from kvnode.reply import CommandError
from kvnode.store.commands.receipts import RECEIPTS
from kvnode.store.commands.transactions import remember_scripts
from kvnode.store.execution.spec import Command, CommandSpec
from kvnode.store.memory_limit import OOM

STEPS: Final = 8
FETCHING_STEPS: Final = 6
NEIGHBOR_STEPS: Final = 7
"""The memory margin is divided into steps. Fetching ends first, then the writes of neighbors, then those of workers."""
FIRST_BREAK_MS: Final = 2_000.0
"""The break after the first step. Each further step doubles it, so that slower producers are found too."""
BREAK_WRITES_MAX: Final = 256
BREAK_WRITES_MIN: Final = 4
"""A neighbor is a producer if it writes over half a step in one break, which takes between these numbers of writes."""
NEIGHBORS_MAX: Final = 50_000
"""Bounds the tables of neighbors, because a producer may open a connection for each write."""
RELAXED_SHARE: Final = 0.9
"""Below this share of `maxmemory`, a node forgets which connections are producers."""

PLAIN_POPS: Final = ("LPOP", "RPOP", "LMPOP", "ZPOPMIN", "ZPOPMAX", "ZMPOP", "LMOVE", "RPOPLPUSH")
NEIGHBOR_RETRIES_MAX: Final = 16
"""The writes of one neighbor while the disks are full. A producer must not take the space of all retries."""

Neighbor = tuple[str, int]
"""A member, or "" for the leader itself, and a tag."""


def _neighbor(session: Session, tag: int) -> Neighbor:
    return (session.peer if isinstance(session, RemoteSession) else ""), tag


class WorkerMargin:
    """Decides which commands may use the margins, and when fetching waits.

    A neighbor may be a producer, which would fill the margin and so stop the queue for good. Whenever the data has
    grown by a step, fetching therefore takes a *break*. Jobs soon stop writing, so whoever goes on is a producer."""

    def __init__(self, node: NodeContext, sessions: Sessions, queues: Queues, workers: Workers) -> None:
        self._node = node
        self._sessions = sessions
        self._queues = queues
        self._workers = workers
        self._limit = node.evaluation.memory_limit
        self._resumed_bytes = 0  # the least use of the margin since the last break
        self._break_end_ms: float | None = None
        self._written: dict[Neighbor, int] = {}  # the bytes that each neighbor is charged in this break
        self._producers: set[Neighbor] = set()
        self._retries: dict[Neighbor, int] = {}  # since the disks filled

    def _pops_job(self, spec: CommandSpec, command: Command) -> bool:
        if spec.blocks is not None:
            return spec.internal_name != b""
        if spec.name not in PLAIN_POPS:
            return False
        keys = spec.keys_of(command)
        return self._queues.verdict(keys[:1] if spec.grows else keys) is True

    # A full disk

    def admits_on_full_disk(self, session: Session, spec: CommandSpec, command: Command) -> bool:
        """Safety: No job is handed out, because its writes would fail. Running jobs keep their receipts."""
        if self._node.config.drain_when_full:
            return spec.frees
        if spec.frees:
            return not self._pops_job(spec, command) and command[:2] != [b"HDEL", RECEIPTS]
        tag = self._workers.tag_of(session)
        if tag == OUTSIDER or not may_be_retry(spec, command) or len(self._retries) >= NEIGHBORS_MAX:
            return False
        neighbor = _neighbor(session, tag)
        self._retries[neighbor] = self._retries.get(neighbor, 0) + 1
        return tag == WORKER or self._retries[neighbor] <= NEIGHBOR_RETRIES_MAX

    # maxmemory

    def admits_above_maxmemory(self, spec: CommandSpec, command: Command) -> bool:
        """Return whether the current client's write may use the margin. Raises CommandError if it must not fetch.

        Safety: No job is fetched unless part of the margin is left for the writes of running jobs."""
        if self._node.keyspace.version < versions.WORKER_MARGIN:
            return False
        session = self._sessions.caller
        tag, used, step = self._workers.tag_of(session), self._limit.used_margin(), self._step
        self._resumed_bytes = min(self._resumed_bytes, used)
        neighbor = _neighbor(session, tag)
        is_outsider = tag == OUTSIDER or neighbor in self._producers
        if is_bullmq_script(spec, command) and not is_outsider:
            # An error would make BullMQ run the finished job again, and then fail it.
            self._limit.hides_jobs = not self._may_fetch(used)
            return used <= STEPS * step
        is_script = is_scheduler_script(spec, command) or is_bullmq_script(spec, command)
        if is_script or self._pops_job(spec, command):
            # Refusing an outsider's script tells its node that the connection is a worker.
            if (is_script and is_outsider) or not self._may_fetch(used):
                remember_scripts(self._node.evaluation, session.scripts, command)
                raise self._limit.refusal(CommandError(OOM))
            return not is_script or used <= STEPS * step
        if tag == WORKER or is_bookkeeping(spec, command):
            return used <= STEPS * step
        if is_outsider or not spec.may_grow:
            return False
        size = sum(map(len, command))
        # A producer of huge jobs could otherwise stop all fetching before a break has found it.
        if used + size > (NEIGHBOR_STEPS if size <= step else FETCHING_STEPS) * step:
            return False
        return self._node.config.drain_when_full != 0 or not self._is_break(used + size) or self._charge(neighbor, size)

    @property
    def _step(self) -> int:
        return max(1, self._limit.margin // STEPS)

    def _is_break(self, used: int) -> bool:
        if self._break_end_ms is None and used > min(self._resumed_bytes + self._step, FETCHING_STEPS * self._step):
            doublings = min(self._resumed_bytes // self._step, FETCHING_STEPS - 1)
            self._break_end_ms = self._node.turn.now_ms + FIRST_BREAK_MS * (1 << doublings)
        return self._break_end_ms is not None

    def _may_fetch(self, used: int) -> bool:
        if self._is_break(used) and not self._node.config.drain_when_full:
            if used > FETCHING_STEPS * self._step or self._node.turn.now_ms < (self._break_end_ms or 0.0):
                return False
            self._end_break(used)
        return True

    def _end_break(self, used: int) -> None:
        self._resumed_bytes, self._break_end_ms = used, None
        self._written.clear()

    def _charge(self, neighbor: Neighbor, size: int) -> bool:
        """Count a write during a break, and return whether the neighbor may still be a running job."""
        if len(self._written) + len(self._producers) >= NEIGHBORS_MAX:
            return False
        allowed = self._step // 2
        cost = min(max(size, allowed // BREAK_WRITES_MAX), allowed // BREAK_WRITES_MIN)
        written = self._written[neighbor] = self._written.get(neighbor, 0) + cost
        if written > allowed:
            self._producers.add(neighbor)
        return written <= allowed

    def sweep(self) -> None:
        """Followers track the margin too, so that an election does not add another one."""
        if self._node.disk.refusal is None:
            self._retries.clear()
        if not self._node.applier.is_halfway and not self._limit.used_margin():
            self._end_break(0)
            if (self._producers or self._workers.has_refusals) and self._is_relaxed():
                self._producers.clear()
                self._workers.forget_refusals()

    def _is_relaxed(self) -> bool:
        """Return whether there is ample space. This may sample the cache's keys."""
        kept_bytes = self._node.keyspace.memory - self._node.cache.memory()
        return self._node.raft.has_disk_space and not self._limit.is_exceeded_by(int(kept_bytes / RELAXED_SHARE))

    def info_fields(self) -> Iterator[tuple[str, object]]:
        node, cause = self._node, ""
        if node.disk.refusal is not None:
            cause = "disk"
        elif self._break_end_ms is not None and self._limit.used_margin() > FETCHING_STEPS * self._step:
            cause = "memory"
        elif self._break_end_ms is not None and node.turn.now_ms < self._break_end_ms:
            cause = "break"
        yield "drain_when_full", node.config.drain_when_full
        yield "jobs_wait_for", "" if node.config.drain_when_full or node.raft.leading is None else cause
