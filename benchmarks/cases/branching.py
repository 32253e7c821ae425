"""Measures the time until `kvnode branch` answers a read, beside a restore and a start of the same data."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

from benchmarks.bench import Bench, Measured, in_turn
from benchmarks.results import Sample
from benchmarks.systems.processes import HOST, NotReady, free_ports
from kvclient import KVClient

KVNODE = (sys.executable, "-m", "kvnode")


def measure(bench: Bench) -> Measured:
    with bench.kvnode() as kvnode:
        kvnode.fill(bench.keys)
        node = f"--node={HOST}:{kvnode.ports[kvnode.leader()]}"
        sources = {"cluster": node, "archive": str(bench.home / "archive"), "backup": str(bench.home / "backup")}
        _run(bench.home, "archive", node, sources["archive"], "--once")
        _run(bench.home, "backup", node, sources["backup"])
        kvnode.finish_checkpoints()
        for number in range(bench.rounds):
            for name, source in sources.items():
                for how, serve in in_turn([("restore", _restore), ("branch", _branch)], number):
                    (work := bench.home / "work").mkdir()
                    begin, cpu_begin = time.monotonic(), _cpu_seconds()
                    seconds = serve(work, source, bench.keys) - begin
                    figures = {"seconds": seconds, "cpu_seconds": _cpu_seconds() - cpu_begin}
                    shutil.rmtree(work)
                    yield Sample(f"{how} {name}/{bench.keys}", "kvnode", number, figures)
        yield kvnode.prove()


def _cpu_seconds() -> float:
    """Return the CPU time of the child processes that have exited."""
    times = os.times()
    return times.children_user + times.children_system


def _restore(work: Path, source: str, keys: int) -> float:
    if source.startswith("--node"):
        _run(work, "backup", source, "--with-log", "fetched")
        source = "fetched"
    # With its own name and directory, a restore writes no restore file, and so is as fast as it can be.
    options = "--port", "{}/{}".format(*free_ports(2)), "--data", "restored", "--cluster-name", "restored"
    _run(work, "restore", source, *options)
    return _serve(work, keys, "start", *options)


def _branch(work: Path, source: str, keys: int) -> float:
    return _serve(work, keys, "branch", source, "--data", "branch")


def _run(work: Path, *arguments: str) -> None:
    subprocess.run([*KVNODE, *arguments], cwd=work, check=True, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)


def _serve(work: Path, keys: int, *arguments: str) -> float:
    """Run a command that prints a URL, and return the monotonic time at which all keys were counted there."""
    with (
        (work / "output").open("w") as output,
        subprocess.Popen([*KVNODE, *arguments], cwd=work, stdout=subprocess.PIPE, stderr=output, text=True) as process,
    ):
        try:
            if process.stdout and (url := process.stdout.readline().strip()):
                with KVClient(url) as client:
                    if client.dbsize() == keys:
                        return time.monotonic()
        finally:
            process.terminate()
    raise NotReady(f"kvnode {arguments[0]} did not serve {keys} keys: {(work / 'output').read_text()}")
