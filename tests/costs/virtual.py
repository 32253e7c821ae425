"""Count the instructions of the state machine in virtual time. Machine load cannot change these counts.

Three nodes run in one process under callgrind. Only `Node.turn` is counted, so sockets and files are left out.
The run fails if a count is more than 5% above its budget in budgets.json.
"""

from __future__ import annotations

import ctypes
import gc
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import click

from benchmarks.load.scripts import SCRIPTS
from tests.costs import budgets, bullmq, instructions
from tests.costs.counting import set_pipeline
from tests.costs.instructions import KEYS, MakePipeline, Workload
from tests.support.cluster.harness import ROOT
from tests.support.small_cluster import Client, Cluster, Host, led_by

BULLMQ = Workload("BullMQ job", bullmq.jobs, clients=1, commands=10, times=20, replies=2)
WORKLOADS = (*instructions.WORKLOADS, BULLMQ)
ROLES = {"leader": "A", "follower": "B"}
CALLGRIND = (
    *("valgrind", "--quiet", "--tool=callgrind", "--instr-atstart=no"),
    *("--toggle-collect=ffi_call", "--dump-before=getppid"),
)
"""Python cannot send callgrind's client requests, so two C functions that a turn never calls serve as markers."""
CHILD = "import sys; sys.path.append(sys.argv[1]); from tests.costs import virtual; virtual.run_counted(sys.argv[2:])"
"""The repository comes last in the path, so that the installed kvnode is measured."""
TOOLS = "import json, runpy, sys; print(json.dumps(runpy.run_path(sys.argv[1])['installed_tools']()))"

_call_through_ffi = ctypes.PYFUNCTYPE(ctypes.py_object, ctypes.py_object)(("PyObject_CallNoArgs", ctypes.pythonapi))


class CountedNode:
    def __init__(self, node: Any) -> None:
        self._node = node

    def __getattr__(self, name: str) -> Any:
        return getattr(self._node, name)

    def turn(self, *arguments: Any) -> Any:
        return _call_through_ffi(partial(self._node.turn, *arguments))


def run_counted(names: Sequence[str]) -> None:
    """Run these workloads in the child process, and dump the counts once for each workload and role."""
    # Like a real stopwatch, this one is a C function and never stands still.
    Host._read_stopwatch = count(0.0, 1e-9).__next__  # type: ignore[method-assign, assignment]
    cluster = led_by("A", scrub_bytes_per_second=0)
    clients = [cluster.client("A") for _ in range(max(workload.clients for workload in WORKLOADS))]
    _run(cluster, clients, Workload("SET", set_pipeline, clients=1, commands=KEYS, times=1), set_pipeline)
    for source in SCRIPTS.values():
        clients[0].ask([b"SCRIPT", b"LOAD", source.encode()])
    gc.disable()
    subprocess.run(["vgdb", f"--pid={os.getpid()}", "instrumentation on"], check=True, capture_output=True)
    for workload in [workload for workload in WORKLOADS if str(workload) in names]:
        if workload is BULLMQ:
            bullmq.start(clients[0])
        _run(cluster, clients, workload, workload.make)  # Warm up.
        for id in ROLES.values():
            if workload.before is not None:
                _run(cluster, clients, workload, workload.before)
            host, node = cluster.hosts[id], cluster[id]
            host.machine = CountedNode(node)  # type: ignore[assignment]
            _run(cluster, clients, workload, workload.make)
            host.machine = node
            os.getppid()
        if workload is BULLMQ:
            bullmq.check(clients[0])


def _run(cluster: Cluster, clients: list[Client], workload: Workload, make: MakePipeline) -> None:
    active = clients[: workload.clients]
    for time in range(workload.times):
        for number, client in enumerate(active, time * len(active)):
            client.send_bytes(make(number * workload.commands, workload.commands))
        cluster.settle()
        while any(len(client.replies) < workload.commands * workload.replies for client in active):
            cluster.run(1)
        errors = [reply for client in active for reply in client.take() if isinstance(reply, str)]
        assert not errors, errors[0]
    cluster.run(10)  # The followers apply the last record.


def measure(python: str, workloads: Sequence[Workload], directory: Path) -> Iterator[tuple[Workload, list[float]]]:
    """Yield each workload with its instructions per command in each role. The dumps stay in `directory`."""
    command = [*CALLGRIND, f"--callgrind-out-file={directory}/counts", python, "-P", "-c", CHILD, str(ROOT)]
    subprocess.run([*command, *map(str, workloads)], env={"PATH": "/usr/bin:/bin", "PYTHONHASHSEED": "0"}, check=True)
    for index, workload in enumerate(workloads):
        counts = []
        for number, role in enumerate(ROLES, index * len(ROLES) + 1):
            dump = (directory / f"counts.{number}").rename(directory / f"{workload} {role}".replace(" ", "-"))
            found = re.search(r"^(?:summary|totals): (\d+)", dump.read_text(), re.MULTILINE)
            assert found is not None, dump
            counts.append(int(found[1]) / workload.total_commands)
        yield workload, counts


@click.command(help=__doc__)
@click.argument("python", default=sys.executable)
@click.option("--only", multiple=True, help="Run only the workloads whose name starts with this. Can be repeated.")
@click.option("--keep", type=click.Path(path_type=Path, exists=True), help="Save the callgrind output here.")
@click.option("--record", is_flag=True, help="Save the counts as the new budgets.")
@click.option("--if-comparable", is_flag=True, help="Skip the run if the budgets were recorded on another platform.")
def main(python: str, only: tuple[str, ...], keep: Path | None, record: bool, if_comparable: bool) -> None:
    tools = json.loads(subprocess.check_output([python, "-I", "-c", TOOLS, budgets.__file__]))
    if if_comparable and (differences := budgets.platform_differences(tools)):
        click.echo(f"The budgets were not checked, because they need {'; '.join(differences)}.")
        return
    if shutil.which("vgdb") is None:
        raise click.ClickException("valgrind is not installed (Debian: apt-get install valgrind)")
    workloads = [workload for workload in WORKLOADS if str(workload).startswith(only or "")]
    if BULLMQ in workloads and not bullmq.SCRIPTS.is_dir():
        click.echo("Skipping the BullMQ job, because BullMQ is not installed (`make libraries` needs npm).")
        workloads.remove(BULLMQ)
    measured: dict[str, int] = {}
    click.echo(f"{'clients x pipeline':<24}" + "".join(f"{role:>10}" for role in ROLES))
    with tempfile.TemporaryDirectory(prefix="kvnode-costs-") as directory:
        for workload, counts in measure(python, workloads, keep or Path(directory)):
            click.echo(f"{workload!s:<24}" + "".join(f"{each:>10,.0f}" for each in counts))
            measured |= {f"{workload}, {role}": round(each) for role, each in zip(ROLES, counts, strict=True)}
    if record:
        try:
            budgets.record(measured, tools)
        except ValueError as error:
            raise click.ClickException(str(error)) from None
    lines, has_passed = budgets.compare(measured, tools)
    click.echo("\n".join(["", *lines]))
    if not has_passed:
        raise click.ClickException(f"a count is more than {budgets.TOLERANCE:.0%} above its budget")


if __name__ == "__main__":
    main()
