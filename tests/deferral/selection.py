"""Chooses the cases that `make test` keeps within a budget of CPU time.

1. The cases that `REQUIRED` names are kept, whatever they cost.
2. The tests with the cheapest cases are kept whole.
3. The rest of the budget goes to the cases that add the most covered lines per second.

A test always keeps its first cases, so that the list needs only their number and no parameter IDs.
"""

from __future__ import annotations

import re
import sys
from dataclasses import dataclass
from statistics import fmean

ALL = sys.maxsize
REQUIRED = {
    r"^tests/unit/test_": ALL,  # Most of these check the repository, so covered lines do not show their value.
    r"^tests/(costs|raft)/": ALL,
    r"^tests/simulation/test_simulation.py::test_seed$": 4,
    r"crash|replay": 1,
}
"""Patterns of test IDs, and the least number of cases that each matching test keeps."""

COVERAGE_SHARE = 0.25
"""The part of the budget that the second step leaves to the third."""


@dataclass(frozen=True)
class Case:
    """The measurement of one case. `lines` is a bit set, with one bit for each source line."""

    cpu_s: float
    lines: int


class Selection:
    """The number of cases that each test keeps, with their total CPU time and the lines that they cover."""

    def __init__(self, tests: dict[str, list[Case]]) -> None:
        self._tests = tests
        self.kept = dict.fromkeys(tests, 0)
        self.cpu_s = 0.0
        self.lines = 0

    def keep(self, test: str, count: int) -> None:
        for case in self._tests[test][self.kept[test] : count]:
            self.kept[test] += 1
            self.cpu_s += case.cpu_s
            self.lines |= case.lines

    def keep_cheapest(self, budget_s: float) -> None:
        for test, cases in sorted(self._tests.items(), key=lambda item: fmean(case.cpu_s for case in item[1])):
            if self.cpu_s + sum(case.cpu_s for case in cases[self.kept[test] :]) <= budget_s:
                self.keep(test, ALL)

    def best_addition(self, budget_s: float) -> tuple[str, int] | None:
        """Return the test and number of cases that add the most lines per second, or None if none fits and adds any."""
        best, best_rate = None, 0.0
        for test, cases in self._tests.items():
            cpu_s, lines = 0.0, self.lines
            for index in range(self.kept[test], len(cases)):
                cpu_s += cases[index].cpu_s
                lines |= cases[index].lines
                rate = (lines ^ self.lines).bit_count() / cpu_s
                if rate > best_rate and self.cpu_s + cpu_s <= budget_s:
                    best, best_rate = (test, index + 1), rate
        return best


def select(tests: dict[str, list[Case]], budget_s: float) -> Selection:
    selection = Selection(tests)
    for pattern, count in REQUIRED.items():
        for test in filter(re.compile(pattern).search, tests):
            selection.keep(test, count)
    selection.keep_cheapest(budget_s * (1 - COVERAGE_SHARE))
    while addition := selection.best_addition(budget_s):
        selection.keep(*addition)
    selection.keep_cheapest(budget_s)  # Time is left if no other case adds a line.
    return selection
