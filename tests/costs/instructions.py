"""Count a node's instructions per command with callgrind. virtual.py has the counts that do not depend on machine load.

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

OPTIONS = {"log_level": "warning", "huge_pages": 0}
"""These disable the background threads and calls that depend only on the clock."""
SLOW_TIMERS = {"heartbeat_ms": 1000, "election_timeout_ms": 5000, "election_timeout_max_ms": 8000}
"""For three nodes. With the default timers, heartbeats would dominate the counts under valgrind."""
START_S = 300.0
"""Nodes run about twenty times slower under valgrind."""
ROUNDS = 30


MakePipeline = Callable[[int, int], bytes]
"""Given the first key number and a command count, returns an encoded pipeline."""


@dataclass(frozen=True, slots=True)
class Workload:
    """`clients` concurrent clients each send a pipeline of `commands`. A round repeats that `times` times.

    `before` makes uncounted setup commands for each round. `replies` is the number of replies per command.
    """

    name: str
    make: MakePipeline
    clients: int
    commands: int
    times: int
    before: MakePipeline | None = None
    replies: int = 1

    @property
    def total_commands(self) -> int:
        return self.clients * self.commands * self.times

    def __str__(self) -> str:
        return f"{self.name} {self.clients} x {self.commands}"


def pipeline(command: Callable[[int], Sequence[bytes]]) -> MakePipeline:
    """Make pipelines from a function that returns the arguments of the command for a key number."""
    return lambda first, commands: b"".join([request(*command(number)) for number in range(first, first + commands)])


def exec_pipeline(first: int, commands: int) -> bytes:
    """Encode transactions of five SETs each."""
    multi, exec_ = request(b"MULTI"), request(b"EXEC")
    return b"".join([multi + set_pipeline(5 * number, 5) + exec_ for number in range(first, first + commands)])


set_ex = pipeline(lambda n: (b"SET", key(n), value(n), b"EX", b"60"))
set_without_ttl = pipeline(lambda n: (b"SET", key(n, "non"), value(n)))
set_lock = pipeline(lambda n: (b"SET", key(n, "lck"), b"token", b"NX", b"PX", b"60000"))
release = pipeline(lambda n: (b"EVALSHA", script_sha("lock").encode(), b"1", key(n, "lck"), b"token"))
limit = pipeline(lambda n: (b"EVALSHA", script_sha("limit").encode(), b"1", key(n, "lim"), b"60000"))

WORKLOADS = (
    Workload("SET", set_pipeline, clients=1, commands=1, times=20),
    Workload("SET", set_pipeline, clients=1, commands=16, times=10),
    Workload("SET", set_pipeline, clients=50, commands=1, times=3),
    Workload("SET", set_pipeline, clients=50, commands=16, times=1),
    Workload("GET", get_pipeline, clients=1, commands=1, times=50),
    Workload("GET", get_pipeline, clients=1, commands=16, times=20),
    Workload("GET", get_pipeline, clients=50, commands=1, times=3),
    Workload("GET", get_pipeline, clients=50, commands=16, times=1),
    Workload("INCR", pipeline(lambda n: (b"INCR", key(n, "sum"))), clients=50, commands=1, times=3),
    Workload("HSET", pipeline(lambda n: (b"HSET", key(n, "map"), b"field", value(n))), clients=50, commands=1, times=3),
    Workload("HGET", pipeline(lambda n: (b"HGET", key(n, "map"), b"field")), clients=50, commands=1, times=3),
    Workload("EXEC of 5 SET", exec_pipeline, clients=50, commands=1, times=3, replies=7),
    # From here on, some keys have a TTL.
    Workload("SET EX", set_ex, clients=50, commands=1, times=3),
    Workload("SET EX", set_ex, clients=50, commands=16, times=1),
    Workload("SET, no EX", set_without_ttl, clients=50, commands=1, times=3),
    Workload("GET with EX", get_pipeline, clients=50, commands=1, times=3),
    Workload("release a lock", release, clients=50, commands=1, times=3, before=set_lock),
    Workload("rate limiter", limit, clients=50, commands=1, times=3),
)
KEYS = max(workload.total_commands for workload in WORKLOADS)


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
        # A fixed environment keeps the counts reproducible and selects the installed kvnode.
        return {"PATH": "/usr/bin:/bin", "PYTHONHASHSEED": "0"}

    def begin(self) -> None:
        self.launch(*self.ids)
        eventually(lambda: all(map(self.maybe_info, self.ids)), "the nodes answer", START_S)
        self.leader = self.wait_for_leader(START_S)
        self.wait_until_all_vote(START_S)
        self._control_callgrind("instrumentation on")

    def count(self, workload: Workload, wires: list[Wire], kept: Path | None) -> float:
        """Run one round and return the instructions per command."""
        if workload.before is not None:
            for number in range(workload.times):
                run_pipelines(
                    replace(workload, make=workload.before), wires, number * workload.clients * workload.commands
                )
        run_pipelines(workload, wires, KEYS)  # Warm up: a session handles a repeated command name faster.
        self._control_callgrind("zero")
        for number in range(workload.times):
            run_pipelines(workload, wires, number * workload.clients * workload.commands)
        self._control_callgrind("dump")
        self._dumps += 1
        return sum(self._read_dump(id, workload, kept) for id in self.ids) / workload.total_commands

    def _read_dump(self, id: str, workload: Workload, kept: Path | None) -> int:
        """Return the total of a node's latest dump. Copy the dump to `kept`, if given, and delete it."""
        dump = self.directory / f"counts-{id}.{self._dumps}"
        found = re.search(r"^(?:summary|totals): (\d+)", dump.read_text(), re.MULTILINE)
        assert found is not None, dump
        if kept is not None:
            kept.mkdir(parents=True, exist_ok=True)
            shutil.copy(dump, kept / (str(workload).replace(" ", "-") + ("" if id == self.leader else "-follower")))
        dump.unlink()
        return int(found[1])

    def _control_callgrind(self, command: str) -> None:
        # The leader goes first, so that the followers have received its last record when their counts are taken.
        for id in sorted(self.ids, key=lambda id: id != self.leader):
            subprocess.run(["vgdb", f"--pid={self.pid(id)}", command], check=True, capture_output=True)


