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

MISSING = {"limits_windows.py moving": "lists"}
"""What kvnode lacks, by how the names begin of those that need it, which pass with Redis only.."""

SERVER = os.environ.get("KVNODE_PROGRAMS_SERVER", "")
HERE = Path(__file__).parent
INSTALLED = ROOT / ".venv" / "programs"
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("KVNODE_", "PYTHON"))}

QUICK = ["redis_lock.py", "redis_transaction.py", "django_cache.py"]
ALL = [
    *QUICK,
    "aiocache_cache.py",
    "cache-manager.mjs",
    "cashews_cache.py",
    "connect-redis.mjs",
    "django_redis_cache.py",
    "dogpile_cache.py",
    "flask_cache.py",
    "flask_sessions.py",
    "keyv.mjs",
    "limits_windows.py fixed sliding",
    "limits_windows.py moving",
    "rate-limit-redis.mjs",
    "rate-limiter-flexible.mjs",
    "redlock.mjs",
    "slowapi_limits.py",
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
    else:
        path = shutil.which(INSTALLED / "bin" / "python")
    return path or pytest.skip("the library is not installed (`make test-programs` installs it; Node.js ones need npm)")


def drive(
    program: str, address: str, directory: Path, seconds: int, kills_s: list[int], kill: Callable[[], object]
) -> None:
    """Run a program, and call `kill` after each of the pauses in `kills_s`."""
    driver, *works = program.split()
    command = [interpreter(driver), HERE / driver, address, str(seconds), *works]
    output, log = directory / "output", directory / "log"
    with output.open("wb") as out, log.open("wb") as err:
        process = subprocess.Popen(command, stdout=out, stderr=err, env=ENVIRONMENT, cwd=directory)
        try:
            for pause_s in kills_s:
                with suppress(subprocess.TimeoutExpired):
                    process.wait(pause_s)
                    break
                kill()
            process.wait(seconds + ENDS_S)
        finally:
            process.kill()
            process.wait()
    assert process.returncode == 0, log.read_text()
    assert json.loads(output.read_text().splitlines()[-1])["operations"]


def use(program: str, request: pytest.FixtureRequest, directory: Path, seconds: int, kills_s: list[int]) -> None:
    """At the server that the environment names, which is not killed, or at a follower."""
    if SERVER:
        drive(program, SERVER, directory, seconds, [], int)
        return
    for beginning, what in MISSING.items():
        if program.startswith(beginning):
            pytest.skip(f"kvnode lacks {what}")
    cluster: Cluster = request.getfixturevalue("cluster")
    node = cluster.followers()[0]
    others = [id for id in cluster.ids if id != node]

    def kill() -> None:
        """The leader, which starts again. Should the program's own node lead, it pauses until another one does."""
        while (leader := cluster.wait_for_leader()) == node:
            cluster.send_signal(node, signal.SIGSTOP)
            try:
                eventually(lambda: cluster.info(others[0])["leader"] in others, "another leads")
            finally:
                cluster.send_signal(node, signal.SIGCONT)
        cluster.kill(leader)
        cluster.start(leader)

    drive(program, f"{HOST}:{cluster.client_ports[node]}", directory, seconds, kills_s, kill)
    cluster.wait_until_equal()


@pytest.mark.parametrize("program", QUICK)
def test_one_kill(program: str, request: pytest.FixtureRequest, tmp_path: Path) -> None:
    use(program, request, tmp_path, 3, [1])


@pytest.mark.long
@pytest.mark.parametrize("program", ALL)
def test_a_kill_every_ten_seconds(program: str, request: pytest.FixtureRequest, tmp_path: Path) -> None:
    use(program, request, tmp_path, 30, [5, 10, 10])
