"""Runs the Prometheus exporter for Redis against a real node."""

from __future__ import annotations

import os
import shutil
import subprocess
import urllib.request
from pathlib import Path

from tests.support.cluster.harness import HANG_S, free_ports

EXPORTER = shutil.which("prometheus-redis-exporter")
METRICS_MIN = 45


class Exporter:
    """An exporter process. `series()` scrapes it, and maps each metric's name and labels to its value."""

    def __init__(self, node: tuple[str, int], output: Path, scheme: str = "redis", **variables: str) -> None:
        self.output = output
        (port,) = free_ports(1)
        self._url = f"http://127.0.0.1:{port}/metrics"
        addresses = [f"-redis.addr={scheme}://{node[0]}:{node[1]}", f"-web.listen-address=127.0.0.1:{port}"]
        with output.open("wb") as file:
            command = [str(EXPORTER), "-redis-only-metrics", *addresses]
            self.process = subprocess.Popen(command, stdout=file, stderr=file, env=os.environ | variables)

    def close(self) -> None:
        self.process.terminate()
        self.process.wait(HANG_S)

    def series(self) -> dict[str, float]:
        with urllib.request.urlopen(self._url, timeout=HANG_S) as reply:
            lines = reply.read().decode().splitlines()
        pairs = (line.rsplit(" ", 1) for line in lines if line.startswith("redis_"))
        return {name.removeprefix("redis_"): float(value) for name, value in pairs}

    def maybe_series(self) -> dict[str, float] | None:
        try:
            return self.series()
        except OSError:
            assert self.process.poll() is None, self.output.read_text()
            return None
