"""Reuses the disk fault fixtures, whose shim can also record system calls."""

from __future__ import annotations

from tests.support.cluster.fixtures import clusters, pytest_runtest_makereport
from tests.support.faults.fixtures import library, make_faulty

__all__ = ["clusters", "library", "make_faulty", "pytest_runtest_makereport"]
