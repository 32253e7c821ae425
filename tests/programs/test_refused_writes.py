"""Tests that job queue libraries keep their jobs on a full disk, at maxmemory and during a pause.

With `-rP`, pytest shows what was counted. `KVNODE_PROGRAMS_REDIS=7.0` runs the same cases on that release of Redis.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.programs.space_drill import (
    FAULT_S,
    LIBRARIES,
    MARKS,
    MIB,
    Library,
    Server,
    count_lost_jobs,
    full_disk,
    launch,
    maxmemory,
    pause,
    started_server,
    supervise,
)
from tests.support.cluster.harness import eventually

pytestmark = MARKS


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    with started_server(tmp_path, os.environ.get("KVNODE_PROGRAMS_REDIS", "")) as server:
        yield server


@pytest.mark.parametrize("library", LIBRARIES, ids=lambda library: library.name)
@pytest.mark.parametrize(
    ("fault", "worker"),
    [(full_disk, "starting"), (full_disk, "busy"), (maxmemory, "starting"), (maxmemory, "busy"), (pause, "busy")],
)
def test_no_job_is_lost(library: Library, fault, worker: str, server: Server, tmp_path: Path) -> None:
    if fault is maxmemory:
        server.store_other_data()
    with closing(launch(library, server, tmp_path, job_s=0.2 if worker == "busy" else 0)) as application:
        eventually(lambda: len(application.lines("produce", "sent")) == library.jobs, "all jobs are enqueued")
        if worker == "busy":
            application.add_worker()
            eventually(lambda: len(application.jobs_run()) >= 5, "the worker is busy")
        with fault(server):
            if worker == "starting":
                connections = server.count_connections()
                application.add_worker()
                eventually(lambda: server.count_connections() > connections, "the worker connects", poll_s=0.2)
            else:
                assert len(application.jobs_run()) < 2 * library.jobs, "the fault came too late"
            supervise(application, FAULT_S)
        assert count_lost_jobs(library, application) <= (library.dropped_at_timeouts if fault is pause else 0)


@pytest.mark.parametrize("library", LIBRARIES, ids=lambda library: library.name)
def test_a_queue_that_fills_the_memory_drains(library: Library, server: Server, tmp_path: Path) -> None:
    """About half of the jobs fit. The producer keeps trying to send the rest, and nobody raises the limit."""
    server.limit_memory(server.store_other_data() + MIB)
    with closing(launch(library, server, tmp_path, payload_bytes=2 * MIB // library.jobs)) as application:
        eventually(lambda: application.lines("produce", "error"), "the producer is refused")
        application.add_worker()
        assert count_lost_jobs(library, application) == 0
