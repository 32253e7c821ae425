"""Tests that job queue libraries lose no job, and that their workers survive, while nodes fail.

`KVNODE_PROGRAMS_JOBS` and `KVNODE_PROGRAMS_FAULTS` change the size of a run with `--long`. With `-rP`, pytest shows
what was counted.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest
import redis

from tests.programs.job_application import (
    FAULT_COUNT,
    FAULTS,
    PROGRAMS,
    Application,
    Counts,
    kill_leader,
    lose_quorum,
    run_jobs,
)
from tests.programs.launching import ENVIRONMENT, SERVER
from tests.support.cluster.harness import PRODUCT_TIMEOUTS, Cluster
from tests.support.forms import size

pytestmark = [pytest.mark.slow, pytest.mark.skipif(bool(SERVER), reason="these tests need a kvnode cluster")]

ROUNDS = size(len(FAULTS), len(FAULTS), long=FAULT_COUNT)
OUTAGE_S = size(15, 15, long=60)
"""An outage outlasts a request's timeout of 4 s, and the 10 s within which a receipt returns its job."""
CELERY_BUG = "Unrecoverable error: AttributeError(\"'NoneType' object has no attribute 'hostname'\")"
"""Celery 5.7.0 can exit like this, with Redis too, if it holds a job and its connection closes during a BRPOP."""


@pytest.fixture
def deployed(tmp_path: Path) -> Iterator[Cluster]:
    """A cluster with the settings that `kvnode init` gives it for a lost quorum."""
    with closing(Cluster(tmp_path / "cluster", options={**PRODUCT_TIMEOUTS, "close_when_unavailable": 1})) as cluster:
        cluster.start()
        cluster.wait_until_all_vote()
        yield cluster


@pytest.mark.parametrize("library", ["celery", "bullmq", "streaq"])
def test_every_job_runs_once_at_a_surviving_node(library: str, cluster: Cluster, tmp_path: Path) -> None:
    node = cluster.followers()[0]
    assert run_jobs(library, cluster, [node], [kill_leader], tmp_path, ROUNDS) == Counts()
    cluster.wait_until_equal()


@pytest.mark.parametrize("library", PROGRAMS)
def test_no_job_is_lost_through_sentinel(library: str, deployed: Cluster, tmp_path: Path) -> None:
    assert run_jobs(library, deployed, deployed.ids, FAULTS, tmp_path, ROUNDS).lost_jobs == 0
    deployed.wait_until_equal()


def pause_writes(cluster: Cluster, leader: str) -> None:
    with redis.Redis(*cluster.address(leader)) as client:
        client.client_pause(8_000, all=False)
    time.sleep(8)


@pytest.mark.parametrize(
    ("options", "faults"),
    [
        ({"socket_timeout": 5}, [pause_writes] * size(2, 2, long=4)),
        ({"sep": ":", "global_keyprefix": "shop:"}, [kill_leader] * size(3, 3, long=6)),
    ],
    ids=["pauses", "separator"],
)
def test_celery_loses_no_job_with_transport_options(
    options: dict, faults: list[Callable], deployed: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(ENVIRONMENT, "TRANSPORT_OPTIONS", json.dumps(options))
    assert run_jobs("celery", deployed, deployed.ids, faults, tmp_path, len(faults)).lost_jobs == 0


@pytest.mark.parametrize("is_busy", [False, True], ids=["idle", "busy"])
@pytest.mark.parametrize(
    ("library", "libraries"),
    [("celery", ""), ("celery", "celery56"), ("bullmq", ""), ("rq", "")],
    ids=["celery", "celery 5.6.3", "bullmq", "rq"],
)
def test_workers_outlive_the_loss_of_the_quorum(
    library: str, libraries: str, is_busy: bool, deployed: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(ENVIRONMENT, "VISIBILITY_TIMEOUT", "30")  # Celery would keep a reserved job for an hour.
    leader = deployed.wait_for_leader()
    with closing(
        Application(PROGRAMS[library], [deployed.address(leader)], tmp_path, libraries=libraries)
    ) as application:
        application.run_some(300)
        if not is_busy:
            application.wait_for_all_jobs()
        lose_quorum(deployed, leader, OUTAGE_S)
        application.run_some(300)
        application.wait_for_all_jobs()
        counts = application.finish()
    print(f"{library}: {counts}")
    assert counts.lost_jobs == 0
    has_celery_bug = is_busy and not libraries
    assert counts.worker_exits <= ((tmp_path / "work.log").read_text().count(CELERY_BUG) if has_celery_bug else 0)
