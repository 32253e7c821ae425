"""Tests that applications work again after a flush or a purge, if the operator follows `kvnode recover`'s output.

The workers report each job to a file, so no mistake or recovery can change the counts. With `-rP`, pytest shows the
operator's commands and their output.
"""

from __future__ import annotations

import json
import pickle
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

from kvnode.admin.recover.finding.deletions import LISTED_MAX
from tests.programs.job_application import PROGRAMS, RECOVERY_S, Application, kill_leader
from tests.programs.launching import SERVER, leader_other_than
from tests.programs.recovering import CACHE, WRITE, Operator, Unfinished
from tests.support.cli.running import output_of
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import Cluster, eventually
from tests.support.cluster.migration import nodes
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
    statistics: str = ""
    """The pattern of the counters that the library's users know to be statistics."""
    certain: str = ""
    """The pattern of a purge that the manual says to undo, although it looks like a worker's step."""


LIBRARIES = {
    "celery": Library(PROGRAMS["celery"], r'celery"', 100, in_flight_max=8),
    "rq": Library(PROGRAMS["rq"], r':(job:|queue:default")', 40, in_flight_max=1),
    "sidekiq": Library(PROGRAMS["sidekiq"], r'(queue:default|schedule)"', 200, statistics="stat:(processed|failed)"),
    "bullmq": Library(PROGRAMS["bullmq"], ":jobs:", 1500, in_flight_max=10),
    "huey": Library(PROGRAMS["huey"], r'"huey\.', 100),
    "bull": Library(PROGRAMS["bullmq"], ":jobs:", 500, in_flight_max=10),
    "arq": Library("arq_queue.py", ':queue"', 100, in_flight_max=2),
    "dramatiq": Library("dramatiq_queue.py", ":default", 100, in_flight_max=6, certain=r'deleted: "[^"]*\.DQ"'),
    "django": Library("django_sessions.py", "FLUSHDB", 300),
}
QUEUES = [name for name in LIBRARIES if name != "django"]
SHOP = "{shop}"
EVERY_DRILL = [
    *product(QUEUES, ("", SHOP), ("flushall", "purge"), FAULTS),
    # These recoveries write nothing to the cluster, so no fault could strike.
    *product(("bullmq", "bull"), ("", SHOP), ["obliterate"], ["no fault"]),
]
SOME_DRILLS = [
    ("celery", SHOP, "purge", "SIGTERM"),
    ("rq", SHOP, "flushall", "SIGKILL"),
    ("sidekiq", SHOP, "flushall", "leader kill"),
    ("bullmq", SHOP, "obliterate", "no fault"),
    ("huey", SHOP, "purge", "leader kill"),
    ("bull", "", "flushall", "no fault"),
    ("arq", "", "flushall", "SIGTERM"),
    ("dramatiq", "", "purge", "no fault"),
]
CHOICES = {("sidekiq", "flushall"): {WRITE}}
"""Only this drill has a conflict."""
SOME_SESSION_DRILLS = [("purge", "leader kill")]
SOME_COLLISIONS = [("bullmq", 5, 2), ("bull", 5, 0)]


