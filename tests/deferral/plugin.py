"""A pytest plugin that records the CPU time of each case, and the lines of the source's functions that it runs.

It uses `sys.monitoring` of Python 3.12, which reports a line only once per case. A tracer would multiply the times.
"""

from __future__ import annotations

import json
import os
import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from inspect import CO_OPTIMIZED
from pathlib import Path
from types import CodeType

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--measurements", type=Path, help="the directory in which each worker writes its file")


def pytest_configure(config: pytest.Config) -> None:
    if not hasattr(sys, "monitoring"):
        raise pytest.UsageError("Measuring needs Python 3.12 or newer. Run `make clean`, then set PYTHON=python3.12.")
    config.pluginmanager.register(Recorder(config.rootpath, config.getoption("measurements")))


class Recorder:
    """The hooks of one worker. They append a line of JSON to its file after each case."""

    def __init__(self, root: Path, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._path = directory / f"{os.getpid()}.jsonl"
        self._packages = (f"{root}/kvnode/", f"{root}/kvclient/")
        self._positions: dict[str, int] = {}
        self._lines: dict[str, list[int]] = defaultdict(list)

    def pytest_itemcollected(self, item: pytest.Item) -> None:
        self._positions[item.nodeid] = len(self._positions)

    def pytest_collection_finish(self) -> None:
        tool, events = sys.monitoring.COVERAGE_ID, sys.monitoring.events
        sys.monitoring.use_tool_id(tool, __name__)
        sys.monitoring.register_callback(tool, events.PY_START, self._on_start)
        sys.monitoring.register_callback(tool, events.LINE, self._on_line)
        sys.monitoring.set_events(tool, events.PY_START)

    def pytest_sessionfinish(self) -> None:
        for event in (sys.monitoring.events.PY_START, sys.monitoring.events.LINE):
            sys.monitoring.register_callback(sys.monitoring.COVERAGE_ID, event, None)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Iterator[None]:
        self._lines.clear()
        sys.monitoring.restart_events()
        started_s = time.process_time()
        result = yield
        cpu_s = time.process_time() - started_s
        record = {"id": item.nodeid, "position": self._positions[item.nodeid], "cpu_s": cpu_s, "lines": self._lines}
        with self._path.open("a") as file:
            print(json.dumps(record), file=file)
        return result

    def _on_start(self, code: CodeType, _offset: int) -> object:
        is_function = code.co_flags & CO_OPTIMIZED  # The body of a module or class lacks this flag.
        if is_function and code.co_filename.startswith(self._packages):
            sys.monitoring.set_local_events(sys.monitoring.COVERAGE_ID, code, sys.monitoring.events.LINE)
        return sys.monitoring.DISABLE

    def _on_line(self, code: CodeType, line: int) -> object:
        self._lines[code.co_filename].append(line)
        return sys.monitoring.DISABLE
