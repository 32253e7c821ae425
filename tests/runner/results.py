"""The results of one stage at one commit: a file of JSON lines that each attempt appends to.

    {"collected": [ID, ...]}                                 the stage's tests
    {"test": ID, "outcome": "failed", "detail": TEXT}        a failure or a skip, as soon as it is known
    {"test": ID, "outcome": ..., "wall_s": 1, "cpu_s": 1}    a test after its teardown
    {"elapsed_s": 1}                                         the end of an attempt

An error outside any test is recorded as the failure of a file or of `pytest`.
"""

import json
from collections import Counter
from contextlib import suppress

STATES = ("passed", "failed", "flaky", "skipped", "not run")
"""A test is flaky if it has passed after failing in an earlier attempt."""


def append(path, **record):
    """The newline comes first, so that a line which a crash has cut short does not corrupt the next one."""
    with path.open("a") as file:
        file.write("\n" + json.dumps(record))


class Results:
    """`states` has one of STATES for each test, and `details` the reason for its last failure or skip."""

    def __init__(self, path):
        self.is_collected = False
        self.states = {}
        self.details = {}
        self.elapsed_s = self.wall_s = self.cpu_s = 0.0
        self._failed = set()
        for line in path.read_text().splitlines() if path.exists() else ():
            with suppress(json.JSONDecodeError):
                self._add(**json.loads(line))

    def _add(self, collected=None, test=None, outcome=None, detail=None, elapsed_s=0, wall_s=0, cpu_s=0):
        if collected is not None:
            self.is_collected = True
            self.states = dict.fromkeys(collected, "not run") | self.states
        if outcome == "failed":
            self._failed.add(test)
        if test in self._failed:
            self.states[test] = "flaky" if outcome == "passed" else "failed"
        elif test is not None:
            self.states[test] = outcome
        if detail is not None:
            self.details[test] = detail
        self.elapsed_s += elapsed_s
        self.wall_s += wall_s
        self.cpu_s += cpu_s

    @property
    def counts(self):
        return Counter(self.states.values())

    def needs_run(self, test):
        return self.states.get(test) not in ("passed", "flaky")

    @property
    def is_done(self):
        return self.is_collected and not any(map(self.needs_run, self.states))

    @property
    def has_failed(self):
        return bool(self._failed)
