"""Cluster fixtures for the disk fault tests."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster.fixtures import (
    ReusedCluster,
    clusters,
    is_timed,
    pytest_runtest_makereport,
    started,
)
from tests.support.cluster.harness import Cluster
from tests.support.faults.cluster import FaultyCluster
from tests.support.faults.fixtures import MakeFaulty, library, make_faulty, small_disks

__all__ = ["clusters", "is_timed", "library", "make_faulty", "pytest_runtest_makereport", "small_disks"]


@pytest.fixture
def small_disk_timeouts() -> dict[str, int]:
    """Requests to full nodes often wait until they time out."""
    return {"request_timeout_ms": 4000}


@pytest.fixture(scope="session")
def _reused_cluster(tmp_path_factory: pytest.TempPathFactory, library: Path) -> Iterator[ReusedCluster]:
    def make() -> FaultyCluster:
        directory = tmp_path_factory.mktemp("reused") / "cluster"
        return FaultyCluster(directory, "ABC", {"segment_bytes": 16384}, library)

    reused = ReusedCluster(make, log_bytes_max=2 * 1024 * 1024)
    yield reused
    reused.close()


@pytest.fixture
def cluster(_reused_cluster: ReusedCluster, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Three nodes with a leader, shared between tests. Their segments are small, so they roll over often."""
    with _reused_cluster.borrow(request) as cluster:
        yield cluster


@pytest.fixture
def cluster_of_five(make_faulty: MakeFaulty) -> FaultyCluster:
    cluster = make_faulty("ABCDE", segment_bytes=16384)
    started(cluster)
    return cluster
