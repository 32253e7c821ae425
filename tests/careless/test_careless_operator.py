"""Seeded sequences of a careless operator. TESTING.md lists their steps and checks."""

import pytest

from tests.careless.sequence import run_sequence
from tests.support.forms import size


@pytest.mark.parametrize("seed", size([1, 98], range(1, 41), long=range(1, 301)))
def test_every_acknowledged_write_is_served_or_reported(seed, tmp_path):
    counts = run_sequence(seed, tmp_path).counts
    assert counts["check: every write is served or reported"]
    assert counts["check: strict: the archive restores the cluster"]
