"""Tests that `kvnode usage` finds each library's queue without a worker, and then counts a worker at another member."""

from __future__ import annotations

import json
import subprocess

import pytest

from tests.programs.launching import ENVIRONMENT, HERE, SERVER, interpreter, kill_group
from tests.support.cli.running import done
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import Cluster, eventually

pytestmark = pytest.mark.skipif(bool(SERVER), reason="these tests need a kvnode cluster")

NAMES = {
    "celery": "mail",
    "celery-prefix": "shop:mail",
    "celery-separator": "mail",
    "celery-no-priorities": "mail",
    "celery-hash-tag": "{celery}",
    "rq": "rq:queue:mail",
    "rq-prefix": "{shop}:queue:mail",
    "huey": "huey.redis.mail",
    "huey-acks": "huey.redis.mail",
    "huey-priorities": "huey.redis.mail",
    "sidekiq": "queue:mail",
    "bullmq": "{shop}:mail",
}
PROGRAMS = {"sidekiq": "usage-sidekiq.rb", "bullmq": "usage-bullmq.mjs", "bull": "usage-bull.mjs"}


@pytest.fixture
def cluster(tmp_path, clusters) -> Cluster:
    """A reused cluster would still list the queues of earlier tests."""
    clusters.append(Cluster(tmp_path / "cluster", "AB"))
    return started(clusters[-1])


def command(cluster: Cluster, case: str, action: str) -> list[str]:
    """The library uses the leader, whereas the tool asks the follower."""
    program = PROGRAMS.get(case, "usage_queues.py")
    url = "redis://{}:{}/0".format(*cluster.address(cluster.wait_for_leader()))
    libraries = "" if case in PROGRAMS else "huey36" if case == "huey-acks" else "queues"
    return [interpreter(program, libraries), str(HERE / program), url, case, action]


def report(cluster: Cluster) -> dict:
    return json.loads(done("usage", "--json", "--timeout=30", "--cluster", cluster.spec))


def wait_for_queue(cluster: Cluster, **expected: object) -> dict:
    def matching() -> dict | None:
        queues = report(cluster)["queues"]
        print(queues)
        return queues[0] if len(queues) == 1 and expected.items() <= queues[0].items() else None

    return eventually(matching, f"the only queue has {expected}")


@pytest.mark.parametrize("case", NAMES)
def test_a_queue_is_found_with_no_worker_a_busy_one_and_a_waiting_one(cluster: Cluster, case: str) -> None:
    client = cluster.client("A")
    subprocess.run(command(cluster, case, "fill"), env=ENVIRONMENT, check=True)
    wait_for_queue(cluster, library=case.partition("-")[0], name=NAMES[case], depth=12, state="no workers")
    worker = subprocess.Popen(command(cluster, case, "work"), env=ENVIRONMENT, process_group=0)
    try:
        eventually(lambda: client.exists("started"), "a job starts")
        row = wait_for_queue(cluster, waiting_workers=0, busy_workers=1, state="draining")
        assert row["unconsumed_ms"] < row["observed_ms"]
        client.set("go", 1)
        wait_for_queue(cluster, depth=0, waiting_workers=1)
    finally:
        kill_group(worker)
    wait_for_queue(cluster, waiting_workers=0, busy_workers=0)


@pytest.mark.parametrize(("case", "key"), [("dramatiq", "dramatiq:mail"), ("bull", "bull:mail:wait")])
def test_the_queue_of_an_unknown_library_is_found_by_its_length_and_can_be_declared(cluster, case, key) -> None:
    subprocess.run(command(cluster, case, "fill"), env=ENVIRONMENT, check=True)
    eventually(lambda: [(row["name"], row["depth"]) for row in report(cluster)["possible_queues"]] == [(key, 12)], key)
    cluster.client("A").execute_command("CONFIG", "CLUSTERSET", "redeliver_extra_keys", key)
    wait_for_queue(cluster, name=key, library="other", found_by="declaration", depth=12, state="no workers")
    worker = subprocess.Popen(command(cluster, case, "work"), env=ENVIRONMENT, process_group=0)
    try:
        wait_for_queue(cluster, state="draining")
    finally:
        kill_group(worker)


def test_the_queue_of_an_unknown_library_is_found_by_its_blocked_worker(cluster: Cluster) -> None:
    worker = subprocess.Popen(command(cluster, "bull", "work"), env=ENVIRONMENT, process_group=0)
    try:
        wait_for_queue(cluster, name="bull:mail:wait", found_by="pops", depth=0, waiting_workers=1)
        subprocess.run(command(cluster, "bull", "fill"), env=ENVIRONMENT, check=True)
        wait_for_queue(cluster, depth=11, busy_workers=1)
    finally:
        kill_group(worker)
    wait_for_queue(cluster, depth=11, busy_workers=0)


def test_a_paused_queue_keeps_its_depth(cluster: Cluster) -> None:
    subprocess.run(command(cluster, "bullmq", "pause"), env=ENVIRONMENT, check=True)
    assert wait_for_queue(cluster, state="paused")["depth"] == 12


@pytest.mark.parametrize("case", ["rq-shop", "rq-shop-two-queues"])
def test_rq_with_its_own_prefix_gets_a_receipt_for_every_job(cluster: Cluster, tmp_path, case: str) -> None:
    """A worker moves its job from one queue, and pops it from several."""
    client = cluster.client("A")
    client.set("go", 1)
    worker = subprocess.Popen(command(cluster, case, "work"), env=ENVIRONMENT, process_group=0)
    try:
        eventually(lambda: cluster.info(cluster.wait_for_leader(), "clients")["blocked_clients"], "the worker waits")
        assert not cluster.info(cluster.wait_for_leader())["unprotected_queues"]
        subprocess.run(command(cluster, case, "fill"), env=ENVIRONMENT, check=True)
        eventually(lambda: client.zcard("shop:finished:mail") == 12, "all jobs have run")
    finally:
        kill_group(worker)
    log = done("inspect-log", "--json", str(tmp_path / "cluster" / cluster.wait_for_leader()))
    assert log.count('"HSET", "key": "kvnode:receipts"') == 12
