"""Shared pytest configuration.

Hypothesis deadlines are disabled because the machine may be busy. The SIGINT handler is restored because processes that
a script starts in the background ignore that signal. Under nohup, a handler that does nothing keeps the nodes from
inheriting an ignored SIGHUP.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, settings

settings.register_profile("kvnode", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("kvnode")

signal.signal(signal.SIGINT, signal.default_int_handler)
if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN:
    signal.signal(signal.SIGHUP, lambda *_: None)

ROOT_FIXTURES = {"small_disk", "small_disks", "namespace"}
"""These fixtures mount a file system or create a network namespace, so they imply the `root` marker."""


def pytest_itemcollected(item: pytest.Item) -> None:
    if ROOT_FIXTURES.intersection(getattr(item, "fixturenames", ())):
        item.add_marker(pytest.mark.root)
    if item.get_closest_marker("root") and os.geteuid() != 0:
        item.add_marker(pytest.mark.skip(reason="needs root"))


@pytest.fixture(autouse=True)
def _priority_stays() -> Iterator[None]:
    """The nodes of all later tests would inherit a lower one, and starve beside those of other workers."""
    before = os.getpriority(os.PRIO_PROCESS, 0)
    yield
    assert os.getpriority(os.PRIO_PROCESS, 0) == before, "this test has lowered the priority of pytest's process"
