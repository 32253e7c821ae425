"""Reads the output of a program that increments a counter through a failover."""

from __future__ import annotations

import re
import subprocess
from itertools import pairwise
from pathlib import Path

from tests.support.cluster.harness import eventually

RECOVERY_S = 60
ROUNDS = 20


class Program:
    def __init__(self, process: subprocess.Popen[bytes], output: Path) -> None:
        self._process = process
        self._output = output

    def counts(self) -> list[int]:
        """Return the replies to INCR so far. No read may have missed an acknowledged write."""
        text = self._output.read_text()
        assert self._process.poll() is None, text[-4000:]
        rounds = [(int(count), int(read)) for count, read in re.findall(r"^count (\d+) (\d+)\n", text, re.MULTILINE)]
        assert [(count, read) for count, read in rounds if read < count] == []
        return [count for count, _ in rounds]

    def error_codes(self) -> set[str]:
        """Return the first word of each error, except ioredis's for a reconnect that its failover detector canceled."""
        return set(re.findall(r"^error (?!Connection is closed)(\S+)", self._output.read_text(), re.MULTILINE))

    def wait_for_progress(self) -> None:
        wanted = len(self.counts()) + ROUNDS
        eventually(lambda: len(self.counts()) >= wanted, f"the program continues ({self._output})", RECOVERY_S, 0.1)

    def repeated_writes(self) -> int:
        """Return how many increments were applied again by a retry. None may have been lost."""
        steps = [after - before for before, after in pairwise(self.counts())]
        assert min(steps) == 1
        return sum(steps) - len(steps)
