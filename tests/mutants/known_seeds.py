"""Remembers a simulator seed that caught each mutant, because a search can take 20 minutes for one mutant.

A known seed is only tried first. If it no longer fails, for example after a change to the simulator, the others follow.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path

FIRST_SEED = 1_000_000
"""The test suite's first seed."""
SEEDS_MAX = 2_000
FILE = Path(__file__).with_suffix(".json")


def read_known_seeds(file: Path = FILE) -> dict[str, int]:
    """Return the seeds by mutant ID."""
    known: dict[str, int] = json.loads(file.read_text())
    return known


def record_seeds(found: Mapping[str, int], file: Path = FILE) -> None:
    """Add or replace the seeds of some mutants."""
    known = sorted((read_known_seeds(file) | dict(found)).items(), key=lambda item: int(item[0][1:]))
    file.write_text(json.dumps(dict(known), indent=2) + "\n")


def seeds_to_try(known: int | None, count: int) -> list[int]:
    """Return `count` different seeds, starting with the known one."""
    others = [seed for seed in range(FIRST_SEED, FIRST_SEED + count) if seed != known]
    return (others if known is None else [known, *others])[:count]
