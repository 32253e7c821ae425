"""Decides which writes the leader accepts while the disks are full.

Removals still work, so that an operator can make space. Pops do not, because the writes of a job would fail. The jobs
that are running share a small budget (node/disk_health.py), with which they can finish or be put back.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from kvclient.job_libraries import CELERY, RQ
from kvnode.node.context import NodeContext
from kvnode.node.queues.job_commands import Write, is_pop, names_key, popped_keys, pops_jobs, takes_due_jobs, writes_in
from kvnode.node.queues.queues import Queues
from kvnode.node.queues.workers import (
    CONNECTIONS_MAX,
    DECLARED,
    NEIGHBOR,
    OUTSIDER,
    WORKER,
    Connection,
    Workers,
    connection_of,
)
from kvnode.node.sessions.session import Session
from kvnode.reply import CommandError, Reply
from kvnode.store.commands.receipts import RECEIPTS
from kvnode.store.execution.spec import Command, CommandSpec
from kvnode.store.memory_limit import PUSHES

RETRY_WRITES: Final = ("HSET", "LPUSH", "RPUSH", "SADD", "ZADD", "SETEX", "PSETEX", "EXPIRE", "PEXPIRE", "PUBLISH")
NEIGHBOR_WRITES_MAX: Final = 16
"""The writes of one neighbor while the disks are full. A producer must not take the space of all retries."""


def _may_be_retry(write: Write) -> bool:
    """Whether a library may need this write to put back a failed job, or to store its error for a while.

    Safety: RQ marks a job as scheduled before the transaction that schedules it. The mark alone would lose the job."""
    spec, command = write
    if names_key(write, "jobs", CELERY) or names_key(write, "bookkeeping", CELERY):
        return True
    expires = spec.name == "SET" and any(word.upper() in (b"EX", b"PX") for word in command[3:])
    return (expires or spec.name in RETRY_WRITES) and not _is_of_rq(write)


def _is_of_rq(write: Write) -> bool:
    return write[0].name == "HSET" and (names_key(write, "jobs", RQ) or names_key(write, "bookkeeping", RQ))


class DiskMargin:
    """The leader's record of what each connection has done since the disks filled."""

    def __init__(self, node: NodeContext, queues: Queues, workers: Workers) -> None:
        self._node = node
        self._queues = queues
        self._workers = workers
        self._writes: dict[Connection, int] = {}  # of each neighbor
        self._failed_roles: set[int] = set()  # those whose jobs may have been refused their retry

    def admits(self, session: Session, spec: CommandSpec, command: Command) -> bool:
        """Safety: Running jobs keep their receipts, so a job returns if its worker drops it."""
        writes = writes_in(spec, command)
        adding = [write for write in writes if not write[0].frees]
        if self._node.config.drain_when_full:
            return not adding
        role, connection = self._workers.role_of(session), connection_of(session)
        if any(self._fetches(write) or write[1][:2] == [b"HDEL", RECEIPTS] for write in writes):
            return False
        if any(self._acknowledges(role, write) for write in writes):
            return False
        if not adding or role == DECLARED:
            return True
        if role == OUTSIDER or not all(map(_may_be_retry, adding)) or len(self._writes) >= CONNECTIONS_MAX:
            return False
        self._writes[connection] = self._writes.get(connection, 0) + 1
        return role == WORKER or self._writes[connection] <= NEIGHBOR_WRITES_MAX

    def _fetches(self, write: Write) -> bool:
        """Safety: Any pop may take a job, unless the operator has said otherwise. Redis refuses them too."""
        return is_pop(write[0]) and not self._queues.is_exempt(popped_keys(*write))

    def _acknowledges(self, role: int, write: Write) -> bool:
        """Safety: A worker acknowledges a job even if its retry was refused, which would delete the only copy."""
        if role == DECLARED:
            return DECLARED in self._failed_roles and not write[0].administers
        is_removal = write[0].frees and write[0].name != "DEL"
        return NEIGHBOR in self._failed_roles and is_removal and names_key(write, "bookkeeping", CELERY)

    def budget(self, session: Session, spec: CommandSpec, command: Command) -> int | None:
        """Return the bytes that an admitted command may log, or None if it only frees space.

        The internal commands of receipts log whole elements, so they need the budget too."""
        disk = self._node.disk
        if all(inner.frees for inner, _ in writes_in(spec, command)):
            has_copies = spec.frees and spec.internal_name != b"" and not spec.administers
            return disk.copy_bytes_left(is_retry=False) if has_copies else None
        left = disk.copy_bytes_left(is_retry=True)
        # Safety: Neighbors may be producers, so they leave half of the budget to the workers.
        return max(0, (left - disk.copied_bytes) // 2) if self._workers.role_of(session) == NEIGHBOR else left

    def check_script(self, calls: Collection[str], reply: Reply) -> None:
        """Raise CommandError if an admitted script has taken jobs, and must be rolled back."""
        if takes_due_jobs(calls, reply) or pops_jobs(calls, reply):
            raise CommandError(self._node.disk.refusal or "")

    def on_refused(self, session: Session, spec: CommandSpec, command: Command) -> None:
        role = self._workers.role_of(session)
        adding = [inner for inner, _ in writes_in(spec, command) if not inner.frees and not is_pop(inner)]
        if role == DECLARED and adding:
            self._failed_roles.add(DECLARED)
        elif role != OUTSIDER and any(inner.name in PUSHES for inner in adding):
            self._failed_roles.add(NEIGHBOR)

    def sweep(self) -> None:
        if self._node.disk.refusal is None:
            self._writes.clear()
            self._failed_roles.clear()
