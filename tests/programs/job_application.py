"""Runs a job queue library's producer and workers, injects faults, and counts what happened to the jobs.

A program gets its role and a JSON list of [host, port]. It connects to a single node directly, and uses several nodes
as Sentinels. In the role `work`, it prints `ran N` whenever it runs job N. In the role `produce`, it reads job numbers
from standard input and prints `sent N` for each. After a failed attempt it prints `error <text>` and tries again. At
the end of its input, a program in WITH_RESULTS prints `result N` for each job whose stored result is correct.

The programs of test_recovery_drill.py also accept a delay in seconds after a job's number, and empty their queue in the
role `purge`. Their jobs take half a second while the file named by SLOW_WHILE_EXISTS exists. SERVER_URL replaces the
nodes, and KEY_PREFIX changes the names of their keys (RQ has its own variable).

With RECORD_TIMES, the programs of test_standby_drill.py also print `queued`, `started` and `ended`, each followed by
the job's number, the ID of the producer or worker, and the Unix time.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass
from itertools import cycle, islice
from pathlib import Path

from tests.programs.launching import ENVIRONMENT, HERE, interpreter, kill_group, leader_other_than
from tests.support.cluster.harness import eventually

JOBS = int(os.environ.get("KVNODE_PROGRAMS_JOBS", "5000"))
FAULT_COUNT = int(os.environ.get("KVNODE_PROGRAMS_FAULTS", "20"))
PROGRAMS = {
    "celery": "celery_jobs.py",
    "bullmq": "bullmq-jobs.mjs",
    "rq": "rq_worker_jobs.py",
    "huey": "huey_jobs.py",
    "sidekiq": "sidekiq_jobs.rb",
}
ALL_PROGRAMS = {**PROGRAMS, "streaq": "streaq_jobs.py"}
"""Only PROGRAMS also run through Sentinel."""
WORKERS = 2
WITH_RESULTS = ("celery_jobs.py", "bullmq-jobs.mjs", "streaq_jobs.py")
RECOVERY_S = 150
"""How long a library may take to run a job again whose worker lost its connection. Celery checks every 100 s."""
SETTLE_S = 12
"""The time in which late duplicates are noticed. A receipt returns its job within 10 s."""
NO_QUORUM_S = 7


@dataclass(frozen=True)
class Counts:
    lost_jobs: int = 0
    duplicates: int = 0
    missing_results: int = 0
    producer_errors: int = 0
    worker_exits: int = 0


class Application:
    """One producer and its workers. A worker that exits is counted and restarted, as a supervisor would do."""

    def __init__(
        self,
        program: str,
        nodes: list[tuple[str, int]],
        directory: Path,
        variables: dict[str, str] | None = None,
        workers: int = WORKERS,
        libraries: str = "",
    ) -> None:
        """With the `variables` from generated.py, the program uses that configuration instead of `nodes`."""
        self._environment = ENVIRONMENT | (variables or {})
        self._command = [interpreter(program, libraries), HERE / program]
        self._nodes = json.dumps(nodes)
        self._directory = directory
        (directory / "work.out").touch()
        self._producer = self._start("produce", subprocess.PIPE)
        self._workers = [self._start("work") for _ in range(workers)]
        self._variables: dict[int, dict[str, str]] = {}  # those of each added worker, which a restart keeps
        self._waiters: list[subprocess.Popen] = []
        self.worker_exits = self._submitted = 0

    def _start(self, role: str, stdin: int = subprocess.DEVNULL, **variables: str) -> subprocess.Popen:
        command = [*self._command, role, self._nodes]
        with (self._directory / f"{role}.out").open("ab") as out, (self._directory / f"{role}.log").open("ab") as log:
            return subprocess.Popen(
                command, stdin=stdin, stdout=out, stderr=log, env=self._environment | variables, process_group=0
            )

    def add_worker(self, **variables: str) -> None:
        self._variables[len(self._workers)] = variables
        self._workers.append(self._start("work", **variables))

    def kill_workers(self) -> None:
        """They start again at the next call of `jobs_run`."""
        for worker in self._workers:
            kill_group(worker)

    def move_to(self, nodes: list[tuple[str, int]]) -> None:
        """Kill all processes, and start a producer and WORKERS workers for other nodes. Unsent jobs are dropped."""
        self.close()
        self._nodes = json.dumps(nodes)
        self._producer = self._start("produce", subprocess.PIPE)
        self._workers, self._waiters = [self._start("work") for _ in range(WORKERS)], []

    def run_role(self, role: str) -> None:
        """Run the program to its end in a role such as `purge`."""
        self._waiters.append(process := self._start(role))
        assert process.wait(RECOVERY_S) == 0, (self._directory / f"{role}.log").read_text()[-4000:]

    def lines(self, role: str, word: str) -> list[str]:
        return re.findall(rf"^{word} (.*)\n", (self._directory / f"{role}.out").read_text(), re.MULTILINE)

    def submit(self, count: int, delay_s: int = 0) -> range:
        numbers = range(self._submitted, self._submitted + count)
        self._submitted += count
        delay = f" {delay_s}" if delay_s else ""
        self._producer.stdin.write("".join(f"{number}{delay}\n" for number in numbers).encode())
        self._producer.stdin.flush()
        return numbers

    def await_result(self, number: int) -> None:
        """Start a Celery process that blocks until it can print `result N`, in the role `wait`."""
        self._waiters.append(waiter := self._start("wait", subprocess.PIPE))
        with waiter.stdin:
            waiter.stdin.write(b"%d" % number)
        eventually(lambda: self.lines("wait", "waiting"), "the process has subscribed to the result", poll_s=0.1)

    def run_some(self, count: int) -> None:
        """Submit jobs, and wait until a tenth of them have run."""
        batch = self.submit(count)
        eventually(
            lambda: len(self.jobs_run().intersection(batch)) > count // 10,
            f"the workers continue after job {batch.start} (see {self._directory})",
            RECOVERY_S,
            poll_s=0.05,
        )

    def jobs_run(self) -> set[int]:
        assert self._producer.poll() is None, (self._directory / "produce.log").read_text()[-4000:]
        for index, worker in enumerate(self._workers):
            if worker.poll() is not None:
                kill_group(worker)
                self._workers[index] = self._start("work", **self._variables.get(index, {}))
                self.worker_exits += 1
        return set(map(int, self.lines("work", "ran")))

    def wait_for_all_jobs(self, settle_s: float = SETTLE_S) -> None:
        """Wait until every job has run, or no further one has for RECOVERY_S."""
        count, deadline = -1, 0.0
        while (current := len(self.jobs_run())) < self._submitted and (current > count or time.monotonic() < deadline):
            if current > count:
                count, deadline = current, time.monotonic() + RECOVERY_S
            time.sleep(0.2)
        time.sleep(settle_s)

    def finish(self) -> Counts:
        ran = self.jobs_run()
        assert len(self.lines("produce", "sent")) == self._submitted
        self._producer.stdin.close()
        assert self._producer.wait(RECOVERY_S) == 0, (self._directory / "produce.log").read_text()[-4000:]
        results = set(map(int, self.lines("produce", "result")))
        return Counts(
            lost_jobs=len(set(range(self._submitted)) - ran),
            duplicates=len(self.lines("work", "ran")) - len(ran),
            missing_results=len(ran - results) if self._command[1].name in WITH_RESULTS else 0,
            producer_errors=len(self.lines("produce", "error")),
            worker_exits=self.worker_exits,
        )

    def close(self) -> None:
        for process in (self._producer, *self._workers, *self._waiters):
            kill_group(process)
        self._producer.stdin.close()


def run_jobs(
    library: str, cluster, ids: Sequence[str], faults: Sequence[Callable], directory: Path, count: int = FAULT_COUNT
) -> Counts:
    """Submit the jobs in one batch per fault. Each fault comes when a tenth of its batch has run."""
    with closing(Application(ALL_PROGRAMS[library], [cluster.address(id) for id in ids], directory)) as application:
        for fault in islice(cycle(faults), count):
            leader = cluster.wait_for_leader() if len(ids) > 1 else leader_other_than(ids[0], cluster)
            application.run_some(JOBS // FAULT_COUNT)
            fault(cluster, leader)
        application.wait_for_all_jobs()
        counts = application.finish()
    print(f"{library}: {JOBS // FAULT_COUNT * count} jobs, {count} faults: {counts}")
    return counts


# Faults. Through Sentinel, the leader is the clients' own node.


def kill_leader(cluster, leader: str) -> None:
    cluster.kill(leader)
    cluster.wait_for_leader()
    cluster.start(leader)


def lose_quorum(cluster, leader: str, seconds: float = NO_QUORUM_S) -> None:
    followers = [id for id in cluster.ids if id != leader]
    cluster.kill(*followers)
    time.sleep(seconds)
    cluster.start(*followers)


def kill_all(cluster, leader: str) -> None:
    cluster.kill(*cluster.ids)
    cluster.start(*cluster.ids)


def restart_leader(cluster, leader: str) -> None:
    cluster.stop(leader)
    cluster.start(leader)


FAULTS = (kill_leader, lose_quorum, kill_leader, kill_all, restart_leader)
