"""Measures Celery and BullMQ jobs per second, from the first job submitted to the last job run.

The producers and workers are those of tests/programs/test_job_queues.py, with the libraries' default settings. They
connect to the leader or primary. The libraries do not send WAIT, so Valkey replies once its primary has fsynced.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from benchmarks.bench import Bench, Measured, in_turn
from benchmarks.results import Sample
from benchmarks.systems.processes import HOST, NotReady, Servers

ROOT = Path(__file__).parents[2]
PROGRAMS = ROOT / "tests" / "programs"
PRODUCERS = 2
WORKERS = 2
WARM_UP_JOBS = 200
JOBS = {"celery": 1000, "bullmq": 5000}
"""The jobs in one measurement, for each second of `Bench.seconds`."""


def measure(bench: Bench) -> Measured:
    """Give each library new clusters. In each round, run it on both systems back to back."""
    for library, command in installed_libraries().items():
        valkey = bench.valkey(f"valkey-{library}")
        if valkey is None:
            return
        with bench.kvnode(f"kvnode-{library}") as kvnode, valkey, ExitStack() as stack:
            applications = [Application(command, system, stack) for system in (kvnode, valkey)]
            for application in applications:
                application.run(WARM_UP_JOBS)
            jobs = int(JOBS[library] * bench.seconds)
            for number in range(bench.rounds):
                for application in in_turn(applications, number):
                    figures = {"per_second": jobs / application.run(jobs)}
                    yield Sample(library, application.system.label, number, figures)


def installed_libraries() -> dict[str, list[str]]:
    """Return the command for each library that `make libraries` has installed."""
    commands = {}
    if python := shutil.which(ROOT / ".venv" / "programs-queues" / "bin" / "python"):
        commands["celery"] = [python, str(PROGRAMS / "celery_jobs.py")]
    if (node := shutil.which("node")) and (PROGRAMS / "node_modules" / "bullmq").exists():
        commands["bullmq"] = [node, str(PROGRAMS / "bullmq-jobs.mjs")]
    return commands


class Application:
    """The producers and workers of one library on one system. They run until `stack` is closed."""

    def __init__(self, command: Sequence[str], system: Servers, stack: ExitStack) -> None:
        self.system = system
        nodes = json.dumps([[HOST, system.ports[system.leader()]]])
        roles = ["produce"] * PRODUCERS + ["work"] * WORKERS
        self._processes = [stack.enter_context(self._running([*command, role, nodes], role)) for role in roles]
        self._output = stack.enter_context((system.home / "work.out").open("rb"))
        self._submitted = 0
        self._ran = 0
        self._unfinished = b""  # A reader can see the first part of a write that crosses a page.

    @contextmanager
    def _running(self, command: Sequence[str], role: str) -> Iterator[subprocess.Popen[bytes]]:
        with (
            (self.system.home / f"{role}.out").open("ab") as out,
            (self.system.home / "library.out").open("ab") as log,
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=out, stderr=log, process_group=0) as process,
        ):
            try:
                yield process
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)

    def run(self, jobs: int) -> float:
        """Submit jobs, and return the seconds until all have run."""
        numbers = range(self._submitted, self._submitted + jobs)
        self._submitted += jobs
        begin = time.monotonic()
        for index, producer in enumerate(self._processes[:PRODUCERS]):
            assert producer.stdin is not None
            producer.stdin.write(b"".join(b"%d\n" % number for number in numbers[index::PRODUCERS]))
            producer.stdin.flush()
        self.system.wait_for("all jobs to run", self._is_done)
        return time.monotonic() - begin

    def _is_done(self) -> bool:
        if any(process.poll() is not None for process in self._processes):
            raise NotReady(f"{self.system.label}: a producer or worker exited: {self.system.output_tail('library')}")
        *lines, self._unfinished = (self._unfinished + self._output.read()).split(b"\n")
        self._ran += sum(line.startswith(b"ran ") for line in lines)
        return self._ran >= self._submitted
