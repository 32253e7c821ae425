"""Tests which results `python -m benchmarks` stores."""

import importlib
import sys

import pytest
from click.testing import CliRunner

from benchmarks import results
from benchmarks.cases import CASES
from benchmarks.proof import LostWrites
from benchmarks.results import Sample


def working(bench):
    yield Sample("set/1", "kvnode", 0, {"per_second": 1})


def failing(bench):
    yield from working(bench)
    raise LostWrites("a write is missing")


@pytest.fixture
def run(program, monkeypatch, tmp_path):
    monkeypatch.setattr(sys, "path", sys.path[:])  # The import reorders it.
    module = importlib.import_module("benchmarks.__main__")
    monkeypatch.setattr(module, "OUTPUT", tmp_path)
    monkeypatch.setitem(CASES, "feed", failing)
    monkeypatch.setitem(CASES, "delays", working)
    return lambda line: CliRunner().invoke(module.main, f"--quick --skip all {line}")


def test_a_failing_benchmark_stores_nothing_and_the_next_one_still_runs(run, tmp_path):
    done = run("--only feed --only delays")
    assert done.exit_code == 1
    assert "a write is missing" in done.output
    assert done.output.endswith("old results: feed\n")
    assert list(results.load(tmp_path / "quick.json")) == ["delays"]


def test_a_single_row_is_not_stored(run, tmp_path):
    assert run("--only delays --row set/1").exit_code == 0
    assert list(tmp_path.glob("quick*")) == []


def test_an_unknown_row_is_refused(run):
    assert run("--only delays --row sett").exit_code == 2
