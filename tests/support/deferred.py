"""Reads and writes deferred.txt, which lists the deterministic tests that `make test` leaves to `make test-deferred`.

A test is a function, and a case is one set of its parameters. conftest.py gives each deferred case the marker
`deferred`. pytest runs such a case like any other, unless `-m` excludes it.
"""

from __future__ import annotations

from itertools import groupby
from pathlib import Path

PATH = Path(__file__).with_suffix(".txt")
HEADER = """\
# `make test` omits these tests, and `make test-deferred` runs them. "after N" keeps the first N cases in `make test`.
# `make deferred-list` generates this file. If you rename, move or delete a test, edit its line.
"""


def read(path: Path = PATH) -> dict[str, int]:
    """Return the ID of each listed test, and the number of its cases that `make test` keeps."""
    kept, file = {}, ""
    for line in path.read_text().splitlines():
        if line.startswith(" "):
            name, _, count = line.strip().partition(" after ")
            kept[f"{file}::{name}"] = int(count or 0)
        elif line and not line.startswith("#"):
            file = line
    return kept


def write(kept: dict[str, int], path: Path = PATH) -> None:
    lines = [HEADER]
    for file, tests in groupby(sorted(kept), key=lambda test: test.partition("::")[0]):
        lines.append(file)
        for test in tests:
            name = test.partition("::")[2]
            lines.append(f"  {name} after {kept[test]}" if kept[test] else f"  {name}")
    path.write_text("\n".join(lines) + "\n")


def without_parameters(case_id: str) -> str:
    return case_id.partition("[")[0]
