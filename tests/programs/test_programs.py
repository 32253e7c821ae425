"""Tests unmodified third-party Redis libraries against a follower while the leader is killed.

Each library runs in its own process (see `driver.py`). No command may fail.

Set `KVNODE_PROGRAMS_SERVER=127.0.0.1:6379` to use that server instead. The tests must also pass against Redis.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from tests.programs.launching import (
    ENVIRONMENT,
    HERE,
    QUEUES,
    SERVER,
    interpreter,
    kill_group,
    leader_other_than,
)
from tests.support.cluster.harness import HOST, Cluster
from tests.support.forms import size

QUICK = ["redis_lock.py", "redis_transaction.py", "django_cache.py"]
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
    "pottery_counters.py",
    "node-redis-cache.mjs",
    "rate-limit-redis.mjs",
    "rate-limiter-flexible.mjs",
    "redlock.mjs",
    "slowapi_limits.py",
    "socket-io.mjs",
    "unstorage.mjs",
]
"""The drivers. Names after a driver select some of its functions."""

ENDS_S = 90
"""A program finishes its current round, and may have to wait for abandoned locks to expire."""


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
    """Run a program against a follower, or against KVNODE_PROGRAMS_SERVER, which is never killed."""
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
def test_library_survives_one_leader_kill(program: str, request: pytest.FixtureRequest, tmp_path: Path) -> None:
    use(program, request, tmp_path, 3, [1])


def test_socket_io_with_many_namespaces(request: pytest.FixtureRequest, tmp_path: Path) -> None:
    use("socket-io-namespaces.mjs", request, tmp_path, 3, [])


@pytest.mark.parametrize("program", ALL)
def test_library_survives_leader_kills(program: str, request: pytest.FixtureRequest, tmp_path: Path) -> None:
    seconds, kills_s = size((8, [5]), (8, [5]), long=(18, [5, 3, 3]))
    use(program, request, tmp_path, seconds, kills_s)
