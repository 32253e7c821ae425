"""Compiles the load generator on first use and runs it as a subprocess. main.c documents its options."""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from benchmarks.keys import VALUE_BYTES
from benchmarks.load.scripts import SCRIPTS, script_sha

SOURCES = sorted(Path(__file__).parent.glob("*.[ch]"))
RUN_SECONDS_MAX = 600.0
FLAGS = ("-O2", "-pthread", "-Wall", "-Wextra", "-Werror")


class LoadError(Exception):
    """A C program could not be built, or a run of the load generator failed."""


@dataclass(frozen=True, slots=True)
class Load:
    """The parameters of one run. It sends `count` commands, or runs for `seconds` if `count` is 0.

    See main.c for `command`, `keys`, `first`, `life_ms` (the mean TTL), `tasks` and `rate`. `value_bytes` is the mean
    length of a value.
    """

    command: str
    clients: int
    pipeline: int = 1
    seconds: float = 1.0
    count: int = 0
    value_bytes: int = VALUE_BYTES
    keys: int = 100_000
    first: int = 0
    life_ms: int = 120_000
    tasks: int = 0
    rate: int = 0

    def words(self, program: Path, ports: Sequence[int]) -> list[str]:
        """The command line."""
        length = ["-n", str(self.count), "-f", str(self.first)] if self.count else ["-s", str(self.seconds)]
        numbers = {"-c": self.clients, "-p": self.pipeline, "-d": self.value_bytes, "-k": self.keys}
        numbers |= {"-t": self.life_ms, "-o": self.tasks, "-r": self.rate}
        options = [word for option, number in numbers.items() for word in (option, str(number))]
        if (name := self.command.removesuffix("-wait")) in SCRIPTS:
            options += ["-e", script_sha(name)]
        return [str(program), *options, *length, self.command, *map(str, ports)]


@dataclass(frozen=True, slots=True)
class Answer:
    """The result of one run: commands per second, and latencies in milliseconds.

    The acknowledged writes are numbered from 0 to `acknowledged` - 1. Their values start with the run ID `run`.
    """

    run: str
    acknowledged: int
    seconds: float
    figures: dict[str, float]
    percentiles_ms: list[float]

    @classmethod
    def parse(cls, text: str) -> Answer:
        """Parse the JSON object that the load generator prints."""
        result: dict[str, Any] = json.loads(text)
        figures = {name: result[name] for name in ("per_second", "p50_ms", "p95_ms", "p99_ms", "max_ms")}
        return cls(result["run"], result["acknowledged"], result["seconds"], figures, result["percentiles_ms"])


def build(directory: Path) -> Path:
    """Return the path of the load generator, which is compiled into `directory`."""
    return compile_program(directory / "load.bin", SOURCES)


def compile_program(program: Path, sources: Sequence[Path]) -> Path:
    """Compile a C program if it is missing or outdated, and return its path. Raises LoadError."""
    if program.exists() and program.stat().st_mtime > max(source.stat().st_mtime for source in sources):
        return program
    compiler = shutil.which("cc")
    if compiler is None:
        raise LoadError("the benchmarks require a C compiler, cc (Debian: apt install gcc libc6-dev)")
    program.parent.mkdir(parents=True, exist_ok=True)
    command = [compiler, *FLAGS, "-o", str(program), *(str(path) for path in sources if path.suffix == ".c"), "-lm"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise LoadError(f"cannot compile {program.stem}: {done.stderr.strip()}")
    return program


class Running:
    """A load that runs in the background until it completes or is stopped."""

    def __init__(self, program: Path, load: Load, ports: Sequence[int]) -> None:
        self._words = load.words(program, ports)
        self._process = subprocess.Popen(self._words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)

    def end(self) -> Answer:
        """Stop sending, wait for the replies in flight and return the result."""
        self._process.terminate()
        return self.wait()

    def wait(self) -> Answer:
        """Wait for the run to finish. Raises LoadError if a command failed or the run timed out."""
        try:
            out, error = self._process.communicate(timeout=RUN_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            self.abandon()
            raise LoadError(f"{' '.join(self._words[1:])} did not finish in {RUN_SECONDS_MAX:.0f} s") from None
        if self._process.returncode:
            raise LoadError(f"{' '.join(self._words[1:])}: {error.strip()}")
        return Answer.parse(out)

    def abandon(self) -> None:
        """Kill the load generator without waiting for replies."""
        self._process.kill()
        self._process.wait()
