"""Tests that applications work again after a flush or a purge, if the operator follows `kvnode recover`'s output.

The workers report each job to a file, so no mistake or recovery can change the counts. With `-rP`, pytest shows the
operator's commands and their output.
"""

from __future__ import annotations

import json
import re
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from itertools import cycle, product
from pathlib import Path
from threading import Event

import pytest
from redis import Redis

from tests.programs.job_application import PROGRAMS, RECOVERY_S, Application, kill_leader
from tests.programs.launching import SERVER, leader_other_than
from tests.programs.recovering import Operator
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import Cluster, eventually
from tests.support.forms import size

pytestmark = [pytest.mark.slow, pytest.mark.skipif(bool(SERVER), reason="these tests need a kvnode cluster")]

UNNOTICED_S = 10
SOON_S, LATE_S = 8, 18
"""Some scheduled jobs fall due while they are missing, and others after the recovery has begun."""
TRAFFIC_INTERVALS_S = [0.25] * 60 + [1.0] * 3600
"""The traffic eases, so that a busy machine does not collect an ever longer backlog."""
FAULTS = ("no fault", "leader kill", "SIGKILL", "SIGTERM")


@dataclass(frozen=True)
class Library:
    program: str
    purged: str
    """The pattern by which the operator recognizes the library's purge in the list."""
    backlog: int
    """The slowed worker needs at least 20 s for this many jobs. BullMQ obliterates 1,000 at a time."""
    in_flight_max: int = 0
    """How many jobs a worker can have taken that the library still stores. Sidekiq stores none."""


LIBRARIES = {
    "celery": Library(PROGRAMS["celery"], r'"celery"', 100, in_flight_max=8),
    "rq": Library(PROGRAMS["rq"], r'"rq:(job:|queue:default")', 40, in_flight_max=1),
    "sidekiq": Library(PROGRAMS["sidekiq"], r'"(queue:default|schedule)"', 200),
    "bullmq": Library(PROGRAMS["bullmq"], r'"bull:jobs:', 1500, in_flight_max=10),
    "django": Library("django_sessions.py", "FLUSHDB", 300),
}
EVERY_DRILL = [
    *product(("celery", "rq", "sidekiq", "bullmq"), ("flushall", "purge"), FAULTS),
    ("bullmq", "obliterate", "no fault"),  # This recovery writes nothing to the cluster, so no fault could strike.
]
SOME_DRILLS = [
    ("celery", "purge", "SIGTERM"),
    ("rq", "flushall", "SIGKILL"),
    ("sidekiq", "purge", "leader kill"),
    ("bullmq", "obliterate", "no fault"),
]
SOME_SESSION_DRILLS = [("purge", "leader kill")]


