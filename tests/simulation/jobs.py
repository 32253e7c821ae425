"""The job workload of a run, with receipts and CLIENT PAUSE.

S29: Every pushed job is either recorded by a worker or still queued, and no receipt stays forever.
S30: No job is pushed, popped or recorded during a pause, and a pause ends by itself.
"""

from __future__ import annotations

from collections.abc import Callable

from kvnode.log.record import Record
from tests.simulation.checks import Checks
from tests.simulation.job_clients import LIST, RECORDED, SORTED_SET, JobWorker, Pauser, Producer, ScriptKiller
from tests.simulation.model import RECEIPTS, Model, effects_of
from tests.simulation.world import Violation

KEYS = (LIST.encode(), SORTED_SET.encode(), RECORDED.encode())
DRIFT_CORRECTION_MS = 100
WAIT_MS_MAX = 40_000.0
"""Allows for the cluster to recover, and then for the longest pause or two scans of the receipts."""


class Jobs:
    worker_class = JobWorker

    def __init__(self, checks: Checks) -> None:
        self.world = checks.world
        self.hosts = checks.hosts
        self._producer, self._pauser = Producer(checks), Pauser(checks)
        self._workers = [self.worker_class(number, checks) for number in range(self.world.options.job_workers)]
        self._clients = [self._producer, self._pauser, ScriptKiller(checks), *self._workers]

    def start(self) -> None:
        for client in self._clients:
            client.rest()

    def wait_for_pause(self) -> None:
        """Wait until the last pause is over. Its end is absolute, so one that began at a wrong time needs UNPAUSE."""

        def is_over() -> bool:
            nodes = [host.node for host in self.hosts]
            if not all(nodes) or not any(n.raft.leading and n.raft.leading.has_committed for n in nodes):
                return False
            is_paused = any(node.sessions.client_pause.is_active() for node in nodes)
            if is_paused and self.world.were_clocks_ahead:
                self._pauser.unpause()
            return not is_paused and not any(client.is_busy for client in self._clients)

        self._wait_until(is_over, "S30 the clients stay paused")

    def finish(self, has_converged: Callable[[], bool]) -> None:
        self._wait_until(
            lambda: has_converged() and self.hosts[0].node.applier.keyspace.lookup_in(0, RECEIPTS) is None,
            "S29 a receipt is neither deleted nor returned",
        )

    def _wait_until(self, is_done: Callable[[], bool], failure: str, wait_ms: float = WAIT_MS_MAX) -> None:
        end_ms = self.world.now_ms + wait_ms
        while not is_done():
            if self.world.now_ms > end_ms:
                raise Violation(f"{failure}: {'; '.join(map(repr, self.hosts))}")
            self.world.run_until(self.world.now_ms + 50)

    def check(self, records: list[Record]) -> None:
        """After a disk rollback, only the jobs that were pushed later count."""
        model = Model()
        model.extend(records)
        listed, scored, recorded = (model.values.get((0, key), ()) for key in KEYS)
        queued = [*listed, *(job for _, job in scored)]
        pushed = {job for job, order in self._producer.pushed.items() if order > (self.world.rolled_back_at or 0)}
        if lost := pushed.difference(queued, recorded):
            raise Violation(f"S29 jobs are neither recorded nor queued: {sorted(lost)}")
        if len(set(queued)) < len(queued):
            raise Violation(f"S29 a job is queued twice: {queued}")
        self.world.count("jobs pushed", len(pushed))
        self.world.count("jobs recorded", len(pushed.intersection(recorded)))
        self._check_pauses(records)

    def _check_pauses(self, records: list[Record]) -> None:
        """A jump of all clocks ends a pause, and the log does not show a jump that was corrected between records.

        A record gets its time after its commands have run, and a leader may correct its drift in between."""
        end_ms = 0
        slack_ms = DRIFT_CORRECTION_MS if self.world.options.clock_drift else 0
        for record in records:
            for seq, entry in enumerate(record.entries, record.first_seq):
                effects = [effect for _, effect in effects_of(entry) if len(effect) > 1]
                if [effect[0] for effect in effects if effect[1] == RECEIPTS] == ["HDEL"]:
                    self.world.count("receipts returned", any(effect[1] in KEYS for effect in effects))
                    continue
                if record.time_ms + slack_ms >= end_ms or self.world.were_clocks_ahead:
                    end_ms = 0
                for verb, key, *operands in effects:
                    if (verb, key) == ("SETTING", b"client-pause"):
                        end_ms = int(operands[0].partition(b" ")[2] or 0)
                        self.world.count("client pauses", end_ms > 0)
                    elif key in KEYS and end_ms:
                        raise Violation(f"S30 seq {seq} is {end_ms - record.time_ms} ms before a pause ends: {entry}")
