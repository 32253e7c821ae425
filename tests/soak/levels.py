"""Decides whether a resource stays level, from samples that were taken at regular intervals after the warm-up.

It compares the medians of the first and the last third. A median ignores the sawtooth of checkpoints and prunings,
and the few minutes for which an hourly merge enlarges the archive.
"""

from dataclasses import dataclass, field
from statistics import median

MIB = 1024 * 1024


@dataclass(frozen=True)
class Resource:
    """It may grow by `slack`, plus `fraction` of its first median."""

    name: str
    slack: float = 0
    fraction: float = 0


MEMORY = Resource("memory, MiB", slack=5)
"""The heap grows in huge pages of 2 MiB."""
DISK = Resource("disk, MiB", fraction=0.25)
OPEN_FILES = Resource("open files", slack=4)


@dataclass
class Series:
    resource: Resource
    samples: list[float] = field(default_factory=list)

    def medians(self):
        third = len(self.samples) // 3
        return [median(part) for part in (self.samples[:third], self.samples[third:-third], self.samples[-third:])]

    def limit(self):
        return self.medians()[0] * (1 + self.resource.fraction) + self.resource.slack

    def is_level(self):
        return self.medians()[-1] <= self.limit()


def table(all_series):
    lines = [" " * 22 + "".join(f"{title:>8}" for title in ("first", "middle", "last", "limit", "peak"))]
    for name, series in all_series.items():
        figures = "".join(f"{figure:8.1f}" for figure in (*series.medians(), series.limit(), max(series.samples)))
        lines.append(f"{name:22}{figures}  {'level' if series.is_level() else 'GROWS'}")
    return "\n".join(lines)
