"""Runs one round of the mixed torture test, and checks that its checks detect deliberate violations."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.cluster.harness import STABLE_TIMEOUTS, eventually
from tests.torture.checks import Violation, read_logs
from tests.torture.mixed.application import ADD_WORKER_USER, COUNTERS, DATABASE, RECORDED, Application, seq_of
from tests.torture.mixed.checks import check_copies, check_feed, check_jobs, check_pauses
from tests.torture.mixed.cluster import FOUNDER, ChangingCluster
from tests.torture.mixed.run import MixedRun
from tests.torture.mixed.standby import find_server

SEED = 2
"""Its cluster has long election timeouts, and its pause begins before the other faults can idle the workers."""


def test_short_mixed_run_has_no_violations(tmp_path: Path, library: Path) -> None:
    totals = MixedRun(tmp_path, library, SEED, rounds=1, members=3, kinds=["kill a follower"], log=print).run()
    print(totals)
    assert totals.violations == []
    assert totals.rounds == totals.exits["outdated disk"] == 1
    assert (totals.application["recoveries"], totals.application["restores"]) == (4, 1)
    if find_server():
        assert totals.application["exports killed"] == 1
        assert totals.application["standby keys compared"] > 0


@pytest.fixture
def founder(tmp_path: Path, library: Path) -> Iterator[ChangingCluster]:
    with closing(ChangingCluster(tmp_path, {}, library, SEED)) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture
def application(founder: ChangingCluster) -> Application:
    founder.client(founder.wait_for_leader()).execute_command(*ADD_WORKER_USER)
    return Application(founder, STABLE_TIMEOUTS["request_timeout_ms"])


@pytest.mark.tools
def test_lost_job_is_detected(founder: ChangingCluster, application: Application) -> None:
    with application.running("test"):
        eventually(lambda: application.counts["jobs recorded"], "a job is recorded")
    client = founder.client(FOUNDER, db=DATABASE)
    check_jobs(client, application.owed, {})
    client.delete(RECORDED, "kvnode:receipts")
    with pytest.raises(Violation, match="jobs are lost"):
        check_jobs(client, application.owed, {})


@pytest.mark.tools
def test_cache_without_invalidations_is_detected(application: Application, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.torture.mixed.application.TRACKING_MODES", [("OPTIN",)])
    with application.running("test"):
        (fault,) = eventually(lambda: application.faults, "a fault is found")
    assert "the cache is stale" in fault


@pytest.mark.tools
def test_wrong_feed_and_ignored_pause_are_detected(founder: ChangingCluster, application: Application) -> None:
    with application.running("test"):
        eventually(lambda: len(application.changes) > 20 and application.copies, "the readers have changes")
    entries, changes = read_logs(founder), application.changes
    read = entries[: seq_of(application.cursor)]

    check_feed(changes, read)
    for wrong in (changes[1:], changes[:-1], [changes[0], *changes], changes[::-1]):
        with pytest.raises(Violation, match="the feed has"):
            check_feed(wrong, read)

    check_copies(application.copies, entries)
    seq, copy = application.copies[-1]
    with pytest.raises(Violation, match="the copy at"):
        check_copies([(seq, copy | {COUNTERS[0]: b"0"})], entries)

    first_ms = min(time_ms for _, time_ms, *_ in changes)
    check_pauses(changes, [(0, ("SETTING", b"client-pause", b"WRITE %d" % first_ms)), *read])
    with pytest.raises(Violation, match="1 ms before a pause ends"):
        check_pauses(changes, [(0, ("SETTING", b"client-pause", b"WRITE %d" % (first_ms + 1))), *read])
