"""Provides the cluster fixture for the third-party library tests."""

from tests.cluster.conftest import _for_all, cluster, pytest_runtest_makereport

__all__ = ["_for_all", "cluster", "pytest_runtest_makereport"]
