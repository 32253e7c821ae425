"""Feeds the timeline from the server log."""

from __future__ import annotations

import time
from functools import partialmethod
from typing import Any

from kvnode.node.monitoring.reports.timeline import Timeline


class TimelineLogger:
    """A logger that also passes each event to the timeline, whatever the log level is."""

    def __init__(self, logger: Any, timeline: Timeline) -> None:
        self._logger = logger
        self._timeline = timeline

    def log(self, level: str, event: str, /, **fields: object) -> None:
        self._timeline.record(time.monotonic() * 1000, event, fields)
        getattr(self._logger, level)(event, **fields)

    debug = partialmethod(log, "debug")
    info = partialmethod(log, "info")
    warning = partialmethod(log, "warning")
    error = partialmethod(log, "error")
