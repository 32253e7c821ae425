"""Runs HAProxy in front of a real cluster, with the configuration from the documentation."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from contextlib import suppress
from typing import Any, cast

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.support.cluster.harness import HANG_S, HOST, ROOT, Cluster, eventually, free_ports
from tests.support.cluster.manual import blocks

HAPROXY = shutil.which("haproxy", path=f"{os.environ.get('PATH', '')}:/usr/sbin")
needs_haproxy = pytest.mark.skipif(HAPROXY is None, reason="haproxy is not installed")
CONFIGURATION = blocks(ROOT / "docs/reference/PROXIES.md", "haproxy")[0]


class Proxy:
    """An HAProxy process in front of a cluster."""

    def __init__(self, cluster: Cluster, configuration: str = CONFIGURATION, **variables: str) -> None:
        (self.port,) = free_ports(1)
        text = configuration.replace(":6379", f":{self.port}")
        for number, id in enumerate(cluster.ids, 1):
            text = text.replace(f"10.0.0.{number}:3000", f"{cluster.host}:{cluster.client_ports[id]}")
        servers = [f"{cluster.host}:{port}" for port in cluster.client_ports.values()]
        assert re.findall(r"^ *(?:bind|server \w+) (\S+)", text, re.MULTILINE) == [f"{HOST}:{self.port}", *servers]
        file = cluster.directory / "haproxy.cfg"
        file.write_text(text)
        self._output = cluster.directory / "haproxy.out"
        self._clients: list[redis.Redis] = []
        with self._output.open("wb") as output:
            command = [str(HAPROXY), "-db", "-f", str(file)]
            self._process = subprocess.Popen(command, stdout=output, stderr=output, env=os.environ | variables)

    def close(self) -> None:
        for client in self._clients:
            client.close()
        self._process.kill()
        self._process.wait()

    def log(self) -> str:
        return self._output.read_text()

    def is_up(self, id: str) -> bool:
        assert self._process.poll() is None, self.log()
        return re.findall(rf"Server kvnode/{id} is (UP|DOWN)", self.log())[-1:] != ["DOWN"]

    def client(self, id: str = "", **options: Any) -> redis.Redis:
        """Return a client without retries. `id` is ignored, so that `load` can use a proxy in place of a cluster."""
        self._clients.append(client := redis.Redis(HOST, self.port, retry=Retry(NoBackoff(), 0), **options))
        return client

    def connection_to(self, id: str) -> redis.Redis:
        """Open connections until HAProxy sends one to the given node, and return that one."""

        def connect() -> redis.Redis | None:
            assert self._process.poll() is None, self.log()
            with suppress(redis.ConnectionError):
                client = self.client(single_connection_client=True, socket_timeout=HANG_S)
                return client if node_of(client) == id else None
            return None

        return cast(redis.Redis, eventually(connect, f"HAProxy sends a connection to {id}"))


def node_of(client: redis.Redis) -> str:
    return cast(dict[str, str], client.info("raft"))["node"]
