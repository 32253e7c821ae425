"""The standard `process_*` metrics of Prometheus.

The library's collector lists the open file descriptors, which holds the event loop for 2 ms per 1,000 connections.
"""

from __future__ import annotations

import resource
import time
from collections.abc import Iterator
from contextlib import suppress

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from kvnode import portability


class ProcessMetrics(Collector):
    """Collects the `process_*` metrics. A value is left out if the system does not report it."""

    def __init__(self) -> None:
        self._started_s: float | None = None
        with suppress(OSError):
            self._started_s = round(portability.start_time_s(), 2)

    def collect(self) -> Iterator[Metric]:
        yield CounterMetricFamily("process_cpu_seconds_total", "User and system CPU time.", time.process_time())
        files_max, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        yield GaugeMetricFamily("process_max_fds", "The limit on open file descriptors.", files_max)
        if self._started_s is not None:
            yield GaugeMetricFamily("process_start_time_seconds", "The Unix time of the start.", self._started_s)
        with suppress(OSError):
            yield GaugeMetricFamily("process_open_fds", "Open file descriptors.", portability.open_descriptors())
        with suppress(OSError):
            virtual, resident = portability.memory_bytes()
            yield GaugeMetricFamily("process_virtual_memory_bytes", "The size of the virtual memory.", virtual)
            yield GaugeMetricFamily("process_resident_memory_bytes", "The size of the resident memory.", resident)