class Drill(ExitStack):
    """An application without a worker yet, and its operator. No fault kills the application's node."""

    def __init__(
        self,
        cluster: Cluster,
        directory: Path,
        library: str,
        fault: str = "no fault",
        prefix: str = "",
        db: int = 0,
    ) -> None:
        super().__init__()
        self._cluster, self._node, self._fault = cluster, cluster.followers()[0], fault
        self.library = LIBRARIES[library]
        self.client = cluster.client(self._node)
        self.slow_file = directory / "slow"
        self._url = "redis://{}:{}".format(*cluster.address(self._node)) + (f"/{db}" if db else "")
        variables = {"LIBRARY": library, "SLOW_WHILE_EXISTS": str(self.slow_file), "WITH_SCHEDULER": "1"}
        variables |= {"KEY_PREFIX": prefix, "RQ_KEY_PREFIX": prefix} if prefix else {}
        variables |= {"SERVER_URL": self._url} if db else {}
        self._name = library
        self.application = Application(self.library.program, [cluster.address(self._node)], directory, variables, 0)
        self.enter_context(closing(self.application))
        self.operator = Operator(
            cluster, directory, self.library.statistics, None if fault == "no fault" else self._strike
        )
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

    def wait_for(self, jobs: set[int]) -> None:
        eventually(lambda: jobs <= self.application.jobs_run(), "the jobs run", RECOVERY_S)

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
        self.operator.undo("FLUSHALL" if mistake == "flushall" else self.library.purged, self.library.certain)
        assert self.operator.faults or self._fault == "no fault"
        assert self.client.mget("untouched", "rewritten") == [b"old", b"new"]
        for url in self.operator.branch_urls:
            self.application.add_worker(SERVER_URL=url)

    def finish_jobs(self) -> Counter[int]:
        """Check that every job runs. Return the number of runs of each, including those that a timeout would cause."""
        self.application.wait_for_all_jobs(settle_s=0)
        assert set(self.numbers("produce", "sent")) - self.application.jobs_run() == set()
        last = self.enqueue(1, delay_s=1)  # This job follows any duplicate through the schedule and the queue.
        self.application.wait_for_all_jobs(settle_s=1)
        assert last <= self.application.jobs_run()
        runs = Counter(self.numbers("work", "ran"))
        for url in (self._url, *self.operator.branch_urls):
            runs.update(unacknowledged_jobs(self._name, url))
        return runs


def unacknowledged_jobs(library: str, url: str) -> Iterator[int]:
    """Yield the jobs that are stored as taken by a worker. A library retries them after up to an hour."""
    with Redis.from_url(url, db=int(library == "celery")) as client:
        for key in set(client.scan_iter(count=10_000)):
            if key.endswith(b"unacked"):
                for message in client.hvals(key):
                    yield int(json.loads(message)[0]["headers"]["id"].removeprefix("job-"))
            elif found := re.fullmatch(rb"(.*):(wip:default|queue:default:intermediate)", key):
                for id in client.zrange(key, 0, -1) if b"wip" in key else client.lrange(key, 0, -1):
                    job = b"%b:job:%b" % (found[1], id.partition(b":")[0])
                    yield int(re.search(rb"\d+", client.hget(job, "description"))[0])
            elif key.endswith(b":jobs:active"):
                for id in client.lrange(key, 0, -1):
                    yield json.loads(client.hget(key.removesuffix(b"active") + id, "data"))["number"]
            elif key.startswith(b"arq:job:"):
                yield pickle.loads(client.get(key))["a"][0]
            elif found := re.fullmatch(rb"(.*):__acks__\.[^.]+\.(.*)", key):
                messages = client.hgetall(b"%b:%b.msgs" % found.groups())
                yield from (json.loads(messages[id])["args"][0] for id in client.smembers(key) & messages.keys())


@pytest.fixture
def cluster(tmp_path: Path, clusters: list[Cluster]) -> Cluster:
    """A new cluster, whose log has no other test's mistakes."""
    clusters.append(Cluster(tmp_path / "cluster"))
    return started(clusters[0])


