"""Tests unmodified third-party Redis libraries against a follower while the leader is killed.

Each library runs in its own process (see `driver.py`). No command may fail.

Set `KVNODE_PROGRAMS_SERVER=127.0.0.1:6379` to use that server instead. The tests must also pass against Redis.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from tests.cluster.harness import HOST, ROOT, Cluster, eventually

SERVER = os.environ.get("KVNODE_PROGRAMS_SERVER", "")
HERE = Path(__file__).parent
INSTALLED = ROOT / ".venv" / "programs"
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("KVNODE_", "PYTHON"))}

QUICK = ["redis_lock.py", "redis_transaction.py", "django_cache.py"]
QUEUES = [
    "apscheduler_jobs.py",
    "celery_tasks.py",
    "channels_layers.py",
    "dramatiq_actors.py",
    "huey_tasks.py",
    "rq_jobs.py",
]
"""These use the libraries in requirements-queues.txt."""
ALL = [
    *QUICK,
    *QUEUES,
    "aiocache_cache.py",
    "arq_jobs.py",
    "bullmq.mjs results delayed retries flows",
    "bullmq.mjs drain",
    "cache-manager.mjs",
    "cashews_cache.py",
    "connect-redis.mjs",
    "django_redis_cache.py",
    "dogpile_cache.py",
    "flask_cache.py",
    "flask_sessions.py",
    "keyv.mjs",
    "limits_windows.py",
    "rate-limit-redis.mjs",
    "rate-limiter-flexible.mjs",
    "redlock.mjs",
    "slowapi_limits.py",
    "socket-io.mjs",
    "unstorage.mjs",
]
"""Drivers; where not all of their functions are meant, with the names of those that are."""

ENDS_S = 90
"""A program ends with a whole round, and may have waited for locks that nobody releases any more."""


def interpreter(program: str) -> str:
    if program.endswith(".mjs"):
        path = shutil.which("node") if (INSTALLED / "node_modules").exists() else None
    elif program.startswith("redis_"):
        path = sys.executable  # redis-py is here
    elif program.startswith("arq_"):
        path = shutil.which(f"{INSTALLED}-arq/bin/python")
    elif program in QUEUES or program.startswith("celery_"):
        path = shutil.which(f"{INSTALLED}-queues/bin/python")
    else:
        path = shutil.which(INSTALLED / "bin" / "python")
    return path or pytest.skip("the library is not installed (`make libraries` installs it; Node.js ones need npm)")


def kill_group(process: subprocess.Popen) -> None:
    """Kill a process that was started with `process_group=0`, and the workers that it has started."""
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def leader_other_than(node: str, cluster: Cluster) -> str:
    """Return the leader. If that is `node`, first pause it until another node leads."""
    others = [id for id in cluster.ids if id != node]
    while (leader := cluster.wait_for_leader()) == node:
        cluster.send_signal(node, signal.SIGSTOP)
        try:
            eventually(lambda: cluster.info(others[0])["leader"] in others, "another node leads")
        finally:
            cluster.send_signal(node, signal.SIGCONT)
    return leader


def drive(
    program: str, address: str, directory: Path, seconds: int, kills_s: list[int], kill: Callable[[], object]
) -> None:
    """Run a program, and call `kill` after each of the pauses in `kills_s`."""
    driver, *works = program.split()
    command = [interpreter(driver), HERE / driver, address, str(seconds), *works]
    output, log = directory / "output", directory / "log"
    with output.open("wb") as out, log.open("wb") as err:
        process = subprocess.Popen(command, stdout=out, stderr=err, env=ENVIRONMENT, cwd=directory, process_group=0)
        try:
            for pause_s in kills_s:
                with suppress(subprocess.TimeoutExpired):
                    process.wait(pause_s)
                    break
                kill()
            process.wait(seconds + ENDS_S)
        finally:
            kill_group(process)
    assert process.returncode == 0, log.read_text()
    assert json.loads(output.read_text().splitlines()[-1])["operations"]


def use(program: str, request: pytest.FixtureRequest, directory: Path, seconds: int, kills_s: list[int]) -> None:
    """At the server that the environment names, which is not killed, or at a follower."""
    if SERVER:
        drive(program, SERVER, directory, seconds, [], int)
        return
    cluster: Cluster = request.getfixturevalue("cluster")
    node = cluster.followers()[0]

    def kill() -> None:
        cluster.restart(leader_other_than(node, cluster))

    drive(program, f"{HOST}:{cluster.client_ports[node]}", directory, seconds, kills_s, kill)
    cluster.wait_until_equal()


@pytest.mark.parametrize("program", QUICK)
def test_one_kill(program: str, request: pytest.FixtureRequest, tmp_path: Path) -> None:
    use(program, request, tmp_path, 3, [1])


@pytest.mark.long
@pytest.mark.parametrize("program", ALL)
def test_a_kill_every_ten_seconds(program: str, request: pytest.FixtureRequest, tmp_path: Path) -> None:
    use(program, request, tmp_path, 30, [5, 10, 10])
