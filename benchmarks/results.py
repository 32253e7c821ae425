"""Stores benchmark samples in a JSON file, and computes medians and ratios from them.

The file has one part per benchmark. Rerunning a benchmark replaces only its part, so parts can come from different
commits.
"""

from __future__ import annotations

import json
import math
import statistics
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any


@dataclass(frozen=True, slots=True)
class Sample:
    """One measurement of a workload (`work`) on one system, in one round or trial.

    Each name in `figures` ends with its unit, as in per_second, p99_ms and bytes. load/main.c defines `percentiles_ms`.
    """

    work: str
    system: str
    round: int
    figures: Mapping[str, float]
    percentiles_ms: Sequence[float] = ()

    def __str__(self) -> str:
        figures = " ".join(f"{name}={value:,.4g}" for name, value in self.figures.items())
        return f"round {self.round + 1} {self.work:16} {self.system:16} {figures}"


@dataclass(slots=True)
class Part:
    """The results of one benchmark.

    `taken` describes the environment (see machine.py). `proof` holds the totals of the durability checks.
    """

    taken: dict[str, str]
    samples: list[Sample] = field(default_factory=list)
    proof: dict[str, int] = field(default_factory=dict)

    def of(self, work: str, system: str) -> list[Sample]:
        """Return the samples of a workload on a system, ordered by round."""
        found = [sample for sample in self.samples if (sample.work, sample.system) == (work, system)]
        return sorted(found, key=lambda sample: sample.round)

    def values(self, work: str, system: str, figure: str) -> list[float]:
        """Return one figure from every round that has it."""
        return [sample.figures[figure] for sample in self.of(work, system) if figure in sample.figures]

    def median(self, work: str, system: str, figure: str) -> float | None:
        """Return the median across rounds, or None if the figure was not measured."""
        values = self.values(work, system, figure)
        return statistics.median(values) if values else None

    def ratios(self, figure: str, ours: tuple[str, str], theirs: tuple[str, str]) -> list[float]:
        """Return the ratio of each round that has both measurements.

        `ours` is the numerator and `theirs` the denominator. Each is a workload and a system.
        """
        pairs = [{sample.round: sample.figures[figure] for sample in self.of(*who)} for who in (ours, theirs)]
        return [pairs[0][at] / pairs[1][at] for at in pairs[0].keys() & pairs[1].keys() if pairs[1][at]]

    def ratio(self, figure: str, ours: tuple[str, str], theirs: tuple[str, str]) -> float | None:
        """Return the median of `ratios`, or None if there are none."""
        ratios = self.ratios(figure, ours, theirs)
        return statistics.median(ratios) if ratios else None

    def curve(self, work: str, system: str) -> list[float]:
        """Return the median of each latency percentile across rounds."""
        curves = [sample.percentiles_ms for sample in self.of(work, system) if sample.percentiles_ms]
        return [statistics.median(values) for values in zip(*curves, strict=True)]

    def sizes(self, kind: str) -> list[int]:
        """Return every N for which a workload named `kind/N` exists, in ascending order."""
        words = {sample.work.partition("/") for sample in self.samples}
        return sorted(int(number) for name, _, number in words if name == kind and number.isdigit())

    def rounds(self) -> int:
        """Return the number of rounds or trials."""
        return len({sample.round for sample in self.samples})


def percentile(values: Sequence[float], percent: float) -> float:
    """Return the nearest-rank percentile, which is always one of the values."""
    return sorted(values)[max(math.ceil(len(values) * percent / 100) - 1, 0)]


def load(path: Path) -> dict[str, Part]:
    """Read the parts from a file. A missing file has no parts."""
    if not path.exists():
        return {}
    stored: dict[str, dict[str, Any]] = json.loads(path.read_text())
    return {
        name: Part(part["taken"], [Sample(**sample) for sample in part["samples"]], part["proof"])
        for name, part in stored.items()
    }


def save(path: Path, name: str, part: Part) -> None:
    """Add a part to the file, replacing any part of the same name."""
    parts = {**load(path), name: part}
    path.parent.mkdir(parents=True, exist_ok=True)
    new = path.with_suffix(".new")
    new.write_text(json.dumps({key: asdict(value) for key, value in parts.items()}, separators=(",", ":")) + "\n")
    new.replace(path)