@pytest.mark.parametrize(("library", "prefix", "mistake", "fault"), size(SOME_DRILLS, SOME_DRILLS, long=EVERY_DRILL))
def test_every_job_of_a_running_application_runs(
    library: str, prefix: str, mistake: str, fault: str, cluster: Cluster, tmp_path: Path
) -> None:
    with Drill(cluster, tmp_path, library, fault, prefix) as drill:
        drill.application.add_worker()
        drill.application.run_some(1)
        if library == "sidekiq":  # It stores its statistics every few seconds.
            drill.enqueue(99)
            eventually(lambda: b"100" in drill.client.mget("stat:processed", f"{SHOP}:stat:processed"), "it counts")
        drill.slow_file.touch()
        late_due_s = time.monotonic() + LATE_S
        scheduled_first = drill.enqueue(3, LATE_S)
        waiting = drill.enqueue(drill.library.backlog)
        soon, late = drill.enqueue(10, SOON_S), scheduled_first | drill.enqueue(10, LATE_S)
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
            due_while_missing = soon if time.monotonic() < late_due_s else soon | late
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
    if (library, mistake) == ("dramatiq", "flushall"):
        repeated -= due_while_missing  # Its worker holds these in memory, and acknowledges them to missing keys.
    in_flight_max = 0 if mistake == "purge" else drill.library.in_flight_max  # A purge spares the jobs in flight.
    acknowledged_before = set(ran_before[::-1][in_flight_max:])
    assert repeated <= (sent_before & ran_unaided) - acknowledged_before
    assert len(repeated) <= in_flight_max

    have_ids_restarted = library in ("bullmq", "bull") and mistake != "purge"
    assert bool(drill.operator.branch_urls) == have_ids_restarted
    assert drill.operator.choices == CHOICES.get((library, mistake), set())
    if library in ("celery", "bullmq", "bull"):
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
    ("library", "prefix", "mistake", "count", "delay_s"),
    [
        ("rq", "", "purge", 30, 0),
        ("rq", SHOP, "delete", 30, 0),
        ("dramatiq", "", "purge", 1, 3),
        ("bull", "", "obliterate", 20, 0),
        ("bullmq", "", "obliterate", 20, 3),
        ("bullmq", "", "obliterate", size(1200, 1200, long=5000), 0),
    ],
)
def test_an_idle_queue_returns_to_the_cluster(
    library: str, prefix: str, mistake: str, count: int, delay_s: int, cluster: Cluster, tmp_path: Path
) -> None:
    with Drill(cluster, tmp_path, library, prefix=prefix) as drill:
        drill.enqueue(count, delay_s)
        drill.make(mistake)
        drill.undo(mistake)
        assert not drill.operator.branch_urls
        drill.application.add_worker()
        assert set(drill.finish_jobs().values()) == {1}
        if library == "rq":
            assert drill.numbers("work", "ran") == drill.numbers("produce", "sent")


@pytest.mark.parametrize(
    ("library", "new_jobs", "db"),
    size(SOME_COLLISIONS, SOME_COLLISIONS, long=[*product(("bullmq", "bull"), (5, 20, 25), (0, 2))]),
)
def test_old_and_new_jobs_with_the_same_ids_run_once(
    library: str, new_jobs: int, db: int, cluster: Cluster, tmp_path: Path
) -> None:
    with Drill(cluster, tmp_path, library, db=db) as drill:
        drill.enqueue(20)
        drill.make("flushall")
        drill.application.add_worker()
        new = drill.enqueue(new_jobs)
        drill.wait_for(new)
        drill.undo("flushall")
        drill.enqueue(5)
        assert set(drill.finish_jobs().values()) == {1}


def test_the_parents_of_bullmq_flows_follow_their_children_to_the_branch(cluster: Cluster, tmp_path: Path) -> None:
    with Drill(cluster, tmp_path, "bullmq") as drill:
        drill.application.run_role("flows")
        drill.make("flushall")
        drill.enqueue(1)
        drill.undo("flushall")
        (url,) = drill.operator.branch_urls
        for variables in {}, {"QUEUE": "parents"}, {"QUEUE": "parents", "SERVER_URL": url}:
            drill.application.add_worker(**variables)
        eventually(lambda: len(drill.application.jobs_run()) == 21, "all children and parents run")
        assert sorted(drill.numbers("work", "ran")) == [0, *range(100, 110), *range(200, 210)]


