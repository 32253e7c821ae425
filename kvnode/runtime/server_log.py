"""The server log: one event per line on standard error, as text on a terminal and as logfmt otherwise.

A separate thread writes the lines, so that a blocked reader cannot stall the node (etcd #22214). Lines that do not fit
into the queue or cannot be written are dropped, and the next successful write reports how many.
"""

from __future__ import annotations

import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from functools import partialmethod
from queue import Full, Queue
from typing import Any, TextIO

# structlog imports rich, if it is installed, for colored tracebacks. The node does not use them, and the import slows
# down startup. A None entry in sys.modules makes the import fail.
sys.modules.setdefault("rich", None)  # type: ignore[arg-type]
import structlog  # noqa: E402

if sys.modules["rich"] is None:
    del sys.modules["rich"]

from kvnode.config.settings import LOG_LEVELS  # noqa: E402
from kvnode.node.monitoring.reports.timeline import Timeline  # noqa: E402
from kvnode.runtime.installation import build_name  # noqa: E402
from kvnode.runtime.journal import with_priority  # noqa: E402
from kvnode.versions import RELEASE  # noqa: E402

LINES_MAX = 10_000
FLUSH_S_MAX = 1.0


def make_logger(node_id: str, level: str, log_format: str) -> Any:
    """Return a structlog logger that adds the node id to each line and escapes control characters in values.

    The first line also gives the version and the build. It is not a line of its own, so that a node that cannot start
    prints only the reason. `log_format` is "text", "logfmt" or "auto", which selects text if standard error is a
    terminal. Call `close_log` before the process exits.
    """
    first_line = [{"version": RELEASE, "build": build_name()}]

    def describe_installation(_logger: object, _method: str, event: Any) -> Any:
        with suppress(IndexError):
            return event | first_line.pop()
        return event

    is_text = log_format == "text" or (log_format == "auto" and sys.stderr.isatty())
    renderer: Any = (
        structlog.dev.ConsoleRenderer(colors=not os.environ.get("NO_COLOR"), pad_event_to=28, sort_keys=False)
        if is_text
        else structlog.processors.LogfmtRenderer(key_order=["timestamp", "level", "node", "event"])
    )
    structlog.configure(
        processors=[
            structlog.processors.add_log_level,
            _filter,
            describe_installation,
            structlog.processors.TimeStamper(fmt="%H:%M:%S" if is_text else "iso", utc=not is_text),
            _escape,
            lambda logger, level, event: with_priority(level, renderer(logger, level, event)),
        ],
        wrapper_class=structlog.make_filtering_bound_logger("debug"),
        logger_factory=structlog.PrintLoggerFactory(_lines),  # type: ignore[arg-type]
        cache_logger_on_first_use=True,
    )
    follow_level(lambda: level)
    _lines.open(sys.stderr)
    return structlog.get_logger(node=node_id)


def follow_level(level: Callable[[], str]) -> None:
    """Have every logger ask `level` for each line, so that CONFIG SET takes effect at once."""
    _filter.level = level


class _Filter:
    """A structlog processor that drops the lines below the current level."""

    def __init__(self) -> None:
        self.level: Callable[[], str] = lambda: "info"

    def __call__(self, _logger: Any, _method: str, event: Any) -> Any:
        if event["level"] in LOG_LEVELS[: LOG_LEVELS.index(self.level())]:
            raise structlog.DropEvent
        return event


_filter = _Filter()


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


def log_traceback(error: BaseException) -> None:
    """Write the traceback of `error` to the server log. Call this after logging the error itself."""
    _lines.write(with_priority("error", "".join(traceback.format_exception(error))))


class _Lines:
    """A minimal file object for the logger. `write` never blocks and never raises."""

    def __init__(self) -> None:
        self._dropped = 0
        self._lines: Queue[str | None] = Queue(LINES_MAX)
        self._thread: threading.Thread | None = None

    def open(self, file: TextIO) -> None:
        """Start the thread that writes queued lines to `file`."""
        thread = threading.Thread(target=self._run, args=(file,), name="log lines", daemon=True)
        thread.start()
        self._thread = thread

    def write(self, text: str) -> None:
        try:
            self._lines.put_nowait(text)
        except Full:
            self._dropped += 1

    def flush(self) -> None:
        """Do nothing, because the writer thread flushes after each line."""

    def _run(self, file: TextIO) -> None:
        while (text := self._lines.get()) is not None:
            dropped = self._dropped
            if dropped:
                note = f"({dropped} log lines were dropped: stderr was blocked or could not be written)\n"
                text = with_priority("warning", note) + text
            try:
                file.write(text)
                file.flush()
                self._dropped -= dropped
            except (OSError, ValueError):  # For example, a full disk, an encoding error or a closed file.
                self._dropped += 1

    def close(self) -> None:
        """Wait up to FLUSH_S_MAX for the queued lines to be written."""
        if self._thread is not None:
            with suppress(Full):
                self._lines.put_nowait(None)
                self._thread.join(FLUSH_S_MAX)


_lines = _Lines()
close_log = _lines.close


def _escape(_logger: Any, _method: str, event: Any) -> Any:
    """Escape control characters, so that untrusted values cannot forge log lines or control the terminal."""
    for name, value in event.items():
        if value is not None and not isinstance(value, (int, float)):
            text = str(value)
            event[name] = text if text.isprintable() else text.encode("unicode_escape").decode("ascii")
    return event
