"""Provides the cluster fixtures for the third-party library tests."""

from tests.cluster.conftest import _reused_cluster, cluster, pytest_runtest_makereport
from tests.programs.secured import _secured_clusters, secured

__all__ = ["_reused_cluster", "_secured_clusters", "cluster", "pytest_runtest_makereport", "secured"]
