"""Provides a redis-server for tests that compare replies with Redis."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
import redis

from tests.cluster.harness import eventually


@pytest.fixture(scope="module")
def redis_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[redis.Redis]:
    if shutil.which("redis-server") is None:
        pytest.skip("redis-server is not installed (Debian: apt-get install redis-server)")
    directory = tmp_path_factory.mktemp("redis")
    socket = directory / "socket"
    options = ["--port", "0", "--unixsocket", str(socket), "--dir", str(directory), "--save", ""]
    with subprocess.Popen(["redis-server", *options], stdout=subprocess.DEVNULL) as process:
        try:
            yield _connect(socket)
        finally:
            process.terminate()


def _connect(socket: Path) -> redis.Redis:
    client = redis.Redis(unix_socket_path=str(socket))

    def answers() -> bool:
        with suppress(redis.ConnectionError):
            return bool(client.ping())
        return False

    eventually(answers, "redis-server answers", 10)
    return client