def test_the_tasks_that_hueys_scheduler_took_before_a_purge_do_not_run_again(cluster: Cluster, tmp_path: Path) -> None:
    with Drill(cluster, tmp_path, "huey") as drill:
        drill.application.add_worker()
        drill.application.run_some(1)
        with drill.operator.making_mistake():  # The operator cannot tell the scheduler's entries by their time.
            for _ in range(3):
                drill.wait_for(drill.enqueue(15, delay_s=1))
            drill.slow_file.touch()
            drill.enqueue(30)
            assert drill.client.delete("huey.redis.jobs")  # This is all that flush_queue() does.
        drill.operator.undo(drill.library.purged)
        drill.slow_file.unlink()
        assert set(drill.finish_jobs().values()) == {1}


def test_the_jobs_of_arq_return_with_their_data_under_volatile_lru(cluster: Cluster, tmp_path: Path) -> None:
    output_of("config", "set", "maxmemory_policy", "volatile-lru", "--yes", *nodes(cluster))
    with Drill(cluster, tmp_path, "arq") as drill:
        drill.application.add_worker()
        drill.enqueue(20, SOON_S)
        drill.make("flushall")
        drill.undo("flushall")
        assert drill.operator.choices == {CACHE}
        assert set(drill.finish_jobs().values()) == {1}


@pytest.mark.parametrize("are_ids_dropped", [False, True])
def test_rq_jobs_whose_keys_were_deleted_run_or_are_named(
    are_ids_dropped: bool, cluster: Cluster, tmp_path: Path
) -> None:
    with Drill(cluster, tmp_path, "rq", prefix=SHOP) as drill:
        drill.enqueue(30)
        keys = drill.client.keys(f"{SHOP}:job:*")
        with drill.operator.making_mistake():
            assert sum(map(drill.client.delete, keys)) == 30
        if are_ids_dropped:
            drill.application.add_worker()
            eventually(lambda: not drill.client.exists(f"{SHOP}:queue:default"), "the worker drops the ids")
            with pytest.raises(Unfinished, match="enqueue_job") as failure:
                drill.operator.undo(drill.library.purged)
            assert [key for key in keys if key.decode() not in str(failure.value)] == []
        else:
            drill.operator.undo(drill.library.purged)
            drill.application.add_worker()
            assert set(drill.finish_jobs().values()) == {1}


def test_held_celery_tasks_that_finish_after_a_flush_do_not_run_again(cluster: Cluster, tmp_path: Path) -> None:
    with Drill(cluster, tmp_path, "celery", prefix=SHOP, db=1) as drill, cluster.client("A", db=1) as broker:
        drill.application.add_worker()
        drill.application.run_some(1)
        held = drill.enqueue(10, SOON_S)
        eventually(lambda: broker.hlen(f"{SHOP}unacked") == 10, "the worker holds the tasks")
        drill.make("flushall")
        drill.wait_for(held)
        eventually(lambda: len(broker.keys(f"{SHOP}*celery-task-meta-*")) == 10, "the results are stored")
        drill.undo("flushall")
        assert set(drill.finish_jobs().values()) == {1}


def test_clearing_djangos_cache_neither_hides_a_flush_nor_repeats_its_undo(cluster: Cluster, tmp_path: Path) -> None:
    output_of("config", "set", "cache_databases", "2", "--yes", *nodes(cluster))
    (tmp_path / "site").mkdir()
    with Drill(cluster, tmp_path, "huey") as drill, Drill(cluster, tmp_path / "site", "django") as site:

        def clear_cache() -> None:
            site.enqueue(20)
            site.application.run_role("purge")

        jobs = drill.enqueue(20)
        drill.make("flushall")
        for _ in range(LISTED_MAX + 1):
            clear_cache()
        drill.undo("flushall")
        drill.application.add_worker()
        drill.wait_for(jobs)
        clear_cache()
        drill.operator.follow(f"{drill.operator.command} --undo flush --merge --yes")
        assert set(drill.finish_jobs().values()) == {1}
