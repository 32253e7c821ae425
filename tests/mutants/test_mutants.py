"""Checks that every mutant still applies, and runs ten of the fastest. `make test-mutants` runs them all."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.mutants.known_seeds import FIRST_SEED, SEEDS_MAX, read_known_seeds, record_seeds, seeds_to_try
from tests.mutants.patch import PATCHES, DoesNotApply, Hunk, Patch, read_patches
from tests.mutants.report import render
from tests.mutants.table import TABLE
from tests.mutants.tree import ROOT, Children
from tests.mutants.trial import Verdict, try_mutant
from tests.simulation import test_simulation

TRIED_HERE = ("M01", "M04", "M05", "M07", "M09", "M12", "M14", "M26", "M63", "M69")
"""Each of these is caught by a single test that takes less than a second."""

MUTANTS = read_patches()


def test_each_mutant_has_tests_and_a_description() -> None:
    assert list(MUTANTS) == list(TABLE) == [f"M{number:02}" for number in range(1, len(TABLE) + 1)]
    assert len(list(PATCHES.iterdir())) == len(MUTANTS)
    for patch in MUTANTS.values():
        assert patch.why.endswith("."), patch.id
        assert len(patch.why) > 60, patch.id


@pytest.mark.parametrize("patch", MUTANTS.values(), ids=MUTANTS.keys())
def test_mutant_applies_and_compiles(patch: Patch) -> None:
    """If this fails after a source change, update the patch so that it removes the same rule from the new code."""
    assert {hunk.path.partition("/")[0] for hunk in patch.hunks} <= {"kvnode", "kvclient"}
    for path, text in patch.changed(ROOT).items():
        assert text != (ROOT / path).read_text()
        if path.endswith(".py"):
            compile(text, path, "exec")


def test_listed_tests_exist() -> None:
    for id, row in TABLE.items():
        assert row.tests, id
        for test in row.tests:
            file, _, name = test.partition("::")
            source = (ROOT / file).read_text()
            function, _, parameter = name.removesuffix("]").partition("[")
            assert f"def {function}(" in source, test
            if function == "test_scenario":
                assert list((ROOT / "tests/raft").rglob(f"{parameter}.txt")), test


def test_ten_mutants_are_caught() -> None:
    """Each mutant runs in its own copy of the source tree."""
    children = Children()
    with ThreadPoolExecutor(2) as pool:
        verdicts = list(pool.map(lambda id: try_mutant(children, MUTANTS[id], TABLE[id], 0), TRIED_HERE))
    assert not [str(verdict) for verdict in verdicts if verdict.survives]
    assert len(verdicts) == 10


# The runner must distinguish mutants that survive, are caught, or cannot be run.


def a_patch(old: str, new: str) -> Patch:
    return Patch("M99", "changes nothing", "Nothing.", (Hunk("kvnode/raft/core.py", old, new),))


def test_a_mutant_that_changes_nothing_survives() -> None:
    line = "class Role(StrEnum):\n"
    verdict = try_mutant(Children(), a_patch(line, line), TABLE["M01"], 0)
    assert verdict.test is None
    assert verdict.survives
    assert "Survivors" in render([verdict])


@pytest.mark.parametrize("old", ["    invariant(", "no such line\n"])
def test_hunk_must_match_exactly_once(old: str) -> None:
    with pytest.raises(DoesNotApply, match=r"kvnode/raft/core.py"):
        a_patch(old, "").changed(ROOT)


def test_a_mutant_that_cannot_be_run_counts_as_a_survivor() -> None:
    verdict = try_mutant(Children(), a_patch("no such line\n", ""), TABLE["M01"], 0)
    assert verdict.survives
    assert "COULD NOT BE RUN" in str(verdict)


def test_a_mutant_that_cannot_be_imported_is_not_caught() -> None:
    """An import error fails the tests, but does not show that they check the rule."""
    verdict = try_mutant(Children(), a_patch("class Role(StrEnum):\n", "raise SystemError\n"), TABLE["M01"], 0)
    assert verdict.test is None
    assert verdict.trouble is not None


def test_report_is_a_markdown_table() -> None:
    patch, row = MUTANTS["M01"], TABLE["M01"]
    text = render([Verdict(patch, row, "tests/a.py::test_b", 1.25, seeds=1, seed=7, violation="S3 | what\nwhere")])
    assert "| M01 ack before fsync |" in text
    assert "| `a.py::test_b` | 1.2 | seed 7: S3 \\| what |" in text


def test_first_seed_matches_the_simulation_suite() -> None:
    assert FIRST_SEED == test_simulation.FIRST_SEED


def test_a_known_seed_is_tried_first_and_only_once(tmp_path: Path) -> None:
    (file := tmp_path / "known.json").write_text("{}")
    record_seeds({"M100": FIRST_SEED + 500, "M20": FIRST_SEED}, file)
    record_seeds({"M20": FIRST_SEED + 1}, file)
    known = read_known_seeds(file)
    assert list(known) == ["M20", "M100"]
    orders = {id: [seed - FIRST_SEED for seed in seeds_to_try(known.get(id), 3)] for id in ("M01", "M20", "M100")}
    assert orders == {"M01": [0, 1, 2], "M20": [1, 0, 2], "M100": [500, 0, 1]}


def test_every_mutant_that_the_simulator_must_catch_has_a_known_seed() -> None:
    assert set(read_known_seeds()) == {id for id, row in TABLE.items() if row.unseen is None}


def test_known_seeds_are_among_those_that_a_search_tries() -> None:
    for id, seed in read_known_seeds().items():
        assert 0 <= seed - FIRST_SEED < SEEDS_MAX, id


def test_patch_paths_stay_inside_the_tree() -> None:
    for patch in MUTANTS.values():
        assert all(not Path(hunk.path).is_absolute() and ".." not in hunk.path for hunk in patch.hunks)