def run_pipelines(workload: Workload, wires: list[Wire], first: int) -> None:
    """Send one pipeline per client, with keys from `first` on, and read the replies."""
    active = wires[: workload.clients]
    for number, wire in enumerate(active):
        wire.send(workload.make(first + number * workload.commands, workload.commands))
    for wire in active:
        for _ in range(workload.commands * workload.replies):
            reply = wire.reply()
            assert not re.search(rb"(^|\r\n)-\D", reply), reply  # An error may be inside an array.


def measure(
    python: str, ids: str, workloads: Sequence[Workload], rounds: int, kept: Path | None, rules: str = ""
) -> Iterator[tuple[Workload, list[float]]]:
    """Yield each workload with its instructions per command in each round. Save its last dump in `kept`, if given."""
    with tempfile.TemporaryDirectory(prefix="kvnode-costs-") as directory, ExitStack() as stack:
        cluster = stack.enter_context(closing(CountedCluster(Path(directory), python, ids)))
        if rules:
            cluster.options["acl_file"] = Path(directory, "users.acl")
            Path(directory, "users.acl").write_text(f"user default on nopass {rules}\n")
        cluster.begin()
        clients = max(workload.clients for workload in WORKLOADS)
        wires = [stack.enter_context(cluster.connect(cluster.leader, START_S)) for _ in range(clients)]
        run_pipelines(Workload("SET", set_pipeline, clients=1, commands=2 * KEYS, times=1), wires, 0)
        for source in SCRIPTS.values():
            if wires[0].ask(request(b"SCRIPT", b"LOAD", source.encode())).startswith(b"$"):  # 0.1.0 has no scripts.
                wires[0].line()
        for workload in workloads:
            yield workload, [cluster.count(workload, wires, kept) for _ in range(rounds)]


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
    workloads = [workload for workload in WORKLOADS if str(workload).startswith(only or "")]
    for workload, each in measure(python, "ABC" if cluster else "A", workloads, rounds, keep, rules):
        click.echo(f"{workload!s:<24}{min(each):>10,.0f}{statistics.median(each):>10,.0f}")


if __name__ == "__main__":
    main()
