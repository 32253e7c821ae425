"""Cluster fixtures for the fault matrix."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.fault_matrix.rounds import options_for
from tests.faults.conftest import MakeFaulty, library, make_faulty
from tests.faults.disks import SHORT_TIMEOUTS, FaultyCluster
from tests.support.cluster.fixtures import clusters, pytest_runtest_makereport, started
from tests.support.cluster.harness import Cluster
from tests.torture.cluster import ProxiedCluster

__all__ = ["clusters", "library", "make_faulty", "pytest_runtest_makereport"]

MakeCluster = Callable[..., FaultyCluster]
MakeNetwork = Callable[..., ProxiedCluster]


@pytest.fixture
def small_disk_timeouts() -> dict[str, int]:
    return SHORT_TIMEOUTS | {"request_timeout_ms": 2000}


@pytest.fixture
def make_cluster(make_faulty: MakeFaulty) -> MakeCluster:
    """`make_cluster(row, ids, **options)` starts a cluster that supports disk and clock faults."""

    def make(row: str, ids: str = "ABC", *, is_started: bool = True, **options: object) -> FaultyCluster:
        cluster = make_faulty(ids, **options_for(row) | options)
        if is_started:
            started(cluster)
        return cluster

    return make


@pytest.fixture
def make_network(tmp_path: Path, library: Path, clusters: list[Cluster]) -> MakeNetwork:
    """`make_network(row, ids, **options)` starts a cluster that also supports network faults."""

    def make(row: str, ids: str = "ABC", **options: object) -> ProxiedCluster:
        cluster = ProxiedCluster(tmp_path / row, ids, options_for(row) | options, library)
        clusters.append(cluster)
        started(cluster)
        return cluster

    return make
