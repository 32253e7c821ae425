"""Count a node's instructions per command with callgrind. Unlike timings, the counts barely depend on machine load.

    python -m tests.costs.instructions                       measure the kvnode installed for this Python
    python -m tests.costs.instructions /other/bin/python     measure another installation for comparison

The cluster has one node, so replication is not measured. Timers, and turns that are split on a busy machine, can only
add instructions, and deferred work can fall into the next round. The report therefore shows the minimum and the median
of many short rounds.
"""

from __future__ import annotations

import hashlib
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import click
from redis.lock import Lock

from tests.cluster.harness import Cluster, eventually
from tests.cluster.wire import Wire
from tests.costs.counting import get_pipeline, set_pipeline

NODE = "A"
OPTIONS = {"log_level": "warning", "huge_pages": 0, "cpu_stay_ms": 0}
"""Without the two threads and calls that go by the clock alone."""
START_S = 300.0
"""Under valgrind all takes twenty times as long."""
ROUNDS = 30


Make = Callable[[int, int], bytes]
"""The bytes of so many commands, for keys from a number on."""


@dataclass(frozen=True, slots=True)
class Work:
    """So many clients send a pipeline of so many commands each, all together, and wait for all answers; `times` in a
    row make a round. `before`: what is asked before a round, and not counted. `replies`: of one command."""

    name: str
    make: Make
    clients: int
    commands: int
    times: int
    before: Make | None = None
    replies: int = 1

    @property
    def in_all(self) -> int:
        return self.clients * self.commands * self.times

    def __str__(self) -> str:
        return f"{self.name} {self.clients} x {self.commands}"


