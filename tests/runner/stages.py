"""The stages of `make test-all`, and their schedule. Each stage is one run of pytest, and each test is in one stage."""

import os
from dataclasses import dataclass

CORES = min(len(os.sched_getaffinity(0)), 8)
BACKGROUND = ("nice", "-n", "10")
"""A lower priority would gain little, and could starve a test until its time limit."""
NOBODY = ("unshare", "--map-user=nobody") if os.geteuid() == 0 else ()
"""In a user namespace, `nobody` has no privileges but owns root's files, so it can use a Python in root's home."""


@dataclass(frozen=True)
class Stage:
    """`markers` selects among the tests in `path`. `prefix` is a command that runs pytest."""

    name: str
    markers: str
    workers: int = 1
    prefix: tuple[str, ...] = ()
    path: str = "tests"

    @property
    def timeout_s(self):
        """The time limit of a test that has no `timeout` marker."""
        return 3600 if self.prefix == BACKGROUND else 1800


_SHARED = "not (timing or alone or unprivileged)"
_MUTANTS = "tests/mutants/cases.py"

_WAITING = [
    Stage("unprivileged", "unprivileged", prefix=NOBODY),
    Stage("system", f"not (deterministic or slow or integrations) and {_SHARED}", 2 * CORES),
    # More of these at once would starve their nodes, and their clients would write for longer.
    Stage("slow", f"(slow or integrations) and not deterministic and {_SHARED}", 2 * CORES),
    Stage("system-mutants", "not in_process", 2 * CORES, path=_MUTANTS),
]
_COMPUTING = [
    Stage("checks", "", path="tests/runner/checks.py"),
    Stage("deterministic", f"deterministic and {_SHARED}", CORES, BACKGROUND),
    Stage("mutants", "in_process", CORES, BACKGROUND, _MUTANTS),
]
_EXCLUSIVE = [
    Stage("alone", "alone and not (timing or unprivileged)"),
    Stage("timing", "timing and not unprivileged"),
]

SCHEDULE = [[_WAITING, _COMPUTING], [_EXCLUSIVE]]
"""The phases run in order. The lanes of a phase run side by side, and the stages of a lane in order."""


def stages_of(schedule):
    return [stage for phase in schedule for lane in phase for stage in lane]