class Drill(ExitStack):
    """An application without a worker yet, and its operator. No fault kills the application's node."""

    def __init__(self, cluster: Cluster, directory: Path, library: str, fault: str = "no fault") -> None:
        super().__init__()
        self._cluster, self._node, self._fault = cluster, cluster.followers()[0], fault
        self.library = LIBRARIES[library]
        self.client = cluster.client(self._node)
        self.slow_file = directory / "slow"
        variables = {"SLOW_WHILE_EXISTS": str(self.slow_file), "WITH_SCHEDULER": "1"}
        self.application = Application(self.library.program, [cluster.address(self._node)], directory, variables, 0)
        self.enter_context(closing(self.application))
        self.operator = Operator(cluster, directory, None if fault == "no fault" else self._strike)
        self.enter_context(closing(self.operator))
        self.operator.merges_at_once = fault == "SIGTERM"  # The two signals cover the two ways to a merge.

    def _strike(self, recovery: subprocess.Popen) -> None:
        if self._fault == "leader kill":
            kill_leader(self._cluster, leader_other_than(self._node, self._cluster))
        else:
            recovery.send_signal(signal.Signals[self._fault])
            recovery.wait(RECOVERY_S)

    def numbers(self, role: str, word: str) -> list[int]:
        return [*map(int, self.application.lines(role, word))]

    def enqueue(self, count: int, delay_s: int = 0) -> set[int]:
        jobs = set(self.application.submit(count, delay_s))
        eventually(lambda: jobs.issubset(self.numbers("produce", "sent")), "the jobs are enqueued", RECOVERY_S)
        return jobs

    @contextmanager
    def traffic(self, delays_s: tuple[int, ...]) -> Iterator[None]:
        """Keep submitting jobs during the block, with each of the delays in turn."""
        is_over = Event()

        def submit() -> None:
            for interval_s, delay_s in zip(TRAFFIC_INTERVALS_S, cycle(delays_s)):
                if is_over.wait(interval_s):
                    return
                self.enqueue(1, delay_s)

        with ThreadPoolExecutor(1) as thread:
            task = thread.submit(submit)
            try:
                yield
            finally:
                is_over.set()
        task.result()

    def make(self, mistake: str) -> None:
        """Also write two keys that are not the library's, which `undo` checks."""
        self.client.mset({"untouched": "old", "rewritten": "old"})
        with self.operator.making_mistake():
            if mistake == "flushall":
                self.client.flushall()
            else:
                self.application.run_role(mistake)
        self.client.set("rewritten", "new")

    def undo(self, mistake: str) -> None:
        self.operator.undo("FLUSHALL" if mistake == "flushall" else self.library.purged)
        assert self.operator.faults or self._fault == "no fault"
        assert self.client.mget("untouched", "rewritten") == [b"old", b"new"]
        for url in self.operator.branch_urls:
            self.application.add_worker(BRANCH_URL=url)

    def finish_jobs(self) -> Counter[int]:
        """Check that every job runs. Return the number of runs of each, including those that a timeout would cause."""
        self.application.wait_for_all_jobs(settle_s=0)
        assert set(self.numbers("produce", "sent")) - self.application.jobs_run() == set()
        last = self.enqueue(1, delay_s=1)  # This job follows any duplicate through the schedule and the queue.
        self.application.wait_for_all_jobs(settle_s=1)
        assert last <= self.application.jobs_run()
        runs = Counter(self.numbers("work", "ran"))
        for url in ("redis://{}:{}".format(*self._cluster.address(self._node)), *self.operator.branch_urls):
            runs.update(unacknowledged_jobs(url))
        return runs


def unacknowledged_jobs(url: str) -> Iterator[int]:
    """Yield the jobs that are stored as taken by a worker. A library retries them after up to an hour."""
    with Redis.from_url(url, db=1) as client:
        for message in client.hvals("unacked"):
            yield int(json.loads(message)[0]["headers"]["id"].removeprefix("job-"))
    with Redis.from_url(url, decode_responses=True) as client:
        for id in {*client.zrange("rq:wip:default", 0, -1), *client.lrange("rq:queue:default:intermediate", 0, -1)}:
            yield int(re.search(r"\d+", client.hget(f"rq:job:{id.partition(':')[0]}", "description"))[0])
        for id in client.lrange("bull:jobs:active", 0, -1):
            yield json.loads(client.hget(f"bull:jobs:{id}", "data"))["number"]


@pytest.fixture
def cluster(tmp_path: Path, clusters: list[Cluster]) -> Cluster:
    """A new cluster, whose log has no other test's mistakes."""
    clusters.append(Cluster(tmp_path / "cluster"))
    return started(clusters[0])


