"""Count a node's instructions per command with callgrind. Unlike timings, the counts barely depend on machine load.

    python -m tests.costs.instructions                       measure the kvnode installed for this Python
    python -m tests.costs.instructions /other/bin/python     measure another installation for comparison
    python -m tests.costs.instructions --cluster             add up the instructions of a leader and two followers

By default the cluster has one node, so replication is not measured. Instructions in the kernel are never counted.
Timers, and turns that are split on a busy machine, can only add instructions, and deferred work can fall into the next
round. The report therefore shows the minimum and the median of many short rounds. With --cluster, timers add so much
that only the workloads with 50 clients and pipelines are useful.
"""

from __future__ import annotations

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

import click

from benchmarks.load.scripts import SCRIPTS, script_sha
from tests.costs.counting import get_pipeline, key, request, set_pipeline, value
from tests.support.cluster.harness import Cluster, eventually
from tests.support.cluster.wire import Wire

OPTIONS = {"log_level": "warning", "huge_pages": 0, "cpu_stay_ms": 0}
"""Without the two threads and calls that go by the clock alone."""
SLOW_TIMERS = {"heartbeat_ms": 1000, "election_timeout_ms": 5000, "election_timeout_max_ms": 8000}
"""For three nodes. With the default timers, heartbeats would dominate the counts under valgrind."""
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


def pipeline(command: Callable[[int], Sequence[bytes]]) -> Make:
    """Make pipelines from a function that returns the arguments of the command for a key number."""
    return lambda first, commands: b"".join([request(*command(number)) for number in range(first, first + commands)])


def exec_pipeline(first: int, commands: int) -> bytes:
    """MULTI, five SETs and EXEC, each time."""
    multi, exec_ = request(b"MULTI"), request(b"EXEC")
    return b"".join([multi + set_pipeline(5 * number, 5) + exec_ for number in range(first, first + commands)])


set_ex = pipeline(lambda n: (b"SET", key(n), value(n), b"EX", b"60"))
set_without_ttl = pipeline(lambda n: (b"SET", key(n, "non"), value(n)))
set_lock = pipeline(lambda n: (b"SET", key(n, "lck"), b"token", b"NX", b"PX", b"60000"))
release = pipeline(lambda n: (b"EVALSHA", script_sha("lock").encode(), b"1", key(n, "lck"), b"token"))
limit = pipeline(lambda n: (b"EVALSHA", script_sha("limit").encode(), b"1", key(n, "lim"), b"60000"))

WORKS = (
    Work("SET", set_pipeline, clients=1, commands=1, times=20),
    Work("SET", set_pipeline, clients=1, commands=16, times=10),
    Work("SET", set_pipeline, clients=50, commands=1, times=3),
    Work("SET", set_pipeline, clients=50, commands=16, times=1),
    Work("GET", get_pipeline, clients=1, commands=1, times=50),
    Work("GET", get_pipeline, clients=1, commands=16, times=20),
    Work("GET", get_pipeline, clients=50, commands=1, times=3),
    Work("GET", get_pipeline, clients=50, commands=16, times=1),
    Work("INCR", pipeline(lambda n: (b"INCR", key(n, "sum"))), clients=50, commands=1, times=3),
    Work("HSET", pipeline(lambda n: (b"HSET", key(n, "map"), b"field", value(n))), clients=50, commands=1, times=3),
    Work("HGET", pipeline(lambda n: (b"HGET", key(n, "map"), b"field")), clients=50, commands=1, times=3),
    Work("EXEC of 5 SET", exec_pipeline, clients=50, commands=1, times=3, replies=7),
    # From here on there are keys with a deadline.
    Work("SET EX", set_ex, clients=50, commands=1, times=3),
    Work("SET EX", set_ex, clients=50, commands=16, times=1),
    Work("SET, no EX", set_without_ttl, clients=50, commands=1, times=3),
    Work("GET with EX", get_pipeline, clients=50, commands=1, times=3),
    Work("release a lock", release, clients=50, commands=1, times=3, before=set_lock),
    Work("rate limiter", limit, clients=50, commands=1, times=3),
)
KEYS = max(work.in_all for work in WORKS)


