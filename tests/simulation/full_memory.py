"""The job workload of a run whose data exceeds `maxmemory`. The admin of settings.py moves that limit.

S38: Above the limit, the data grows by no more than the margin, and workers can empty the queues.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from kvnode import versions
from tests.simulation.checks import Checks
from tests.simulation.host import VALUE_BYTES_MAX, Host
from tests.simulation.job_clients import LIST, SORTED_SET, JobWorker, SynchronousClient
from tests.simulation.jobs import Jobs
from tests.simulation.model import RECEIPTS
from tests.simulation.world import Violation

RESULTS = "jobs:results"
RESULT_BYTES = (100, 800, 3000, 3000)
GROWTH_BYTES_MAX = VALUE_BYTES_MAX + 2 * (max(RESULT_BYTES) + 500)
"""The margin, with the write that crosses the limit and the one that crosses the margin's end."""
USER = "ACL SETUSER worker on >secret ~*queue:* ~jobs:* +@all -@admin"
DRAIN_MS_MAX = 120_000.0


class WritingWorker(JobWorker):
    """A worker whose jobs write results until the faults stop. Every second worker logs in as a restricted user."""

    expected_errors = (*JobWorker.expected_errors, "WRONGPASS")  # A disk rollback can delete the user.

    def __init__(self, number: int, checks: Checks) -> None:
        super().__init__(number, checks)
        self._is_restricted = number % 2 == 1
        self._purpose = self.random.choice(("", "", "recording"))  # Only the popping connection can fill the margin.

    def _act(self) -> None:
        if self._is_restricted and not self._connections:
            self._ask(USER, lambda _: self._ask("AUTH worker secret", self.rest, self._purpose))
        else:
            super()._act()

    def _run_job(self) -> None:
        self._write(self.random.choice((0, 1, 10)), "r" * self.random.choice(RESULT_BYTES))

    def _write(self, count: int, result: str, reply: Any = None) -> None:
        if count and self.world.is_faulty:
            push = self.random.choice(("RPUSH", "EVAL return(redis.call('RPUSH',KEYS[1],ARGV[1])) 1"))
            self._ask(f"{push} {RESULTS} {result}", partial(self._write, count - 1, result), self._purpose)
        else:
            self.rest()


class Cleaner(SynchronousClient):
    """Deletes the results now and then, and declares or undeclares the user of every second worker.

    After the faults, it sets a limit that any queue exceeds."""

    def __init__(self, checks: Checks) -> None:
        super().__init__("cleaner", checks, checks.world.options.safety_ms / 3)

    def _act(self) -> None:
        self._ask(f"DEL {RESULTS}", self._declare if self.world.is_faulty else self._lower_limit)

    def _declare(self, reply: Any) -> None:
        node = self._host.node
        if (
            node is None
            or node.applier.keyspace.version < versions.WORKER_USER
            or self.world.rolled_back_at is not None
        ):
            self.rest()
        else:
            change = self.random.choice(("SET worker_user worker", "SET worker_user worker", "UNSET worker_user"))
            self._ask(f"CONFIG CLUSTER{change}", self.rest)

    def _lower_limit(self, reply: Any) -> None:
        self._ask("CONFIG CLUSTERSET maxmemory 1 drain_when_full 0", self._stop)

    def _stop(self, reply: Any) -> None:
        self.works_overtime = False
        self.rest()


class JobsInFullMemory(Jobs):
    worker_class = WritingWorker

    def __init__(self, checks: Checks) -> None:
        super().__init__(checks)
        self._cleaner = Cleaner(checks)
        self._clients.append(self._cleaner)
        self._starts: dict[tuple[str, int], tuple[int, int]] = {}  # (host, life) -> (limit, start of the margin)
        self._watch = self.hosts[0].watch
        for host in self.hosts:
            host.watch = self._after_turn

    def _after_turn(self, host: Host) -> None:
        """The margin starts at the limit, or at a size that this node had before it led with that limit."""
        self._watch(host)
        if (node := host.node) is None:
            return
        limit, size = node.applier.evaluation.memory_limit.bytes_max, node.applier.keyspace.memory
        limit_before, start = self._starts.get((host.id, host.life), (0, 0))
        if limit != limit_before or not node.services.leader.can_serve():
            start = max(start, size)
        elif size <= limit or not limit:
            start = size
        self._starts[host.id, host.life] = limit, start
        growth = size - max(limit, start) if limit else 0
        if growth > GROWTH_BYTES_MAX:
            raise Violation(f"S38 the data has grown from {start} to {size} with maxmemory {limit} [{host!r}]")
        self.world.count("turns in the margin", growth > 0)
        self.world.count("turns in the margin with a worker_user", growth > 0 and node.config.worker_user != "")
        self.world.count("turns with a full margin", growth > VALUE_BYTES_MAX)

    def finish(self, has_converged: Callable[[], bool]) -> None:
        def is_drained() -> bool:
            node, keys = self.hosts[0].node, (LIST.encode(), SORTED_SET.encode(), RECEIPTS)
            return has_converged() and all(node.applier.keyspace.lookup_in(0, key) is None for key in keys)

        self._cleaner.work_overtime()
        self._wait_until(lambda: not self._cleaner.works_overtime, "S38 maxmemory cannot be set")
        for worker in self._workers:
            worker.work_overtime()
        self._wait_until(is_drained, "S38 the queues do not drain above maxmemory", DRAIN_MS_MAX)
        for worker in self._workers:
            worker.works_overtime = False
        super().finish(lambda: has_converged() and not any(worker.is_busy for worker in self._workers))
