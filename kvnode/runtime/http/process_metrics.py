"""The standard `process_*` metrics of Prometheus.

The library's collector lists the open file descriptors, which holds the event loop for 2 ms per 1,000 connections.
"""

from __future__ import annotations

import os
import resource
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

PROCESS: Final = Path("/proc/self")


class ProcessMetrics(Collector):
    """Values that come from /proc are left out if it cannot be read."""

    def __init__(self) -> None:
        self._started_s: float | None = None
        with suppress(OSError):
            start_ticks = int((PROCESS / "stat").read_bytes().rpartition(b")")[2].split()[19])
            age_s = time.clock_gettime(time.CLOCK_BOOTTIME) - start_ticks / os.sysconf("SC_CLK_TCK")
            self._started_s = round(time.time() - age_s, 2)

    def collect(self) -> Iterator[Metric]:
        yield CounterMetricFamily("process_cpu_seconds_total", "User and system CPU time.", time.process_time())
        files_max, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        yield GaugeMetricFamily("process_max_fds", "The limit on open file descriptors.", files_max)
        if self._started_s is not None:
            yield GaugeMetricFamily("process_start_time_seconds", "The Unix time of the start.", self._started_s)
        with suppress(OSError):
            yield GaugeMetricFamily("process_open_fds", "Open file descriptors.", _open_descriptors())
        with suppress(OSError):
            virtual, resident = (int(n) * resource.getpagesize() for n in (PROCESS / "statm").read_bytes().split()[:2])
            yield GaugeMetricFamily("process_virtual_memory_bytes", "The size of the virtual memory.", virtual)
            yield GaugeMetricFamily("process_resident_memory_bytes", "The size of the resident memory.", resident)


def _open_descriptors() -> int:
    """Since Linux 6.2, the size of the directory is their number. Before that, it is 0."""
    directory = PROCESS / "fd"
    return directory.stat().st_size or len(os.listdir(directory))  # noqa: PTH208 - A Path for each would be slower.