class CountedCluster(Cluster):
    """A cluster whose nodes run under callgrind."""

    def __init__(self, directory: Path, python: str, ids: str) -> None:
        super().__init__(directory, ids, OPTIONS if len(ids) == 1 else OPTIONS | SLOW_TIMERS)
        self._python = python
        self._dumps = 0
        self.leader = ""

    def command(self, id: str, **options: object) -> list[str]:
        files = [f"--callgrind-out-file={self.directory}/counts-{id}", f"--log-file={self.directory}/valgrind-{id}"]
        node = super().command(id, **options)[1:]
        return ["valgrind", "--tool=callgrind", "--instr-atstart=no", *files, self._python, *node]

    def environment(self, id: str) -> dict[str, str]:
        # The same each time, and nothing that leads to another kvnode than the installed one.
        return {"PATH": "/usr/bin:/bin", "PYTHONHASHSEED": "0"}

    def begin(self) -> None:
        self.launch(*self.ids)
        eventually(lambda: all(map(self.maybe_info, self.ids)), "the nodes answer", START_S)
        self.leader = self.wait_for_leader(START_S)
        self.wait_until_all_vote(START_S)
        self._tell("instrumentation on")

    def count(self, work: Work, wires: list[Wire], kept: Path | None) -> float:
        """The instructions that one of these commands took."""
        if work.before is not None:
            for number in range(work.times):
                ask(replace(work, make=work.before), wires, number * work.clients * work.commands)
        ask(work, wires, KEYS)  # Warm up: a session handles a repeated command name faster.
        self._tell("zero")
        for number in range(work.times):
            ask(work, wires, number * work.clients * work.commands)
        self._tell("dump")
        self._dumps += 1
        return sum(self._read_dump(id, work, kept) for id in self.ids) / work.in_all

    def _read_dump(self, id: str, work: Work, kept: Path | None) -> int:
        """Return the total of a node's latest dump. Copy the dump to `kept`, if given, and delete it."""
        dump = self.directory / f"counts-{id}.{self._dumps}"
        found = re.search(r"^(?:summary|totals): (\d+)", dump.read_text(), re.MULTILINE)
        assert found is not None, dump
        if kept is not None:
            kept.mkdir(parents=True, exist_ok=True)
            shutil.copy(dump, kept / (str(work).replace(" ", "-") + ("" if id == self.leader else "-follower")))
        dump.unlink()
        return int(found[1])

    def _tell(self, command: str) -> None:
        # The leader goes first, so that the followers have received its last record when their counts are taken.
        for id in sorted(self.ids, key=lambda id: id != self.leader):
            subprocess.run(["vgdb", f"--pid={self.pid(id)}", command], check=True, capture_output=True)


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


def measure(
    python: str, ids: str, works: Sequence[Work], rounds: int, kept: Path | None, rules: str = ""
) -> Iterator[tuple[Work, list[float]]]:
    """Each work, and what one of its commands took in each round. `kept`: where the newest counts of each are left."""
    with tempfile.TemporaryDirectory(prefix="kvnode-costs-") as directory, ExitStack() as stack:
        cluster = stack.enter_context(closing(CountedCluster(Path(directory), python, ids)))
        if rules:
            cluster.options["acl_file"] = Path(directory, "users.acl")
            Path(directory, "users.acl").write_text(f"user default on nopass {rules}\n")
        cluster.begin()
        clients = max(work.clients for work in WORKS)
        wires = [stack.enter_context(cluster.connect(cluster.leader, START_S)) for _ in range(clients)]
        ask(Work("SET", set_pipeline, clients=1, commands=2 * KEYS, times=1), wires, 0)
        for source in SCRIPTS.values():
            if wires[0].ask(request(b"SCRIPT", b"LOAD", source.encode())).startswith(b"$"):  # 0.1.0 has no scripts.
                wires[0].line()
        for work in works:
            yield work, [cluster.count(work, wires, kept) for _ in range(rounds)]


@click.command(help=(__doc__ or "").split("\n\n", 1)[0])
@click.argument("python", default=sys.executable)
@click.option("--rounds", default=ROUNDS, show_default=True, type=click.IntRange(1))
@click.option("--only", multiple=True, help="Run only the workloads whose name starts with this. Can be repeated.")
@click.option("--cluster", is_flag=True, help="Run three nodes and add up their instructions.")
@click.option("--keep", type=click.Path(path_type=Path, file_okay=False), help="Save the callgrind output here.")
@click.option("--rules", default="", help="Give the default user these ACL rules, to count the cost of checking them.")
def main(python: str, rounds: int, only: tuple[str, ...], cluster: bool, keep: Path | None, rules: str) -> None:
    if shutil.which("vgdb") is None:
        raise click.ClickException("valgrind is not installed (Debian: apt-get install valgrind)")
    click.echo(f"{'clients x pipeline':<24}{'least':>10}{'median':>10}")
    works = [work for work in WORKS if str(work).startswith(only or "")]
    for work, each in measure(python, "ABC" if cluster else "A", works, rounds, keep, rules):
        click.echo(f"{work!s:<24}{min(each):>10,.0f}{statistics.median(each):>10,.0f}")


if __name__ == "__main__":
    main()
