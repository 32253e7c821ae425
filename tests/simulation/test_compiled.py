"""Tests that the installed build is compiled from the source and runs the same seeds identically, event for event.

This shows that simulation results for the source also apply to the compiled build.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.simulation.options import draw
from tests.simulation.run import run
from tests.support.cluster.harness import ROOT, is_build_current

SEEDS = range(2_000_000, 2_000_006)
SCRIPT = f"""
import json, kvnode.node.node, tests.simulation.run
assert kvnode.node.node.__file__.endswith(".so"), kvnode.node.node.__file__
results = [tests.simulation.run.run(seed) for seed in range({SEEDS.start}, {SEEDS.stop})]
print(json.dumps([[result.violation, result.events, result.trace] for result in results]))
"""


def test_no_patched_limit_is_inlined_by_the_compiler() -> None:
    for owner, name, _ in draw(1).limits():
        assert "Final" not in str(getattr(owner, "__annotations__", {}).get(name)), name


@pytest.mark.skipif(not is_build_current(), reason="kvnode is not compiled here, or was changed since")
def test_compiled_build_produces_the_same_traces_as_the_source(tmp_path: Path) -> None:
    (tmp_path / "tests").symlink_to(ROOT / "tests")  # Link only the tests, so that the installed kvnode is imported.
    environment = os.environ | {"PYTHONPATH": ""}  # tests/sample.py points it at the source.
    done = subprocess.run(
        [sys.executable, "-c", SCRIPT], cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    for seed, (violation, events, trace) in zip(SEEDS, json.loads(done.stdout), strict=True):
        result = run(seed)
        assert (violation, result.violation) == (None, None)
        assert (events, trace) == (result.events, result.trace), f"seed {seed}"
