"""Cluster fixtures for the torture tests."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.cluster.fixtures import clusters, is_timed, pytest_runtest_makereport, started
from tests.support.cluster.harness import PRODUCT_TIMEOUTS, Cluster
from tests.support.faults.cluster import SHORT_TIMEOUTS
from tests.support.faults.fixtures import library
from tests.torture.cluster import MakeProxied, ProxiedCluster

__all__ = ["clusters", "is_timed", "library", "pytest_runtest_makereport"]


@pytest.fixture
def make_proxied(tmp_path: Path, library: Path, clusters: list[Cluster]) -> MakeProxied:
    """`make_proxied(ids, **options)` creates a stopped cluster with short timeouts. It is closed after the test."""

    def make(ids: str = "ABC", **options: object) -> ProxiedCluster:
        cluster = ProxiedCluster(
            tmp_path / f"cluster{len(clusters)}", ids, PRODUCT_TIMEOUTS | SHORT_TIMEOUTS | options, library
        )
        clusters.append(cluster)
        return cluster

    return make


@pytest.fixture
def cluster(make_proxied: MakeProxied) -> ProxiedCluster:
    """Three new nodes with a leader, connected through proxies."""
    cluster = make_proxied()
    started(cluster)
    return cluster
