"""Tests workers that share their address with many producers when space runs out, under other key prefixes.

Dramatiq, Bull and arq are not in the table of job libraries. With `-rP`, pytest shows what was counted.
"""

from __future__ import annotations

import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

import pytest
import redis

from tests.programs.launching import ENVIRONMENT, HERE, interpreter
from tests.programs.space_drill import (
    FAULT_S,
    LIBRARIES,
    MARKS,
    MIB,
    Library,
    Server,
    count_lost_jobs,
    full_disk,
    launch,
    maxmemory,
    started_server,
    supervise,
)
from tests.support.cluster.harness import HANG_S, eventually

pytestmark = MARKS

PREFIXES = {"celery": "shop_", "rq": "shop", "huey": "shop", "bullmq": "{shop}", "sidekiq": "{shop}"}
PREFIXED = {library.name: replace(library, prefix=PREFIXES[library.name]) for library in LIBRARIES} | {
    "dramatiq": Library("dramatiq", "chained_jobs.py", "queues", recovery_s=30, prefix="shop"),
    "bull": Library("bull", "chained-bullmq.mjs", prefix="{shop}"),
    "arq": Library("arq", "chained_jobs.py", "arq", recovery_s=30, prefix="shop"),
}
PRODUCERS = 40
PUSHED_BYTES = 8 * 1024

any_library = pytest.mark.parametrize("library", PREFIXED.values(), ids=PREFIXED)
any_fault = pytest.mark.parametrize("fault", [full_disk, maxmemory])


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    with started_server(tmp_path) as server:
        yield server


@contextmanager
def crowd(server: Server, key: str, removals: int) -> Iterator[None]:
    """Each producer keeps pushing on its own connection. After each round, `removals` elements are removed.

    With removals, each producer is slower than the consumers, and so looks like a job that enqueues another."""
    producers = [redis.Redis(*server.address, single_connection_client=True) for _ in range(PRODUCERS)]
    is_done = threading.Event()

    def push() -> None:
        while not is_done.wait(0.05):
            for producer in producers:
                with suppress(redis.RedisError):
                    producer.rpush(key, bytes(PUSHED_BYTES))
            with suppress(redis.RedisError):
                producers[0].ltrim(key, removals, -1)

    (thread := threading.Thread(target=push)).start()
    try:
        yield
    finally:
        is_done.set()
        thread.join()
        for producer in producers:
            producer.close()


def jobs_lost(library: Library, fault, server: Server, directory: Path, login: dict[str, str]) -> int:
    server.store_other_data()
    with closing(launch(library, server, directory, job_s=0.4)) as application:
        eventually(lambda: len(application.lines("produce", "sent")) == library.jobs, "all jobs are enqueued")
        application.add_worker(**login)
        eventually(lambda: application.jobs_run(), "the worker is busy")
        with fault(server), crowd(server, "other", removals=PRODUCERS // 4):
            assert len(application.jobs_run()) < 2 * library.jobs, "the fault came too late"
            supervise(application, FAULT_S)
        if (lost := count_lost_jobs(library, application)) and not login:
            # On either server, Celery and Dramatiq hold on to a job that they could not acknowledge.
            application.kill_workers()
            lost = count_lost_jobs(library, application)
        return lost


@any_library
@any_fault
def test_no_job_is_lost_with_a_worker_user(library: Library, fault, server: Server, tmp_path: Path) -> None:
    assert jobs_lost(library, fault, server, tmp_path, server.declare_workers()) == 0


@any_library
def test_declared_workers_wait_once_their_results_fill_the_margin(
    library: Library, server: Server, tmp_path: Path
) -> None:
    server.store_other_data()
    leader = server.disks.client(server.disks.wait_for_leader())
    with closing(launch(library, server, tmp_path)) as application:
        eventually(lambda: len(application.lines("produce", "sent")) == library.jobs, "all jobs are enqueued")
        with maxmemory(server), crowd(server, "other", removals=0):
            application.add_worker(**server.declare_workers(), RESULT_BYTES=str(20 * MIB // 30))
            eventually(lambda: leader.info("raft")["jobs_wait_for"] == "memory", "the workers wait", poll_s=0.2)
            supervise(application, FAULT_S)
            assert len(application.jobs_run()) < 2 * library.jobs
        assert count_lost_jobs(library, application) == 0


@any_library
@any_fault
def test_no_more_jobs_are_lost_than_with_redis(library: Library, fault, tmp_path: Path) -> None:
    def lost_on(redis_release: str) -> int:
        (directory := tmp_path / (redis_release or "kvnode")).mkdir()
        with started_server(directory, redis_release) as server:
            return jobs_lost(library, fault, server, directory, {})

    lost = lost_on("")
    assert lost == 0 or lost <= lost_on("7.0")


def test_huey_retries_the_tasks_that_a_full_disk_has_failed(server: Server, tmp_path: Path) -> None:
    """RedisExpireHuey stores each error with SET first. These tasks outlast their receipts."""
    library = replace(PREFIXED["huey"], jobs=8)
    with closing(launch(library, server, tmp_path, job_s=3)) as application:
        application.add_worker()
        eventually(lambda: application.jobs_run(), "the worker is busy")
        supervise(application, 1)
        eventually(lambda: not server.client.exists("kvnode:receipts"), "the pops are confirmed")
        with full_disk(server):
            supervise(application, FAULT_S)
        assert count_lost_jobs(library, application) == 0


def test_a_queue_drains_after_producers_at_its_address_have_outrun_its_worker(server: Server) -> None:
    server.limit_memory(MIB)
    with redis.Redis(*server.address) as worker:
        with crowd(server, "queue:jobs", removals=0):
            while server.client.info("raft")["worker_writes_refused"] < 50 * PRODUCERS:
                assert worker.brpop("queue:jobs", 3)
                time.sleep(0.02)
        assert all(worker.brpop("queue:jobs", 3) for _ in range(server.client.llen("queue:jobs")))


def test_bullmq_runs_a_burst_once_although_its_queue_and_worker_share_a_client(server: Server) -> None:
    server.limit_memory(MIB)
    command = [interpreter("burst-bullmq.mjs"), HERE / "burst-bullmq.mjs", *map(str, server.address)]
    output = subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True, timeout=10 * HANG_S, check=True)
    added, refused, runs, jobs_run = map(int, output.stdout.split())
    assert (runs, jobs_run) == (added, added)
    assert min(added, refused) > 0


def test_sidekiq_keeps_its_due_jobs_while_the_margin_is_used_up(server: Server, tmp_path: Path) -> None:
    library = PREFIXED["sidekiq"]
    server.store_other_data()
    with closing(launch(library, server, tmp_path, delay_s=1)) as application:
        eventually(lambda: server.client.zcard("{shop}:schedule") == library.jobs, "all jobs are scheduled")
        server.limit_memory(2 * MIB)
        with redis.Redis(*server.address, single_connection_client=True) as other_worker:
            other_worker.brpop("queue:other", 0.01)
            with suppress(redis.OutOfMemoryError):
                for number in range(100):
                    other_worker.setrange(f"result:{number}", MIB // 4, "x")
        application.add_worker()
        eventually(lambda: "OOM" in (tmp_path / "work.log").read_text(), "Sidekiq has started")
        supervise(application, 2 * FAULT_S)
        assert server.client.zcard("{shop}:schedule") == library.jobs
        server.limit_memory(1024 * MIB)
        assert count_lost_jobs(library, application) == 0
