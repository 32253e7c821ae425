"""The stages of `make test-all` and `make test-long`, and their schedules. A test is in at most one stage of each."""

import os
from dataclasses import dataclass, replace

CORES = min(len(os.sched_getaffinity(0)), 8)
BACKGROUND = ("nice", "-n", "10")
"""A lower priority would gain little, and could starve a test until its time limit."""
NOBODY = ("unshare", "--map-user=nobody") if os.geteuid() == 0 else ()
"""In a user namespace, `nobody` has no privileges but owns root's files, so it can use a Python in root's home."""


@dataclass(frozen=True)
class Stage:
    """One run of pytest. `markers` selects among the tests in `path`. `prefix` is a command that runs pytest."""

    name: str
    markers: str
    workers: int = 1
    prefix: tuple[str, ...] = ()
    path: str = "tests"
    form: str = "--full"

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
]
_COMPUTING = [Stage("deterministic", f"deterministic and {_SHARED}", CORES, BACKGROUND)]
_EXCLUSIVE = [
    Stage("alone", "alone and not (timing or unprivileged)"),
    Stage("timing", "timing and not unprivileged"),
]
_CHECKS = Stage("checks", "", path="tests/runner/checks.py")
_SYSTEM_MUTANTS = Stage("system-mutants", "not in_process", 2 * CORES, path=_MUTANTS)
_OTHER_MUTANTS = Stage("mutants", "in_process", CORES, BACKGROUND, _MUTANTS)


def _full(stages):
    """Return the stages for every scenario of the product. plugin.py sets the markers `untimed` and `long_form`."""
    return [replace(stage, markers=f"({stage.markers}) and not (tools or untimed)") for stage in stages]


def _long(stages):
    """Return the stages for the tests that `_full` omits or shortens."""
    markers = "tools or untimed or long_form"
    return [
        replace(stage, name=f"long-{stage.name}", markers=f"({stage.markers}) and ({markers})", form="--long")
        for stage in stages
    ]


SCHEDULE = [[_full(_WAITING), [_CHECKS, *_full(_COMPUTING)]], [_full(_EXCLUSIVE)]]
"""The phases run in order. The lanes of a phase run side by side, and the stages of a lane in order."""
LONG_SCHEDULE = [[[*_long(_WAITING), _SYSTEM_MUTANTS], [*_long(_COMPUTING), _OTHER_MUTANTS]], [_long(_EXCLUSIVE)]]


def stages_of(schedule):
    return [stage for phase in schedule for lane in phase for stage in lane]
