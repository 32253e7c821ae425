"""Cluster fixtures for the fault matrix."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.fault_matrix.traffic import options_for
from tests.support.cluster.fixtures import clusters, is_timed, pytest_runtest_makereport, started
from tests.support.cluster.harness import Cluster
from tests.support.faults.cluster import SHORT_TIMEOUTS, FaultyCluster
from tests.support.faults.fixtures import MakeFaulty, library, make_faulty
from tests.torture.cluster import MakeProxied, ProxiedCluster

__all__ = ["clusters", "is_timed", "library", "make_faulty", "pytest_runtest_makereport"]


@pytest.fixture
def small_disk_timeouts() -> dict[str, int]:
    return SHORT_TIMEOUTS | {"request_timeout_ms": 2000}


@pytest.fixture
def make_cluster(make_faulty: MakeFaulty) -> MakeFaulty:
    """`make_cluster(row, ids, **options)` starts a cluster that supports disk and clock faults."""

    def make(row: str, ids: str = "ABC", *, is_started: bool = True, **options: object) -> FaultyCluster:
        cluster = make_faulty(ids, **options_for(row) | options)
        if is_started:
            started(cluster)
        return cluster

    return make


@pytest.fixture
def make_network(tmp_path: Path, library: Path, clusters: list[Cluster]) -> MakeProxied:
    """`make_network(row, ids, **options)` starts a cluster that also supports network faults."""

    def make(row: str, ids: str = "ABC", **options: object) -> ProxiedCluster:
        cluster = ProxiedCluster(tmp_path / row, ids, options_for(row) | options, library)
        clusters.append(cluster)
        started(cluster)
        return cluster

    return make
