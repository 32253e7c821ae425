"""The targets that do not use pytest, as tests, so that the release run records them like any other."""

import subprocess

import pytest


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("target", ["lint", "types", "check-mutants", "test-costs"])
def test_make(target):
    assert subprocess.run(["make", "--no-print-directory", target]).returncode == 0
