"""Shared pytest configuration: the options `--suite`, `--full` and `--long`, and the rules that apply to all tests."""

from __future__ import annotations

import gc
import os
import signal
from collections import Counter
from collections.abc import Iterator
from contextlib import nullcontext

import pytest
from hypothesis import HealthCheck, settings

from tests.support import deferred, forms, guard, scheduling
from tests.support.suites import DETERMINISTIC, LONGEST, SUITES, suite_of

# A process that a script starts in the background ignores SIGINT. Under nohup, a handler that does nothing keeps the
# nodes from inheriting an ignored SIGHUP.
signal.signal(signal.SIGINT, signal.default_int_handler)
if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN:
    signal.signal(signal.SIGHUP, lambda *_: None)

guard.install()

# With the default thresholds, the garbage collector slows down imports and the tests that build clusters.
gc.set_threshold(50_000, 20, 100)

MARKERS = {
    "alone": "needs most of the machine's memory, disk or CPU, so no other test runs beside it",
    "deferred": "is listed in tests/support/deferred.txt, so `make test` omits it",
    "in_process": "runs a mutant whose tests need no real processes",
    "root": "needs root, and is skipped for other users",
    "slow": "takes over 20 seconds, so `make test-system` omits it",
    "unprivileged": "expects a permission error, and is skipped for root",
}
ROOT_FIXTURES = {"small_disk", "small_disks", "namespace"}
"""These fixtures mount a file system or create a network namespace, so they imply the `root` marker."""

CASES_KEPT = deferred.read()
_cases_collected: Counter[str] = Counter()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--suite", action="append", choices=list(SUITES), help="run only this suite; can be repeated")
    parser.addoption("--full", action="store_true", help="run the full form of exhaustive and randomized tests")
    parser.addoption("--long", action="store_true", help="run the full form with all repetitions")


def pytest_configure(config: pytest.Config) -> None:
    for name, suite in SUITES.items():
        config.addinivalue_line("markers", f"{name}: the test {suite.description}")
    for name, description in MARKERS.items():
        config.addinivalue_line("markers", f"{name}: the test {description}")
    # Ctrl-C takes ten seconds to reach a worker in another session, and `make test` does not need one.
    if hasattr(config, "workerinput") and config.getoption("suite") != [DETERMINISTIC]:
        scheduling.start_session()
    forms.is_long = config.getoption("long")
    forms.is_full = forms.is_long or config.getoption("full")
    # Hypothesis must not judge a test by its duration, because the machine may be busy.
    untimed = settings(settings.get_profile("default"), deadline=None, suppress_health_check=[HealthCheck.too_slow])
    examples = forms.size(25, 25, long=100)
    settings.register_profile("kvnode", untimed, max_examples=examples, derandomize=not forms.is_full)
    settings.load_profile("kvnode")


def suite(item: pytest.Item) -> str:
    return suite_of(item.nodeid, {marker.name for marker in item.iter_markers()})


def pytest_itemcollected(item: pytest.Item) -> None:
    if ROOT_FIXTURES.intersection(getattr(item, "fixturenames", ())):
        item.add_marker(pytest.mark.root)
    if item.get_closest_marker("root"):
        item.add_marker(pytest.mark.system)
        item.add_marker(pytest.mark.skipif(os.geteuid() != 0, reason="needs root"))
    if item.get_closest_marker("unprivileged"):
        item.add_marker(pytest.mark.skipif(os.geteuid() == 0, reason="root may read everything"))
    if item.nodeid.startswith("tests/fault_matrix/") and suite(item) == "system":
        item.add_marker(pytest.mark.slow)
    item.add_marker(suite(item))
    test = deferred.without_parameters(item.nodeid)
    if test in CASES_KEPT and suite(item) == DETERMINISTIC:
        _cases_collected[test] += 1
        if _cases_collected[test] > CASES_KEPT[test]:
            item.add_marker(pytest.mark.deferred)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if chosen := config.getoption("suite"):
        config.hook.pytest_deselected(items=[item for item in items if suite(item) not in chosen])
        items[:] = [item for item in items if suite(item) in chosen]
    if hasattr(config, "workerinput"):
        # The longest tests start first, so that the workers finish together.
        items.sort(key=lambda item: (not item.nodeid.startswith(LONGEST), not item.get_closest_marker("slow")))


def pytest_collection_finish() -> None:
    """A full garbage collection would otherwise visit all collected tests, and pause one that has short timeouts."""
    gc.freeze()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item: pytest.Item) -> Iterator[None]:
    with guard.guarded() if suite(item) == DETERMINISTIC else nullcontext():
        return (yield)


pytest_runtest_call = pytest_runtest_setup


@pytest.fixture(autouse=True)
def _priority_stays() -> Iterator[None]:
    """The nodes of all later tests would inherit a lower priority, and starve on a busy machine."""
    before = os.getpriority(os.PRIO_PROCESS, 0)
    yield
    assert os.getpriority(os.PRIO_PROCESS, 0) == before, "this test has lowered the priority of pytest's process"
