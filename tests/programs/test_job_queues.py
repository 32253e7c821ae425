"""Tests that Celery and BullMQ run 10,000 jobs while the leader is killed 20 times.

`KVNODE_PROGRAMS_JOBS` and `KVNODE_PROGRAMS_KILLS` change these numbers. With `-rP`, pytest shows what was counted.

A program gets its role and a JSON list of [host, port]. It connects to a single node directly, and uses several nodes
as Sentinels. In the role `work`, it prints `ran N` whenever it runs job N. In the role `produce`, it reads job numbers
from standard input and prints `sent N` for each. After a failed attempt it prints `error <text>` and tries again. At
the end of its input, it prints `result N` for each job whose stored result is correct.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.cluster.harness import Cluster, eventually
from tests.programs.launching import ENVIRONMENT, HERE, SERVER, interpreter, kill_group, leader_other_than

pytestmark = pytest.mark.skipif(bool(SERVER), reason="these tests need a kvnode cluster")

JOBS = int(os.environ.get("KVNODE_PROGRAMS_JOBS", "10000"))
KILLS = int(os.environ.get("KVNODE_PROGRAMS_KILLS", "20"))
WORKERS = 2
PROGRAMS = [pytest.param("celery_jobs.py", id="celery"), pytest.param("bullmq-jobs.mjs", id="bullmq")]

RECOVERY_S = 150
"""How long a library may take to run a job again whose worker lost its connection. Celery checks every 100 s."""
SETTLE_S = 5
"""Workers store a result after they report the job. This is also the time in which late duplicates are noticed."""


@dataclass(frozen=True)
class Counts:
    lost_jobs: int = 0
    duplicates: int = 0
    missing_results: int = 0
    producer_errors: int = 0
    worker_exits: int = 0


class Application:
    """One producer and its workers. A worker that exits is counted and restarted, as a supervisor would do."""

    def __init__(self, program: str, nodes: list[tuple[str, int]], directory: Path) -> None:
        self._command = [interpreter(program), HERE / program]
        self._nodes = json.dumps(nodes)
        self._directory = directory
        self._producer = self._start("produce", subprocess.PIPE)
        self._workers = [self._start("work") for _ in range(WORKERS)]
        self.worker_exits = 0

    def _start(self, role: str, stdin: int = subprocess.DEVNULL) -> subprocess.Popen:
        command = [*self._command, role, self._nodes]
        with (self._directory / f"{role}.out").open("ab") as out, (self._directory / f"{role}.log").open("ab") as log:
            return subprocess.Popen(command, stdin=stdin, stdout=out, stderr=log, env=ENVIRONMENT, process_group=0)

    def lines(self, role: str, word: str) -> list[str]:
        return re.findall(rf"^{word} (.*)\n", (self._directory / f"{role}.out").read_text(), re.MULTILINE)

    def submit(self, numbers: range) -> None:
        self._producer.stdin.write("".join(f"{number}\n" for number in numbers).encode())
        self._producer.stdin.flush()

    def jobs_run(self) -> set[int]:
        assert self._producer.poll() is None, (self._directory / "produce.log").read_text()[-4000:]
        for index, worker in enumerate(self._workers):
            if worker.poll() is not None:
                kill_group(worker)
                self._workers[index] = self._start("work")
                self.worker_exits += 1
        return set(map(int, self.lines("work", "ran")))

    def wait_for_all_jobs(self) -> None:
        """Wait until every job has run, or no further one has for RECOVERY_S."""
        count, deadline = -1, 0.0
        while (current := len(self.jobs_run())) < JOBS and (current > count or time.monotonic() < deadline):
            if current > count:
                count, deadline = current, time.monotonic() + RECOVERY_S
            time.sleep(0.2)
        time.sleep(SETTLE_S)

    def finish(self) -> Counts:
        ran = self.jobs_run()
        assert len(self.lines("produce", "sent")) == JOBS
        self._producer.stdin.close()
        assert self._producer.wait(RECOVERY_S) == 0, (self._directory / "produce.log").read_text()[-4000:]
        return Counts(
            lost_jobs=len(set(range(JOBS)) - ran),
            duplicates=len(self.lines("work", "ran")) - len(ran),
            missing_results=len(ran - set(map(int, self.lines("produce", "result")))),
            producer_errors=len(self.lines("produce", "error")),
            worker_exits=self.worker_exits,
        )

    def close(self) -> None:
        for process in (self._producer, *self._workers):
            kill_group(process)
        self._producer.stdin.close()


def run_jobs(
    program: str, nodes: list[tuple[str, int]], cluster: Cluster, victim: Callable[[], str], directory: Path
) -> Counts:
    """Submit the jobs in one batch per kill. Each kill comes when a tenth of its batch has run."""
    with closing(Application(program, nodes, directory)) as application:
        for kill in range(KILLS):
            batch = range(JOBS * kill // KILLS, JOBS * (kill + 1) // KILLS)
            leader = victim()
            application.submit(batch)
            eventually(
                lambda batch=batch: len(application.jobs_run().intersection(batch)) > len(batch) // 10,
                f"the workers continue after {kill} kills (see {directory})",
                RECOVERY_S,
            )
            cluster.restart(leader)
        application.wait_for_all_jobs()
        counts = application.finish()
    print(f"{program}: {JOBS} jobs, {KILLS} leader kills, {WORKERS} workers: {counts}")
    cluster.wait_until_equal()
    return counts


@pytest.mark.parametrize("program", PROGRAMS)
def test_every_job_runs_once_at_a_surviving_node(program: str, cluster: Cluster, tmp_path: Path) -> None:
    node = cluster.followers()[0]
    counts = run_jobs(program, [cluster.address(node)], cluster, lambda: leader_other_than(node, cluster), tmp_path)
    assert counts == Counts()


@pytest.mark.parametrize("program", PROGRAMS)
def test_only_pops_in_flight_are_lost_through_sentinel(program: str, cluster: Cluster, tmp_path: Path) -> None:
    """Clients follow the leader, so each kill takes their own node. The other counts depend on the library.

    A Celery worker has one BRPOP in flight, whose job is lost if the node dies between the commit and the reply.
    BullMQ moves a job to another list instead, and finds it there later.
    """
    counts = run_jobs(program, [cluster.address(id) for id in cluster.ids], cluster, cluster.wait_for_leader, tmp_path)
    assert counts.lost_jobs <= (KILLS * WORKERS if program.startswith("celery") else 0)
