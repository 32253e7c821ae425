"""Tests of the release run, on a small project in a git repository of its own."""

import json
import os
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager
from itertools import product
from pathlib import Path

import pytest

from tests.runner.attempt import TAG
from tests.runner.results import Results, append
from tests.runner.stages import LONG_SCHEDULE, SCHEDULE, stages_of
from tests.support.cluster.harness import ROOT, eventually
from tests.support.processes import tagged

HANG_S = 120
FILES = {
    ".gitignore": ".*\n__pycache__\n",
    "Makefile": "build libraries:\n",
    "conftest.py": """
def pytest_addoption(parser):
    for form in ("--full", "--long"): parser.addoption(form, action="store_true")
""",
    "run.py": """
from tests.runner import run, stages
run.POLL_S = 0.1
stages.SCHEDULE = [[[stages.Stage(name, "", path=name)]] for name in ("first", "second")]
stages.LONG_SCHEDULE = [[[stages.Stage("again", "untimed or long_form", path="first", form="--long")]]]
from tests.runner.__main__ import main
main()
""",
    "second/test_b.py": "def test_b(): pass",
}
HEADER = """
import os, pytest, signal, subprocess, sys, time
from pathlib import Path
def test_counted():
    with open(".count", "a") as file: file.write("x")
"""
WAITING = """
def test_waiting():
    subprocess.Popen(["sh", "-c", "setsid sleep 600 &"]).wait()
    Path(".waiting").touch()
    while not Path(".go").exists(): time.sleep(0.05)
"""


@pytest.fixture(autouse=True)
def _project(tmp_path, monkeypatch):
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    shutil.copy(ROOT / "pyproject.toml", ".")
    git("init")


def git(*arguments):
    identity = ("-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false")
    return subprocess.run(["git", *identity, *arguments], capture_output=True, text=True, check=True).stdout.strip()


def commit(tests="", others=()):
    """Return the directory for the results of the new commit."""
    for name, text in (FILES | {"first/test_a.py": HEADER + tests} | dict(others)).items():
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(text)
    git("add", ".")
    git("commit", "--allow-empty", "-m", "test")
    return Path(".test-runs", git("rev-parse", "HEAD")).absolute()


@contextmanager
def running(*arguments):
    command = [sys.executable, "run.py", "--ignore-missing", *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            yield process
        finally:
            process.terminate()


def run(*arguments, code=0):
    with running(*arguments) as process:
        output = process.communicate(timeout=HANG_S)[0]
    assert process.returncode == code, output
    return output


def row(output, stage):
    """Return how many tests passed, failed, were flaky, were skipped and did not run."""
    return " ".join(next(line for line in output.splitlines() if line.startswith(f"{stage} ")).split()[1:6])


def runs():
    return len(Path(".count").read_text())


def wait_until_waiting(directory):
    eventually(Path(".waiting").exists, "the test waits", HANG_S)
    eventually(lambda: Results(directory / "first.jsonl").counts["passed"], "the first test is recorded")


def test_run_continues_after_every_kind_of_failure():
    tests = """
def test_failure(tmp_path): assert 1 == 2
def test_crash(): os._exit(1)
@pytest.mark.timeout(1)
def test_hang(): time.sleep(600)
@pytest.mark.timeout(1)
def test_hang_in_cleanup():
    try: time.sleep(600)
    finally: time.sleep(600)
def test_teardown(request): request.addfinalizer(lambda: 1 / 0)
def test_last(tmp_path): pass
"""
    directory = commit(tests, {"first/test_broken.py": "import missing"})
    output = run(code=1)
    assert (row(output, "first"), row(output, "second")) == ("2 6 0 0 0", "1 0 0 0 0"), output
    for text in ("assert 1 == 2", "crashed", "Timeout", "ZeroDivisionError", "No module named 'missing'"):
        assert text in output
        assert text in (directory / "failures.log").read_text()
    assert [path.name for path in (directory / "first.tmp").glob("*/test_*0")] == ["test_failure0"]


@pytest.mark.parametrize("conftest", ["1 / 0", "import os; os._exit(1)", "import os; os._exit(0)"])
def test_stage_that_cannot_start_fails_the_run(conftest):
    commit(others={"first/conftest.py": conftest})
    assert row(run(code=1), "first").endswith("all")


def test_skip_fails_the_run_until_the_test_has_run():
    commit("def test_tool(): Path('.tool').exists() or pytest.skip('no tool')")
    assert "SKIPPED first: first/test_a.py::test_tool: Skipped: no tool" in run(code=1)
    Path(".tool").touch()
    assert "PASSED: the whole run" in run()
    assert runs() == 1


def test_skipped_module_fails_the_run():
    commit("pytest.importorskip('missing')")
    assert row(run(code=1), "first") == "0 0 0 1 0"


def test_earlier_failure_stays_visible():
    commit("def test_luck(): assert Path('.luck').exists()")
    run(code=1)
    Path(".luck").touch()
    for _ in range(2):
        output = run(code=3)
        assert row(output, "first") == "1 0 1 0 0"
        assert "FLAKY first: first/test_a.py::test_luck" in output


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL], ids=["SIGINT", "SIGKILL"])
def test_interrupted_run_resumes_and_leaves_nothing_behind(number, tmp_path):
    directory = commit(WAITING)
    with running() as process:
        wait_until_waiting(directory)
        process.send_signal(number)
        assert process.wait(HANG_S) != 0
    assert row(run("--report", code=1), "first") == "1 0 0 0 1"
    Path(".go").touch()
    assert row(run(), "total") == "3 0 0 0 0"
    assert runs() == 1
    assert tagged(directory / "first.jsonl", TAG) == []
    assert list(tmp_path.glob("kvnode-*")) == []


