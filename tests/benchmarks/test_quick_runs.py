"""Runs the benchmarks with `--quick`, so that a change to the product cannot break one unnoticed."""

import re
import shutil
import subprocess
import sys

import pytest

from benchmarks.cases import CASES
from benchmarks.cases.queues import installed_libraries
from tests.support.cluster.harness import ROOT
from tests.support.forms import size

PEERS = ("etcd", "redis-server", "valkey-server")


@pytest.mark.alone  # The load generator saturates the machine, and all runs share one file of results.
@pytest.mark.parametrize("name", size(["expiry"], ["expiry"], long=list(CASES)))
def test_a_benchmark_runs_to_its_end(name):
    # The benchmarks would install a missing Redis or etcd, and PySyncObj.
    if missing := [program for program in PEERS if not shutil.which(program)]:
        pytest.skip(f"not installed: {', '.join(missing)}")
    if name == "queues" and not installed_libraries():
        pytest.skip("the job libraries are not installed; run `make libraries`")
    arguments = [sys.executable, "-m", "benchmarks", "--quick", "--skip", "pysyncobj", "--only", name]
    done = subprocess.run(arguments, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert re.search(rf"^{name}: \d+ s$", done.stderr, re.MULTILINE), f"it measured nothing:\n{done.stderr}"
