"""One seeded sequence: careless steps, the cleanup that the tools advise, and the account of all writes."""

from random import Random
from textwrap import indent

import pytest

from kvnode.diagnosis import old_members
from tests.careless.checks import Checks
from tests.careless.cleanup import Cleanup
from tests.careless.console import Console
from tests.careless.steps import Operator
from tests.support.cli.site import Site

STEPS = 24
SETTINGS = {"retain_bytes": 0, "heartbeat_ms": 200, "election_timeout_ms": 600}
"""The logs are compacted early, and fewer heartbeats save CPU time."""


def run_sequence(seed, directory, *, with_output=False):
    """Return the console. An error gets a note with the seed and the steps."""
    with pytest.MonkeyPatch.context() as monkeypatch, Site(monkeypatch, directory, seed=seed, **SETTINGS) as site:
        monkeypatch.setattr(old_members, "WARNED_S", 10)  # The cleanup waits for the end of that warning.
        console = Console(site)
        checks = Checks(console)
        random = Random(seed)
        operator = Operator(console, checks, random)
        try:
            site.set_up_archive()
            operator.back_up()
            for _ in range(STEPS):
                operator.take_step()
            checks.account_for_writes(Cleanup(console, checks, random).run())
        except Exception as error:
            error.add_note(describe(console, with_output=with_output))
            error.add_note(f"To see all output: python -m tests.careless --seed {seed} --trace")
            raise
    return console


def describe(console, *, with_output):
    lines = []
    for action, output in console.transcript:
        lines += [action, indent(output.strip(), " " * 13)] if with_output and output.strip() else [action]
    return "\n".join(lines)