def request(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join([b"$%d\r\n%b\r\n" % (len(word), word) for word in words])


def pipeline(*words: bytes) -> Make:
    """Of commands whose words have the number in the place of `%d`."""

    def make(first: int, commands: int) -> bytes:
        numbers = range(first, first + commands)
        return b"".join([request(*[word.replace(b"%d", b"%012d" % number) for word in words]) for number in numbers])

    return make


def exec_pipeline(first: int, commands: int) -> bytes:
    """MULTI, five SETs and EXEC, each time."""
    multi, exec_ = request(b"MULTI"), request(b"EXEC")
    return b"".join([multi + set_pipeline(5 * number, 5) + exec_ for number in range(first, first + commands)])


VALUE: Final = b"v" * 64
RELEASE: Final = Lock.LUA_RELEASE_SCRIPT.encode()
RELEASE_SHA: Final = hashlib.sha1(RELEASE, usedforsecurity=False).hexdigest().encode()

set_lock = pipeline(b"SET", b"lock:%d", b"token", b"NX", b"PX", b"60000")
release = pipeline(b"EVALSHA", RELEASE_SHA, b"1", b"lock:%d", b"token")

WORKS = (
    Work("SET", set_pipeline, clients=1, commands=1, times=20),
    Work("SET", set_pipeline, clients=1, commands=16, times=10),
    Work("SET", set_pipeline, clients=50, commands=1, times=3),
    Work("SET", set_pipeline, clients=50, commands=16, times=1),
    Work("GET", get_pipeline, clients=1, commands=1, times=50),
    Work("GET", get_pipeline, clients=1, commands=16, times=20),
    Work("GET", get_pipeline, clients=50, commands=1, times=3),
    Work("GET", get_pipeline, clients=50, commands=16, times=1),
    Work("INCR", pipeline(b"INCR", b"count:%d"), clients=50, commands=1, times=3),
    Work("HSET", pipeline(b"HSET", b"hash:%d", b"field", VALUE), clients=50, commands=1, times=3),
    Work("HGET", pipeline(b"HGET", b"hash:%d", b"field"), clients=50, commands=1, times=3),
    Work("EXEC of 5 SET", exec_pipeline, clients=50, commands=1, times=3, replies=7),
    # From here on there are keys with a deadline.
    Work("SET EX", pipeline(b"SET", b"key:%d", VALUE, b"EX", b"60"), clients=50, commands=1, times=3),
    Work("SET EX", pipeline(b"SET", b"key:%d", VALUE, b"EX", b"60"), clients=50, commands=16, times=1),
    Work("SET, no EX", pipeline(b"SET", b"none:%d", VALUE), clients=50, commands=1, times=3),
    Work("GET with EX", get_pipeline, clients=50, commands=1, times=3),
    Work("release a lock", release, clients=50, commands=1, times=3, before=set_lock),
)
KEYS = max(work.in_all for work in WORKS)


class CountedNode(Cluster):
    """A cluster of one, under callgrind."""

    def __init__(self, directory: Path, python: str) -> None:
        super().__init__(directory, NODE, OPTIONS)
        self._python = python
        self._dumps = 0

    def command(self, id: str, **options: object) -> list[str]:
        files = [f"--callgrind-out-file={self.directory}/counts", f"--log-file={self.directory}/valgrind"]
        node = super().command(id, **options)[1:]
        return ["valgrind", "--tool=callgrind", "--instr-atstart=no", *files, self._python, *node]

    def environment(self, id: str) -> dict[str, str]:
        # The same each time, and nothing that leads to another kvnode than the installed one.
        return {"PATH": "/usr/bin:/bin", "PYTHONHASHSEED": "0"}

    def begin(self) -> None:
        self.launch(NODE)
        eventually(lambda: self.maybe_info(NODE), "the node answers", START_S)
        self.wait_for_leader(START_S)
        self._tell("instrumentation on")

    def count(self, work: Work, wires: list[Wire], kept: Path | None) -> float:
        """The instructions that one of these commands took."""
        if work.before is not None:
            for number in range(work.times):
                ask(replace(work, make=work.before), wires, number * work.clients * work.commands)
        ask(work, wires, KEYS)  # a session takes a command like its last one for less
        self._tell("zero")
        for number in range(work.times):
            ask(work, wires, number * work.clients * work.commands)
        self._tell("dump")
        self._dumps += 1
        dump = self.directory / f"counts.{self._dumps}"
        found = re.search(r"^(?:summary|totals): (\d+)", dump.read_text(), re.MULTILINE)
        assert found is not None, dump
        if kept is not None:
            kept.mkdir(parents=True, exist_ok=True)
            shutil.copy(dump, kept / str(work).replace(" ", "-"))
        dump.unlink()
        return int(found[1]) / work.in_all

    def _tell(self, command: str) -> None:
        subprocess.run(["vgdb", f"--pid={self.pid(NODE)}", command], check=True, capture_output=True)


def ask(work: Work, wires: list[Wire], first: int) -> None:
    """Once; for keys from `first` on."""
    asking = wires[: work.clients]
    for number, wire in enumerate(asking):
        wire.send(work.make(first + number * work.commands, work.commands))
    for wire in asking:
        for _ in range(work.commands * work.replies):
            take_reply(wire)


def take_reply(wire: Wire) -> None:
    line = wire.line()
    assert line[:1] in (b"+", b":", b"$", b"*"), line
    if line[:1] == b"*":
        for _ in range(int(line[1:])):
            take_reply(wire)
    elif line[:1] == b"$" and line != b"$-1\r\n":
        wire.take(int(line[1:]) + 2)


def measure(python: str, works: Sequence[Work], rounds: int, kept: Path | None) -> Iterator[tuple[Work, list[float]]]:
    """Each work, and what one of its commands took in each round. `kept`: where the newest counts of each are left."""
    with tempfile.TemporaryDirectory(prefix="kvnode-costs-") as directory, ExitStack() as stack:
        node = stack.enter_context(closing(CountedNode(Path(directory), python)))
        node.begin()
        wires = [stack.enter_context(node.connect(NODE, START_S)) for _ in range(max(work.clients for work in WORKS))]
        ask(Work("SET", set_pipeline, clients=1, commands=2 * KEYS, times=1), wires, 0)
        if wires[0].ask(request(b"SCRIPT", b"LOAD", RELEASE)).startswith(b"$"):  # an old one knows no scripts
            wires[0].line()
        for work in works:
            yield work, [node.count(work, wires, kept) for _ in range(rounds)]


@click.command(help=(__doc__ or "").split("\n\n", 1)[0])
@click.argument("python", default=sys.executable)
@click.option("--rounds", default=ROUNDS, show_default=True, type=click.IntRange(1))
@click.option("--only", help="Run only the workloads whose name starts with this prefix.", default="")
@click.option("--keep", type=click.Path(path_type=Path, file_okay=False), help="Save the callgrind output here.")
def main(python: str, rounds: int, only: str, keep: Path | None) -> None:
    if shutil.which("vgdb") is None:
        raise click.ClickException("valgrind is not installed (Debian: apt-get install valgrind)")
    click.echo(f"{'clients x pipeline':<24}{'least':>10}{'median':>10}")
    works = [work for work in WORKS if str(work).startswith(only)]
    for work, each in measure(python, works, rounds, keep):
        click.echo(f"{work!s:<24}{min(each):>10,.0f}{statistics.median(each):>10,.0f}")


if __name__ == "__main__":
    main()
