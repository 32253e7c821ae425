"""The pytest plugin of the release run. It omits the tests that have passed, and records the others.

It needs xdist. The workers measure, and only the controller writes, so that a worker's crash is recorded too.
"""

import os
import signal
import threading
from collections import Counter
from contextlib import suppress
from pathlib import Path

import pytest

from tests.runner.results import Results, append
from tests.support.forms import has_long_form

CPU_BEFORE_S = pytest.StashKey[float]()


def pytest_addoption(parser):
    parser.addoption("--results", type=Path, help="the file with the results of this stage")


def pytest_configure(config):
    config.pluginmanager.register(Worker() if hasattr(config, "workerinput") else Controller(config))
    config.addinivalue_line("markers", "untimed: the timing suite has a case with the same scenario")
    config.addinivalue_line("markers", "long_form: the test may do more with --long than with --full")


def pytest_itemcollected(item):
    """Set the markers by which stages.py divides the tests between `make test-all` and `make test-long`."""
    if hasattr(item, "callspec") and item.callspec.params.get("is_timed") is False:
        item.add_marker("untimed")
    if has_long_form(item.path) or getattr(item.obj, "is_hypothesis_test", False):
        item.add_marker("long_form")


def cpu_s(pid):
    """Return the CPU time of a process and its descendants. Some still run, because tests share clusters."""
    total = 0.0
    with suppress(OSError):  # The process has exited.
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
        total = sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")  # utime, stime, cutime and cstime
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(OSError):
                total += sum(map(cpu_s, (thread / "children").read_text().split()))
    return total


class Worker:
    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, config, items):
        done = set(config.workerinput["done"])
        items[:] = [item for item in items if item.nodeid not in done]

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item):
        item.stash[CPU_BEFORE_S] = cpu_s("self")

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item, call):
        report = yield
        if call.when == "setup":
            marker = item.get_closest_marker("timeout")
            report.timeout_s = marker.args[0] if marker else item.config.getoption("timeout")
            report.pid = os.getpid()
        elif call.when == "teardown":
            report.cpu_s = max(0.0, cpu_s("self") - item.stash[CPU_BEFORE_S])
        return report


class Controller:
    def __init__(self, config):
        self._path = config.getoption("results")
        earlier = Results(self._path)
        # The replacement of a crashed worker must collect the same tests as the others, so this list does not change.
        self._done = [test for test in earlier.states if not earlier.needs_run(test)]
        self._is_collected = False
        self._outcomes = {}
        self._wall_s = Counter()
        self._killers = {}

    def pytest_configure_node(self, node):
        node.workerinput["done"] = self._done

    def pytest_xdist_node_collection_finished(self, ids):
        if not self._is_collected:
            self._is_collected = True
            append(self._path, collected=ids)

    def pytest_collectreport(self, report):
        if not report.passed:
            self._record_problem(report)

    def pytest_runtest_logreport(self, report):
        test = report.nodeid
        self._wall_s[test] += report.duration
        if not report.passed:
            self._record_problem(report)
        if report.when == "setup":
            # pytest-timeout raises one exception. That does not end a hang in C code, or in the cleanup that follows.
            killer = self._killers[test] = threading.Timer(1.2 * report.timeout_s + 5, _kill, [report.pid])
            killer.daemon = True
            killer.start()
        elif report.when != "call":  # This is the teardown, or the worker has crashed.
            if killer := self._killers.pop(test, None):
                killer.cancel()
            times = {"wall_s": round(self._wall_s.pop(test), 3), "cpu_s": round(getattr(report, "cpu_s", 0), 2)}
            append(self._path, test=test, outcome=self._outcomes.pop(test, "passed"), **times)

    def _record_problem(self, report):
        if isinstance(report.longrepr, tuple):
            detail = report.longrepr[2]
        elif crash := getattr(report.longrepr, "reprcrash", None):
            detail = crash.message
        else:
            detail = report.longreprtext.rpartition("\n")[2]
        if report.failed:
            sections = "".join(f"\n--- {title}\n{text}" for title, text in report.sections)
            with self._path.with_name("failures.log").open("a", errors="backslashreplace") as log:
                log.write(f"===== {report.nodeid} ({report.when})\n{report.longreprtext}{sections}\n\n")
        self._outcomes[report.nodeid] = report.outcome
        append(self._path, test=report.nodeid, outcome=report.outcome, detail=detail.partition("\n")[0][:200])


def _kill(pid):
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)
