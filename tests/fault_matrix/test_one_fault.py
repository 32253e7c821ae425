"""Rows that need only the standard invariants. Each is a torture run with a single kind of fault."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.forms import size
from tests.torture.run import Run

FAULTS_OF_ROWS = {
    "N8": ("delay",),
    "N9": ("loss",),
    "N10": ("repeat", "reorder", "replay"),
    "N14": ("swizzle",),
    "P3": ("kill all",),
    "P8": ("crash loop",),
    "D1": ("cut the power of one", "cut the power of a majority", "cut the power of all"),
}


@pytest.mark.parametrize(
    ("seed", "kind"),
    [pytest.param(*case, id=f"{row} {case[1]}") for row, kinds in FAULTS_OF_ROWS.items() for case in enumerate(kinds)],
)
def test_n08_n09_n10_n14_p03_p08_d01_torture_with_one_fault(
    tmp_path: Path, library: Path, seed: int, kind: str
) -> None:
    totals = Run(tmp_path, library, seed, rounds=size(1, 2, long=10), kinds=[kind], log=print).run()
    assert totals.violations == []
    assert totals.faults[kind] > 0