@pytest.mark.parametrize(("library", "mistake", "fault"), size(SOME_DRILLS, SOME_DRILLS, long=EVERY_DRILL))
def test_every_job_of_a_running_application_runs(
    library: str, mistake: str, fault: str, cluster: Cluster, tmp_path: Path
) -> None:
    with Drill(cluster, tmp_path, library, fault) as drill:
        drill.application.add_worker()
        drill.application.run_some(1)
        drill.slow_file.touch()
        scheduled_first = drill.enqueue(3, LATE_S)
        waiting = drill.enqueue(drill.library.backlog)
        drill.enqueue(10, SOON_S)
        drill.enqueue(10, LATE_S)
        with drill.traffic(delays_s=(0, 0, 0, 3)):
            ran_before = drill.numbers("work", "ran")
            drill.make(mistake)
            sent_before = set(drill.numbers("produce", "sent"))
            time.sleep(UNNOTICED_S / 2)
            finished_unaided = drill.application.jobs_run()
            time.sleep(UNNOTICED_S / 2)
            ran_unaided = drill.application.jobs_run()
            assert ran_unaided - sent_before, "the application has stopped"
            assert waiting - ran_unaided, "the mistake has removed no job"
            drill.undo(mistake)
        drill.slow_file.unlink()
        runs = drill.finish_jobs()
        assert drill.application.finish().producer_errors == 0
        without_result = set(runs) - set(drill.numbers("produce", "result"))

    repeated = {job for job, count in runs.items() if count > 1}
    print(f"{len(runs)} jobs, {drill.operator.faults} faults, repeated: {sorted(repeated)}")
    assert max(runs.values()) <= 2
    if (library, mistake) == ("celery", "flushall"):
        assert not repeated & finished_unaided
        repeated -= scheduled_first  # A Celery worker holds these, and may finish them between preview and write.
    in_flight_max = 0 if mistake == "purge" else drill.library.in_flight_max  # A purge spares the jobs in flight.
    acknowledged_before = set(ran_before[::-1][in_flight_max:])
    assert repeated <= (sent_before & ran_unaided) - acknowledged_before
    assert len(repeated) <= in_flight_max

    have_ids_restarted = library == "bullmq" and mistake != "purge"
    assert bool(drill.operator.branch_urls) == have_ids_restarted
    if library in ("celery", "bullmq"):
        assert without_result <= (sent_before if have_ids_restarted else set())


@pytest.mark.parametrize(
    ("mistake", "fault"), size(SOME_SESSION_DRILLS, SOME_SESSION_DRILLS, long=[*product(("flushall", "purge"), FAULTS)])
)
def test_old_and_new_django_sessions_are_valid(mistake: str, fault: str, cluster: Cluster, tmp_path: Path) -> None:
    with Drill(cluster, tmp_path, "django", fault) as drill:
        drill.enqueue(drill.library.backlog)
        with drill.traffic(delays_s=(0,)):
            drill.make(mistake)
            time.sleep(UNNOTICED_S)
            drill.undo(mistake)
        drill.application.finish()
        assert drill.numbers("produce", "result") == drill.numbers("produce", "sent")


@pytest.mark.parametrize(
    ("library", "mistake", "count", "delay_s"),
    [("rq", "purge", 30, 0), ("bullmq", "obliterate", 20, 3), ("bullmq", "obliterate", size(1200, 1200, long=5000), 0)],
)
def test_an_idle_queue_returns_to_the_cluster(
    library: str, mistake: str, count: int, delay_s: int, cluster: Cluster, tmp_path: Path
) -> None:
    with Drill(cluster, tmp_path, library) as drill:
        drill.enqueue(count, delay_s)
        drill.make(mistake)
        drill.undo(mistake)
        assert not drill.operator.branch_urls
        drill.application.add_worker()
        assert set(drill.finish_jobs().values()) == {1}
        if library == "rq":
            assert drill.numbers("work", "ran") == drill.numbers("produce", "sent")


@pytest.mark.parametrize("new_jobs", size([5], [5], long=[5, 20, 25]))
def test_old_and_new_bullmq_jobs_with_the_same_ids_run_once(new_jobs: int, cluster: Cluster, tmp_path: Path) -> None:
    with Drill(cluster, tmp_path, "bullmq") as drill:
        drill.enqueue(20)
        drill.make("flushall")
        drill.application.add_worker()
        new = drill.enqueue(new_jobs)
        eventually(lambda: drill.application.jobs_run() == new, "the new jobs run")
        drill.undo("flushall")
        drill.enqueue(5)
        assert set(drill.finish_jobs().values()) == {1}