def test_failure_is_readable_during_the_run_and_a_second_run_is_refused():
    directory = commit("def test_failure(): print('the cause'.upper()); assert False" + WAITING)
    log = directory / "failures.log"
    with running():
        eventually(lambda: log.exists() and "THE CAUSE" in log.read_text(), "the failure is logged", HANG_S)
        assert "Another run is in progress" in run(code=1)
        Path(".go").touch()


def test_results_count_only_for_their_own_commit():
    commit()
    assert "not valid for a release" in run("--stage", "first")
    assert "INCOMPLETE" in run("--report", code=1)
    assert "PASSED: the whole run" in run()
    assert runs() == 1
    commit()
    run("--stage", "first")
    assert runs() == 2


def test_uncommitted_changes_and_selections_are_never_resumed():
    directory = commit()
    assert "not valid for a release" in run("--", "-k", "counted")
    Path("untracked.py").touch()
    assert "not valid for a release" in run()
    assert runs() == 2
    assert not directory.exists()


def test_results_after_an_edit_are_discarded():
    commit("def test_edit(): Path('second/test_b.py').write_text('def test_other(): pass')")
    output = run(code=1)
    assert "the checkout has changed" in output
    assert row(output, "first")[0] in "01"
    assert row(output, "second") == "0 0 0 0 all"


def test_cpu_time_includes_finished_and_running_children():
    directory = commit("""
BUSY = [sys.executable, "-uc", "import time, sys\\nwhile time.process_time() < 0.5: pass\\nprint(); sys.stdin.read()"]
@pytest.fixture(scope="module")
def server():
    with subprocess.Popen(BUSY, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child: yield child.stdout.readline()
def test_busy(server): subprocess.run(BUSY, input=b"")
def test_idle(server): time.sleep(0.5)
""")
    run("--stage", "first")
    *_, busy, idle, _ = map(json.loads, (directory / "first.jsonl").read_text().strip().splitlines())
    assert busy["cpu_s"] > 0.9
    assert idle["cpu_s"] < 0.5 <= idle["wall_s"]


def test_missing_tool_is_reported_before_any_test(tmp_path):
    directory = commit()
    (tmp_path / "git").symlink_to(shutil.which("git"))
    done = subprocess.run([sys.executable, "run.py"], env=os.environ | {"PATH": str(tmp_path)}, capture_output=True)
    assert done.returncode == 1
    assert b"haproxy" in done.stdout
    assert not directory.exists()


def test_torn_line_loses_no_other_result():
    path = Path("results")
    path.write_text('{"collected": ["a", "b"]}\n{"test": "a", "outcome": "pas')
    append(path, test="b", outcome="passed")
    assert Results(path).states == {"a": "not run", "b": "passed"}


def test_the_long_run_has_its_own_results_and_omits_tests_without_a_long_form():
    tests = """
from hypothesis import given, strategies
@given(strategies.none())
def test_property(value): pass
@pytest.mark.parametrize("is_timed", [False, True])
def test_twice(is_timed): pass
"""
    repeated = """
from tests.support.forms import size
ROUNDS = size(1, 2, long=3)
def test_rounds(request):
    if request.config.option.long: open(".form", "w").close()
"""
    directory = commit(tests, {"first/test_c.py": repeated})
    run()
    assert not Path(".form").exists()
    assert "INCOMPLETE" in run("--long", "--report", code=1)
    assert "PASSED: the whole long run" in run("--long")
    assert Path(".form").exists()
    names = [test.partition("::")[2] for test in Results(directory / "again.jsonl").states]
    assert names == ["test_property", "test_twice[False]", "test_rounds"]
    assert "belongs to `make test-long`" in run("--stage", "again", code=2)


def test_every_test_is_in_one_stage_of_each_run_that_needs_it():
    names = ("deterministic", "timing", "alone", "unprivileged", "in_process", "slow", "integrations")
    names += ("tools", "untimed", "long_form")

    def count(schedule, path, markers):
        return sum(eval(stage.markers, {}, markers) for stage in stages_of(schedule) if stage.path == path)

    for values in product((False, True), repeat=len(names)):
        markers = dict(zip(names, values, strict=True))
        is_only_long = markers["tools"] or markers["untimed"]
        assert count(SCHEDULE, "tests", markers) == (not is_only_long), markers
        assert count(LONG_SCHEDULE, "tests", markers) == (is_only_long or markers["long_form"]), markers
        assert count(LONG_SCHEDULE, "tests/mutants/cases.py", markers) == 1, markers
