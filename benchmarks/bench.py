"""The settings of a benchmark run, and factories for the systems under test."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from benchmarks.proof import Proof
from benchmarks.results import Sample
from benchmarks.systems.etcd import Etcd
from benchmarks.systems.kvnode import NO_CHECKPOINT, WHOLE_LOG, Kvnode
from benchmarks.systems.pysyncobj import PySyncObj
from benchmarks.systems.redis import Redis, Valkey

T = TypeVar("T")

Measured = Iterator[Sample | Proof]
"""A benchmark yields its samples as it takes them, and the result of each durability check."""


@dataclass(frozen=True, slots=True)
class Bench:
    """The settings passed to every benchmark.

    `home` is a new directory for data, and `tools` is the build directory of the load generator. `seconds` is the
    duration of one throughput measurement. `keys` is the size of the large data set, and `growth_keys` is the largest
    size in the growth benchmark. `peers` maps each installed system to its executable (for PySyncObj, its Python).
    """

    home: Path
    tools: Path
    rounds: int
    seconds: float
    trials: int
    keys: int
    growth_keys: int
    peers: Mapping[str, Path]
    rows: Sequence[str] = ()

    def wants(self, row: str) -> bool:
        """Return whether `--row` selects this workload. By default, all are selected."""
        return not self.rows or row in self.rows

    def kvnode(self, name: str = "kvnode", *, makes_checkpoints: bool = True) -> Kvnode:
        """Create a cluster without starting it. If `makes_checkpoints` is false, the first 4 GiB of log cause none."""
        return Kvnode(self.home / name, self.tools, WHOLE_LOG if makes_checkpoints else (*WHOLE_LOG, *NO_CHECKPOINT))

    def redis(self, name: str = "redis", replicas: int = 2) -> Redis | None:
        """Create a Redis master and its replicas. Like the factories below, return None if it is not installed."""
        return Redis(self.home / name, self.tools, replicas) if "redis" in self.peers else None

    def valkey(self, name: str = "valkey", replicas: int = 2) -> Valkey | None:
        return Valkey(self.home / name, self.tools, replicas) if "valkey" in self.peers else None

    def etcd(self) -> Etcd | None:
        return Etcd(self.home / "etcd", self.tools) if "etcd" in self.peers else None

    def pysyncobj(self) -> PySyncObj | None:
        if "pysyncobj" not in self.peers:
            return None
        return PySyncObj(self.home / "pysyncobj", self.tools, self.peers["pysyncobj"])

    def sizes(self) -> list[int]:
        """Return the data set sizes to measure: 10,000, 100,000 and so on, up to `keys`."""
        return [size for size in (10_000, 100_000, 1_000_000) if size < self.keys] + [self.keys]


def in_turn(items: Sequence[T], number: int) -> list[T]:
    """Rotate `items` by the round number, so that drift in machine speed does not always favor the same system."""
    first = number % len(items) if items else 0
    return [*items[first:], *items[:first]]
