"""Measures the CPU time of the jobs that may read all keys, on one node and on Valkey without an AOF.

Both hold the data of mix.py. The first KEYS follows the load at once, and the first SCAN follows a restart from a
checkpoint or an RDB file. The two systems must list the same keys.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from benchmarks.bench import Bench, Measured
from benchmarks.cases.importing import time_pipe
from benchmarks.cases.mix import write_mix
from benchmarks.cases.one_key import KEY, KVNODE, SingleNode, run_program
from benchmarks.load import LoadError
from benchmarks.results import Sample
from benchmarks.systems.processes import HOST, Servers, ask_line
from benchmarks.systems.redis import Valkey
from kvclient import KVClient, Timeouts

JOBS = {
    "first keys": "First `KEYS prefix*`",
    "later keys": "Later `KEYS prefix*`",
    "infix keys": "`KEYS *text*`",
    "backup": "`backup`, beside `SAVE`",
    "verify": "`verify` of the backup, beside `valkey-check-rdb`",
    "restart": "Restart",
    "scan": "First key from `SCAN` after the restart",
    "restarted keys": "`KEYS prefix*` after the restart",
}
PREFIX = "key:a0*"
"""This matches one key in 1,024."""
INFIX = "*a0b*"
REPEATS = 5
TIMEOUT_S = 600.0
POLL_SECONDS = 0.25
"""Answering more often would add to the CPU time of a restart."""

Costs = Iterator[tuple[str, float]]
"""Jobs with their CPU seconds."""


class ValkeyWithoutAof(Valkey):
    def command(self, name: str) -> list[str]:
        return [*super().command(name), "--appendonly", "no"]


def measure(bench: Bench) -> Measured:
    if shutil.which("redis-cli") is None:
        return
    commands = bench.home / "commands.resp"
    for keys in sorted({bench.keys * 6 // 10, bench.growth_keys * 6 // 10}):
        write_mix(commands, keys)
        listed: dict[str, list[bytes]] = {}
        for number in range(bench.rounds):
            systems: list[Servers] = [SingleNode(bench.home / "kvnode", bench.tools)]
            if "valkey" in bench.peers:
                systems.append(ValkeyWithoutAof(bench.home / "valkey", bench.tools, replicas=0))
            for system in systems:
                with system:
                    for job, seconds in _run_jobs(bench, system, commands, listed):
                        yield Sample(f"{job}/{keys}", system.label, number, {"cpu_seconds": seconds})
                shutil.rmtree(system.home)


def _run_jobs(bench: Bench, system: Servers, commands: Path, listed: dict[str, list[bytes]]) -> Costs:
    """`listed` has the first reply to each pattern, from any system."""
    (name,) = system.names
    port = system.ports[name]

    def list_keys(pattern: str) -> None:
        keys = sorted(_ask(port, "KEYS", pattern))
        if listed.setdefault(pattern, keys) != keys:
            raise LoadError(f"{system.label}: KEYS {pattern} returned other keys than before")

    time_pipe(port, commands)
    yield "first keys", _cost(system, lambda: list_keys(PREFIX))
    yield "later keys", _cost(system, lambda: list_keys(PREFIX), REPEATS)
    yield "infix keys", _cost(system, lambda: list_keys(INFIX))
    yield from _back_up(system) if isinstance(system, SingleNode) else _save(system, bench.peers["valkey"])
    system.end(name)
    system.launch(name)
    system.wait_for("a read", lambda: ask_line(port, f"EXISTS {KEY}") == b":1\r\n", POLL_SECONDS, TIMEOUT_S)
    yield "restart", system.cpu_seconds()
    yield "scan", _cost(system, lambda: _scan_first_key(port))
    yield "restarted keys", _cost(system, lambda: list_keys(PREFIX), REPEATS)


def _back_up(node: SingleNode) -> Costs:
    """Only the tool's time counts. A write after the checkpoint makes it fold the log, as it does in production."""
    node.checkpoint()
    _ask(node.ports["A"], "PERSIST", KEY)
    yield "backup", run_program(node.home, *KVNODE, "backup", f"--node={HOST}:{node.ports['A']}", "file")["cpu_seconds"]
    yield "verify", run_program(node.home, *KVNODE, "verify", "file")["cpu_seconds"]


def _save(valkey: Servers, program: Path) -> Costs:
    yield "backup", _cost(valkey, lambda: _ask(valkey.ports["master"], "SAVE"))
    checker = valkey.home.resolve() / "valkey-check-rdb"  # The server checks a file if it has this name.
    checker.symlink_to(program.resolve())
    yield "verify", run_program(valkey.home, str(checker), "master/dump.rdb")["cpu_seconds"]


def _scan_first_key(port: int) -> None:
    cursor, keys = _ask(port, "SCAN", "0")
    while not keys:
        if cursor == b"0":
            raise LoadError("SCAN found no key")
        cursor, keys = _ask(port, "SCAN", cursor)


def _cost(system: Servers, job: Callable[[], object], repeats: int = 1) -> float:
    """Return the server's mean CPU seconds for a job."""
    before = system.cpu_seconds()
    for _ in range(repeats):
        job()
    return (system.cpu_seconds() - before) / repeats


def _ask(port: int, *command: str | bytes) -> Any:
    with KVClient(f"{HOST}:{port}", timeouts=Timeouts(TIMEOUT_S, TIMEOUT_S, TIMEOUT_S)) as client:
        return client.command(*command)
