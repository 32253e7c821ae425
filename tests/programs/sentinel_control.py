"""Three machines that each run Redis and a Sentinel, as the control for the job queue tests."""

from __future__ import annotations

import signal
import subprocess
from contextlib import suppress
from pathlib import Path

import redis

from tests.support.cluster.harness import HOST, eventually, free_ports


class SentinelCluster:
    """Has the methods of the harness's Cluster that job_application.py needs. Redis fsyncs before each reply."""

    ids = ("A", "B", "C")

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        ports = free_ports(2 * len(self.ids))
        self._redis_ports = dict(zip(self.ids, ports[::2], strict=True))
        self._sentinel_ports = dict(zip(self.ids, ports[1::2], strict=True))
        self._processes: dict[str, list[subprocess.Popen[bytes]]] = {}
        primary = f"{HOST} {self._redis_ports['A']}"
        for id in self.ids:
            (directory / id).mkdir(parents=True)
            server = [f"port {self._redis_ports[id]}", "appendonly yes", "appendfsync always"]
            server += [] if id == "A" else [f"replicaof {primary}"]
            sentinel = [
                f"port {self._sentinel_ports[id]}",
                f"sentinel monitor mymaster {primary} 2",
                "sentinel down-after-milliseconds mymaster 1000",
                "sentinel failover-timeout mymaster 5000",
            ]
            for name, lines in (("redis", server), ("sentinel", sentinel)):
                (directory / id / f"{name}.conf").write_text("\n".join([f"bind {HOST}", f"logfile {name}.log", *lines]))

    def address(self, id: str) -> tuple[str, int]:
        return HOST, self._sentinel_ports[id]

    def start(self, *ids: str) -> None:
        for id in ids:
            commands = ["redis-server", "./redis.conf"], ["redis-server", "./sentinel.conf", "--sentinel"]
            self._processes[id] = [subprocess.Popen(command, cwd=self._directory / id) for command in commands]

    def stop(self, id: str, number: int = signal.SIGTERM) -> None:
        processes = self._processes.pop(id)
        for process in processes:
            process.send_signal(number)
        for process in processes:
            process.wait()

    def kill(self, *ids: str) -> None:
        for id in ids:
            self.stop(id, signal.SIGKILL)

    def wait_for_leader(self) -> str:
        """Return the primary, once it has a replica for every other running machine and the Sentinels know them."""
        return eventually(self._primary, "Redis has a primary with its replicas", poll_s=0.2)

    def _primary(self) -> str:
        others = len(self._processes) - 1
        with suppress(redis.RedisError):
            views = [
                _ask(self._sentinel_ports[id], lambda it: it.sentinel_master("mymaster")) for id in self._processes
            ]
            for id in self._processes:
                port = self._redis_ports[id]
                if all(
                    view["port"] == port and view["num-slaves"] == view["num-other-sentinels"] == 2 for view in views
                ):
                    info = _ask(port, lambda it: it.info("replication"))
                    online = [each for each in info.values() if isinstance(each, dict) and each["state"] == "online"]
                    return id if info["role"] == "master" and len(online) == others else ""
        return ""

    def close(self) -> None:
        self.kill(*self._processes)


def _ask(port, question):
    with redis.Redis(HOST, port, protocol=2, retry=None, socket_timeout=5) as client:
        return question(client)
