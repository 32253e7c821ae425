"""Reuses the disk fault fixtures, whose shim can also record system calls."""

from __future__ import annotations

from tests.faults.conftest import clusters, library, make_faulty, pytest_runtest_makereport

__all__ = ["clusters", "library", "make_faulty", "pytest_runtest_makereport"]
