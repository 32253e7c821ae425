"""Tests that each job queue gets through its largest step on 50,000 jobs of 1 KB, with the default settings.

The library is connected to a follower. Other clients read and write at every node meanwhile, and must see no error and
no election. `KVNODE_PROGRAMS_JOBS` changes the number of jobs. With `-rP`, pytest shows the slowest commands.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

from tests.programs.launching import ENVIRONMENT, HERE, SERVER, interpreter, kill_group
from tests.support.cluster.harness import Cluster

pytestmark = pytest.mark.skipif(bool(SERVER), reason="these tests need a kvnode cluster")

JOBS = os.environ.get("KVNODE_PROGRAMS_JOBS", "50000")
HANG_S = 900
STEPS = {
    "backlog_queues.py": "huey_schedule rq_empty rq_schedule dramatiq_maintenance dramatiq_requeue celery_purge "
    "saq_schedule_and_sweep",
    "backlog-queues.mjs": "bullmqRemoveOnComplete bullmqDrain bullmqClean bullmqObliterate bullmqPromote "
    "bullRemoveOnComplete bullClean beeQueueRaiseDelayed",
    "backlog-sidekiq.rb": "sidekiq_kill",
}


def interpreter_of(program: str) -> str:
    if not program.endswith(".rb"):
        return interpreter(program)
    ruby = shutil.which("ruby")
    if ruby is None or subprocess.run([ruby, "-rsidekiq", "-e", ""], capture_output=True, check=False).returncode:
        pytest.skip("Sidekiq is not installed (Debian: ruby-sidekiq)")
    return ruby


def repeat_during(process: subprocess.Popen, cluster: Cluster, id: str, command: str) -> None:
    client = cluster.client(id, socket_timeout=HANG_S)
    while process.poll() is None:
        client.execute_command(command, "bystander")
        time.sleep(0.1)


@contextmanager
def long_request_timeout(cluster: Cluster) -> Iterator[None]:
    name = "request_timeout_ms"
    with ExitStack() as undo:
        for client in map(cluster.client, cluster.ids):
            undo.callback(client.config_set, name, client.config_get(name)[name])
            client.config_set(name, 60_000)
        yield


@pytest.mark.alone  # On a busy machine, these steps outlast the default timeouts.
@pytest.mark.parametrize(
    ("program", "step"), [pytest.param(program, step, id=step) for program in STEPS for step in STEPS[program].split()]
)
def test_a_backlog_shrinks_while_other_clients_wait(cluster: Cluster, program: str, step: str) -> None:
    leader = cluster.wait_for_leader()
    term = cluster.info(leader)["term"]
    cluster.client(leader).execute_command("SLOWLOG", "RESET")
    host, port = cluster.address(cluster.followers()[0])
    command = [interpreter_of(program), HERE / program, f"{host}:{port}", "0", step]
    process = subprocess.Popen(command, env=ENVIRONMENT | {"BACKLOG_JOBS": JOBS}, process_group=0)
    with ThreadPoolExecutor(2 * len(cluster.ids)) as threads:
        others = [threads.submit(repeat_during, process, cluster, id, c) for id in cluster.ids for c in ("GET", "INCR")]
        try:
            assert process.wait(HANG_S) == 0
        finally:
            kill_group(process)
    slowest = sorted(cluster.client(leader).slowlog_get(128), key=lambda entry: -entry["duration"])
    print(*(f"{entry['duration'] // 1000} ms: {entry['command'][:60]}" for entry in slowest[:2]), sep="\n")
    for other in others:
        other.result()
    with long_request_timeout(cluster):  # The digest of a backlog takes seconds.
        cluster.wait_until_equal()
    assert [cluster.info(id)["term"] for id in cluster.ids] == [term] * len(cluster.ids)
