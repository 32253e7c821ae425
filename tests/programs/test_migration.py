"""Follows docs/guide/MIGRATION.md: Celery jobs move from Redis to a secured cluster, complete there, and move back."""

from __future__ import annotations

import json
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest
import redis

from tests.differential.servers import redis_server
from tests.programs.launching import ENVIRONMENT, HERE, SERVER, interpreter, kill_group
from tests.programs.secured import SecuredCluster
from tests.support.cluster import migration
from tests.support.cluster.harness import HOST, ROOT, Cluster, eventually, node_environment, program

pytestmark = [
    pytest.mark.skipif(bool(SERVER), reason="this test needs a kvnode cluster"),
    pytest.mark.skipif(shutil.which("redis-server") is None, reason="redis-server is not installed"),
]

JOBS = 30
RESULTS = {"earlier": "done before the move"} | {str(number): number * number for number in range(JOBS)}
WAIT_S = 90
READS = {
    b"string": ["GET"],
    b"list": ["LRANGE", 0, -1],
    b"set": ["SMEMBERS"],
    b"hash": ["HGETALL"],
    b"zset": ["ZRANGE", 0, -1, "WITHSCORES"],
}


@contextmanager
def empty_redis(directory: Path) -> Iterator[str]:
    """Yield the server's URL, with {db} in place of the database."""
    directory.mkdir()
    with redis_server(directory, release="7.0") as wire:
        yield f"redis://{HOST}:{wire.socket.getpeername()[1]}/{{db}}"


def celery(action: str, url: str) -> list[Any]:
    return [interpreter("celery_migration.py"), HERE / "celery_migration.py", action, url]


def run(command: list[Any], environment: dict[str, str] = ENVIRONMENT) -> str:
    done = subprocess.run(
        command, env=environment, cwd=ROOT, capture_output=True, text=True, timeout=WAIT_S, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def kvclient(cluster: SecuredCluster, *arguments: str) -> None:
    options = ["--node", "{}:{}".format(*cluster.address(cluster.followers()[0])), "--user", "admin"]
    options += ["--tls-ca-file", cluster.ca_file]
    if cluster.client_files:
        options += ["--tls-cert-file", cluster.client_files.cert, "--tls-key-file", cluster.client_files.key]
    environment = node_environment() | {"KVCLIENT_PASSWORD": cluster.passwords["admin"]}
    run([*program("kvclient"), *options, *arguments], environment)


def contents(url: str) -> dict[tuple[int, bytes], Any]:
    """Read every key with redis-py, so that the test does not depend on --verify."""
    found = {}
    for db in (0, 1):
        with redis.Redis.from_url(url.format(db=db)) as client:
            for key in client.scan_iter():
                command, *arguments = READS[client.type(key)]
                found[db, key] = client.execute_command(command, key, *arguments), client.pexpiretime(key)
    return found


def test_celery_jobs_move_in_complete_and_move_back(secured: SecuredCluster, tmp_path: Path) -> None:
    tls = {name: path for name, path in secured.login("app").items() if name.startswith("ssl_")}
    host, port = secured.address(secured.followers()[0])
    new = f"rediss://app:{secured.passwords['app']}@{host}:{port}/{{db}}?ssl_cert_reqs=required&{urlencode(tls)}"

    with empty_redis(tmp_path / "old") as old:
        run(celery("send", old))
        queued = contents(old)
        lists = [value for (db, _), (value, _) in queued.items() if db == 0 and isinstance(value, list)]
        assert (len(lists), sum(map(len, lists))) == (12, JOBS)  # Each of three queues has four priority levels.
        kvclient(secured, "import", old.removesuffix("/{db}"), "--verify")
    assert contents(new) == queued

    worker = subprocess.Popen(celery("work", new), env=ENVIRONMENT, process_group=0)
    try:
        with redis.Redis.from_url(new.format(db=1)) as backend:
            eventually(lambda: len(backend.keys("celery-task-meta-*")) == len(RESULTS), "the jobs complete", WAIT_S)
        worker.terminate()
        worker.wait(WAIT_S)
    finally:
        kill_group(worker)
    completed = contents(new)
    assert [completed[1, b"runs:%d" % number][0] for number in range(JOBS)] == [b"1"] * JOBS

    with empty_redis(tmp_path / "back") as back:
        kvclient(secured, "export", back.removesuffix("/{db}"), "--verify")
        assert contents(back) == completed
        assert json.loads(run(celery("results", back))) == RESULTS


def test_a_running_worker_is_checked_followed_and_does_not_block_the_end(cluster: Cluster, tmp_path: Path) -> None:
    with empty_redis(tmp_path / "old") as old:
        arguments = "import", old.removesuffix("/{db}"), "--json", *migration.nodes(cluster)
        follow = migration.start(*arguments, "--follow", stdin=subprocess.DEVNULL)
        worker = subprocess.Popen(celery("work", old), env=ENVIRONMENT, process_group=0)
        try:
            follow.stdout.readline()
            run(celery("send", old))
            with redis.Redis.from_url(old.format(db=1)) as backend:
                eventually(lambda: len(backend.keys("celery-task-meta-*")) == len(RESULTS), "the jobs complete", WAIT_S)
            assert migration.kvclient(*arguments[:3], "--check")[1]["obstacles"] == {}
            follow.send_signal(signal.SIGUSR1)
            for event in map(json.loads, follow.stdout):
                if event.get("event") == "still_written":  # An idle worker takes this lock now and then.
                    assert event["keys"] == ["unacked_mutex"]
                    follow.send_signal(signal.SIGUSR1)
            assert follow.wait(WAIT_S) == 0
        finally:
            kill_group(worker)
            follow.kill()
            follow.communicate()
    assert json.loads(run(celery("results", "redis://{}:{}/{{db}}".format(*cluster.address("A"))))) == RESULTS
