"""Provides the cluster fixtures for the third-party library tests."""

from collections.abc import Iterator

import pytest

from tests.programs.secured import _secured_clusters, secured
from tests.support.cluster.fixtures import ReusedCluster, cluster, clusters, pytest_runtest_makereport
from tests.support.cluster.harness import PRODUCT_TIMEOUTS, Cluster

__all__ = ["_secured_clusters", "cluster", "clusters", "pytest_runtest_makereport", "secured"]


@pytest.fixture(scope="session")
def _reused_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ReusedCluster]:
    """The docs cite these tests' figures for the default settings."""
    reused = ReusedCluster(lambda: Cluster(tmp_path_factory.mktemp("programs") / "cluster", options=PRODUCT_TIMEOUTS))
    yield reused
    reused.close()
