"""Tests of the mutant runner. `python -m tests.mutants --check` checks the patches themselves."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.mutants import __main__ as command
from tests.mutants.patch import Hunk, Patch, PatchError, read_patch, read_patches, resolve_test
from tests.mutants.tree import ROOT
from tests.mutants.trial import FIRST_SEED, SEEDS_MAX, Verdict, seeds_to_try, try_mutant
from tests.mutants.workspace import Workspace
from tests.simulation.options import VARIANT_STEP
from tests.support.cluster.harness import HANG_S, eventually
from tests.support.processes import TAG, kill_all, tagged

SOURCE = "kvnode/raft/core.py"
LINE = "class Role(StrEnum):\n"
TEST = "test_scenarios.py::test_scenario[fig8]"
TEXT = f"A bug\nand its consequence.\n\nTest: {TEST}\n\n--- a/{SOURCE}\n+++ b/{SOURCE}\n@@\n a\n\n-b\n+c\n"


def a_patch(old: str = LINE, new: str = f"# Harmless.\n{LINE}", path: str = SOURCE) -> Patch:
    return Patch(Path("example.patch"), "An example.", (TEST,), None, (Hunk(path, old, new),))


def test_patch_file_is_parsed(tmp_path: Path) -> None:
    (file := tmp_path / "example.patch").write_text(TEXT)
    expected = Patch(file, "A bug and its consequence.", (TEST,), None, (Hunk(SOURCE, "a\n\nb\n", "a\n\nc\n"),))
    assert read_patches(tmp_path) == {"example": expected}
    assert expected.tests == (f"tests/raft/{TEST}",)


@pytest.mark.parametrize(
    "text", ["", TEXT.replace("Test:", "Tests:"), TEXT.replace("-b", "b"), TEXT.partition("@@")[0]]
)
def test_malformed_patch_is_refused(tmp_path: Path, text: str) -> None:
    (file := tmp_path / "example.patch").write_text(text)
    with pytest.raises(PatchError, match=r"example\.patch"):
        read_patch(file)


def test_names_are_unique_across_areas(tmp_path: Path) -> None:
    for area in "ab":
        (tmp_path / area).mkdir()
        (tmp_path / area / "example.patch").write_text(TEXT)
    with pytest.raises(PatchError, match="same name"):
        read_patches(tmp_path)


def test_recording_changes_only_the_seed(tmp_path: Path) -> None:
    (file := tmp_path / "example.patch").write_text(TEXT)
    for seed in (7, 8):
        read_patch(file).record_seed(seed)
        assert read_patch(file).seed == seed
        assert file.read_text().replace(f"Seed: {seed}\n", "") == TEXT


def test_known_seed_is_tried_first_and_then_its_variants() -> None:
    variants = [FIRST_SEED + number * VARIANT_STEP for number in range(5)]
    assert seeds_to_try(variants[1], 6) == [variants[1], variants[0], *variants[2:4], FIRST_SEED + 1, variants[4]]


def test_hunk_matches_whole_lines(tmp_path: Path) -> None:
    (tmp_path / "kvnode").mkdir()
    (tmp_path / "kvnode/a.py").write_text("  a\na\nb\nb\nb\n")
    assert a_patch("a\n", "c\n", "kvnode/a.py").changed(tmp_path) == {"kvnode/a.py": "  a\nc\nb\nb\nb\n"}
    with pytest.raises(PatchError, match="found 2"):
        a_patch("b\nb\n", "", "kvnode/a.py").changed(tmp_path)


def test_directory_tells_tests_of_the_same_name_apart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files = ["tests/a/test_x.py", "tests/b/test_x.py"]
    for file in files:
        (tmp_path / file).parent.mkdir(parents=True)
        (tmp_path / file).write_text("def test_y(): pass\n")
    monkeypatch.setattr("tests.mutants.patch.ROOT", tmp_path)
    monkeypatch.setattr("tests.mutants.patch._test_files", lambda: files)
    with pytest.raises(PatchError, match="add the directory"):
        resolve_test("test_x.py::test_y")
    assert resolve_test("b/test_x.py::test_y[1]") == "tests/b/test_x.py::test_y[1]"


@pytest.mark.parametrize(
    ("patch", "message"),
    [
        (a_patch(old="no such line\n"), "found 0"),
        (a_patch(new=LINE), "not changed"),
        (a_patch(new="class (:\n"), "does not compile"),
        (a_patch(path="kvnode/missing.py"), "does not exist"),
        (a_patch(path="kvnode/../setup.py"), "outside"),
        (a_patch(path="tests/conftest.py"), "outside"),
        (replace(a_patch(), test_names=("test_missing.py::test_scenario",)), "no test"),
        (replace(a_patch(), test_names=("test_scenarios.py::test_missing",)), "no test"),
        (replace(a_patch(), test_names=("test_scenarios.py::test_scenario[missing]",)), "no test"),
    ],
)
def test_check_reports_a_broken_patch(patch: Patch, message: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(command, "read_patches", lambda: {"good": a_patch(), "broken": patch})
    result = CliRunner().invoke(command.main, ["--check"])
    assert result.exit_code == 1
    for text in ("example.patch", message, "1 of 2", command.REPAIR):
        assert text in result.output


def test_mistyped_name_gets_a_suggestion() -> None:
    result = CliRunner().invoke(command.main, ["ack_before_sync"])
    assert result.exit_code == 2
    assert "Did you mean ack_before_fsync" in result.output


def test_mutant_is_caught() -> None:
    result = CliRunner().invoke(command.main, ["--seeds", "0", "ack_before_fsync"])
    assert result.exit_code == 0, result.output
    assert "1 caught, 0 survived, 0 could not be run" in result.output


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM], ids=["SIGINT", "SIGTERM"])
def test_an_interrupted_run_leaves_no_process_and_no_copy(tmp_path: Path, number: int) -> None:
    arguments = [sys.executable, "-m", "tests.mutants", "--jobs", "1", "--all"]
    environment = {**os.environ, TAG: str(tmp_path), "TMPDIR": str(tmp_path)}
    with subprocess.Popen(arguments, cwd=ROOT, env=environment) as runner:
        try:
            eventually(lambda: len(tagged(tmp_path)) >= 3, "the runner, its fork server and a fork are running")
            runner.send_signal(number)
            assert runner.wait(HANG_S) == 130
            eventually(lambda: not tagged(tmp_path), "the children have exited")
        finally:
            kill_all(tmp_path)
    assert list(tmp_path.glob("kvnode-mutant-*")) == []


def import_source(workspace: Workspace) -> int | None:
    """Return the exit code of a process that imports SOURCE."""
    return workspace.run("tests.mutants.seeds", [], 120).code


def test_a_workspace_keeps_nothing_of_an_earlier_patch(workspace: Workspace) -> None:
    for code in range(3, 7):  # These texts have the same size, and follow each other closely.
        with workspace.patched(a_patch(new=f"raise SystemExit({code})\n{LINE}")):
            assert import_source(workspace) == code
    assert import_source(workspace) == 0


def test_a_workspace_works_again_after_a_hang(workspace: Workspace) -> None:
    with workspace.patched(a_patch(new=f"import signal\nsignal.pause()\n{LINE}")):
        assert workspace.run("tests.mutants.seeds", [], 2).code is None
    assert import_source(workspace) == 0


def test_harmless_mutant_survives(workspace: Workspace) -> None:
    verdict = try_mutant(workspace, a_patch(), 0)
    assert not verdict.is_caught
    assert "SURVIVED" in str(verdict)


def test_mutant_survives_if_a_complete_search_misses_it() -> None:
    verdict = Verdict(a_patch(), TEST, seeds=SEEDS_MAX)
    assert not verdict.is_caught
    assert replace(verdict, violation="lost write").is_caught
    assert replace(verdict, seeds=1).is_caught


@pytest.mark.parametrize(
    ("patch", "reason"),
    [
        (a_patch(old="no such line\n"), "found 0"),
        # An import error fails the tests, but does not show that they check the rule.
        (a_patch(new=f"raise SystemError\n{LINE}"), "pytest exited"),
        (a_patch(new=f"import pytest\npytest.skip('no tool', allow_module_level=True)\n{LINE}"), "no tool"),
        (a_patch(new=f"import pytest\nState.__new__ = lambda *_, **__: pytest.skip()\n{LINE}"), "was skipped"),
        (a_patch(new=f"State.__new__ = lambda *_, **__: State.renamed\n{LINE}"), "a name that does not exist"),
    ],
    ids=["does not apply", "import error", "skipped module", "skipped test", "unknown name"],
)
def test_mutant_that_cannot_be_run_is_not_caught(workspace: Workspace, patch: Patch, reason: str) -> None:
    verdict = try_mutant(workspace, patch, 0)
    assert not verdict.is_caught
    assert "COULD NOT BE RUN" in str(verdict)
    assert reason in str(verdict)
