"""Counts the workers of each queue at all members, because a worker may be connected to any of them.

A connection is a worker of the queues that its last blocking command named. It is *waiting* while it is in that
command, and otherwise *busy*. A member counts only when it is asked.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Generator
from typing import Any, Final

from kvnode import versions
from kvnode.node.context import NodeContext
from kvnode.node.peers.peers import Peers
from kvnode.node.protocol.peers import WorkerCounts, WorkerCountsWanted
from kvnode.node.queues.queues import Queues
from kvnode.node.queues.waiters import Waiters
from kvnode.node.usage.backlog import depth_of
from kvnode.node.usage.libraries import OTHER, Queue, queues_awaited
from kvnode.store.execution.slicing import Work, paced

COUNTS_LAST_MS: Final = 15_000.0
REPORT_BYTES_MAX: Final = 48 * 1024
ROW_BYTES: Final = 32
DEMAND_WORK: Final = 4
EMPTY_OTHERS_MAX: Final = 20
"""Many clients may each wait for a reply on a key of their own. Such empty keys must not displace the queues."""


def _row_bytes(queue: Queue) -> int:
    return ROW_BYTES + len(queue.name) + len(queue.group)


class Headcount:
    """`waiting` and `busy` are the sums as of the last `add_up`, which lack the workers of the `uncounted` members.

    `is_complete` is false if such a member is reachable, and so may well have workers."""

    def __init__(
        self, node: NodeContext, peers: Peers, queues: Queues, waiters: Waiters, is_reachable: Callable[[str], bool]
    ) -> None:
        self.waiting: Counter[Queue] = Counter()
        self.busy: Counter[Queue] = Counter()
        self.uncounted: list[str] = []
        self.is_complete = False
        self._node, self._peers, self._waiters, self._is_reachable = node, peers, waiters, is_reachable
        self._queues = queues
        self._counts: dict[str, tuple[float, WorkerCounts]] = {}  # by member, with the time of their arrival
        self._askers: set[str] = set()
        self._counting: Generator[None, None, Any] | None = None

    def message_handlers(self) -> dict[type, Callable[..., object]]:
        return {WorkerCountsWanted: lambda peer, _: self._askers.add(peer), WorkerCounts: self._on_counts}

    @property
    def counts_others(self) -> bool:
        """Earlier releases neither count nor understand the queues whose library is OTHER."""
        return self._node.keyspace.version >= versions.OTHER_QUEUES

    # At the node that asks

    def ask(self) -> None:
        self._askers.add(self._node.raft.id)
        if self._node.keyspace.version >= versions.WORKER_COUNTS:
            for peer in self._node.raft.peers:
                self._peers.send(peer, WorkerCountsWanted())

    def _on_counts(self, member: str, counts: WorkerCounts) -> None:
        self._counts[member] = self._node.turn.now_ms, counts

    def add_up(self) -> None:
        raft, now_ms = self._node.raft, self._node.turn.now_ms
        self.waiting, self.busy = Counter(), Counter()
        uncounted = {raft.id, *raft.peers}
        for member, (received_ms, counts) in self._counts.items():
            if member in uncounted and now_ms - received_ms < COUNTS_LAST_MS and self._is_reachable(member):
                for database, library, name, group, waiting, busy in counts.workers:
                    queue = Queue(database, library, name, group)
                    self.waiting[queue] += waiting
                    self.busy[queue] += busy
                if counts.is_complete:
                    uncounted.remove(member)
        self.uncounted = sorted(uncounted)
        self.is_complete = raft.leader is not None and not any(map(self._is_reachable, uncounted))

    # At each member

    def sweep(self) -> None:
        if self._askers:
            self._counting = self._counting or paced(self._answer())
            next(self._counting, None)

    def _answer(self) -> Work:
        rows: dict[Queue, list[Any]] = {}
        empty_others: dict[Queue, list[Any]] = {}
        size = 0
        for session, (number, wait) in self._waiters.last_waits.copy().items():
            db = self._node.keyspace.databases.get(number)
            for queue in dict.fromkeys(queues_awaited(number, db, wait)):
                row = rows.get(queue) or empty_others.get(queue)
                if row is None:
                    if queue.library == OTHER and (not self.counts_others or self._queues.holds_no_jobs(queue.name)):
                        continue
                    row = [number, queue.library, queue.name, queue.group, 0, 0]
                    if queue.library == OTHER and not depth_of(queue, db) and not self._queues.is_declared(queue.name):
                        if len(empty_others) < EMPTY_OTHERS_MAX:
                            empty_others[queue] = row
                    elif (size := size + _row_bytes(queue)) <= REPORT_BYTES_MAX:
                        rows[queue] = row
                row[-2 if self._waiters.is_waiting(session) else -1] += 1
            yield DEMAND_WORK * (1 + len(wait.demands))
        if size + sum(map(_row_bytes, empty_others)) <= REPORT_BYTES_MAX:
            rows |= empty_others
        counts = WorkerCounts(list(rows.values()), size <= REPORT_BYTES_MAX)
        for member in sorted(self._askers):
            if member == self._node.raft.id:
                self._on_counts(member, counts)
            elif member in self._node.raft.peers:
                self._peers.send(member, counts)
        self._askers, self._counting = set(), None
