"""Tests that the checks of client-side caches detect bugs."""

import pytest

from kvnode.node.tracking.changes import UNCHANGED, RecentChanges
from kvnode.node.tracking.tracker import Tracker
from tests.simulation.run import run
from tests.support.forms import size

BUGS = {
    "no recent changes": (RecentChanges, "first_after", lambda *_: UNCHANGED),
    "no held replies": (Tracker, "may_reply", True),
}


@pytest.mark.parametrize("what", size(["no recent changes"], list(BUGS)))
def test_the_checks_detect_a_stale_cache(monkeypatch, what: str) -> None:
    monkeypatch.setattr(*BUGS[what])
    results = (run(seed, [], changes=False, feed=False, caches=True) for seed in range(20))
    assert any("stale" in (result.violation or "") for result in results)
