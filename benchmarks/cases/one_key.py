"""Measures how long it takes to get one deleted key back, beside a restart of the single node that has the data.

The node holds the data of mix.py. Each recovery starts without a saved log, and its result is checked.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

from benchmarks.ask import ask
from benchmarks.bench import Bench, Measured, in_turn
from benchmarks.cases.importing import EXPIRY_MS, time_pipe
from benchmarks.cases.mix import VALUE, write_mix
from benchmarks.keys import key_name
from benchmarks.load import LoadError
from benchmarks.results import Sample
from benchmarks.systems.kvnode import NO_CHECKPOINT, WHOLE_LOG, Kvnode
from benchmarks.systems.processes import HOST, POLL_SECONDS, ask_line, resident_bytes

LAYOUTS = {"log": "The log", "both": "Both", "checkpoint": "A checkpoint"}
"""Where the keys are. With both, a restart reads the checkpoint, but a recovery saves and reads the whole log."""
TOOLS = {
    "match": "`recover --until-seq SEQ --match KEY`",
    "undo": "`recover --undo SEQ`",
    "inspect": "`inspect-log --state-at SEQ --key KEY`",
}
KEY = key_name(1)
KVNODE = sys.executable, "-m", "kvnode"


class SingleNode(Kvnode):
    """A cluster of one node."""

    names = ("A",)

    def __init__(self, home: Path, tools: Path) -> None:
        super().__init__(home, tools, (*WHOLE_LOG, *NO_CHECKPOINT))

    def restart(self) -> dict[str, float]:
        """Return the costs from the start of the process to its first read."""
        self.end("A")
        self.launch("A")
        seconds = self.wait_for("a read", lambda: ask_line(self.ports["A"], f"EXISTS {KEY}") == b":1\r\n")
        peak_bytes = resident_bytes(self.processes["A"].pid, peak=True)
        return {"seconds": seconds, "cpu_seconds": self.cpu_seconds(), "peak_bytes": peak_bytes}

    def compact(self) -> None:
        """Delete the log before the existing checkpoint, which takes a second checkpoint."""
        self._options = ("--retain-bytes", "0", *NO_CHECKPOINT)
        self.restart()
        self.checkpoint()
        self.wait_for("compaction", lambda: not (self.data("A") / f"{1:020d}.log").exists())


def measure(bench: Bench) -> Measured:
    if shutil.which("redis-cli") is None:
        return
    keys, commands = bench.keys * 6 // 10, bench.home / "commands.resp"
    write_mix(commands, keys)
    with SingleNode(bench.home / "kvnode", bench.tools) as node:
        time_pipe(node.ports["A"], commands)
        for layout in LAYOUTS:
            if layout == "both":
                node.checkpoint()
            elif layout == "checkpoint":
                node.compact()
            for number in range(bench.rounds):
                yield Sample(f"{layout}/{keys}", "restart", number, node.restart())
                node.rest()
                for tool in in_turn(list(TOOLS), number):
                    yield Sample(f"{layout}/{keys}", tool, number, _get_back(node, tool))


def _get_back(node: SingleNode, tool: str) -> dict[str, float]:
    port = node.ports["A"]
    ask(port, "DEL", KEY)
    seq = int(node.info("A")["last_seq"])
    if tool == "inspect":
        figures = _run(node.home, "inspect-log", "A", f"--state-at={seq - 1}", f"--key={KEY}", "--json")
        found = (node.home / "output").read_text()
        ask(port, f"SET {KEY} {VALUE} PXAT {EXPIRY_MS}")
    else:
        point = [f"--undo={seq}"] if tool == "undo" else [f"--until-seq={seq - 1}", f"--match={KEY}"]
        figures = _run(node.home, "recover", f"--node={HOST}:{port}", *point, "--yes")
        found = ask(port, "GET", KEY)
        shutil.rmtree(node.home / "state")
    if VALUE not in found:
        raise LoadError(f"{TOOLS[tool]} did not get the value back: {found[:500]}")
    return figures


def _run(home: Path, *arguments: str) -> dict[str, float]:
    return run_program(home, "env", f"XDG_STATE_HOME={home.resolve() / 'state'}", *KVNODE, *arguments)


def run_program(home: Path, *command: str) -> dict[str, float]:
    """Return the costs of a tool. Its peak memory is polled, because `ru_maxrss` would include that of this process."""
    begin, before, peak_bytes = time.monotonic(), os.times(), 0
    with (
        (home / "output").open("w") as output,
        subprocess.Popen(command, cwd=home, stdin=subprocess.DEVNULL, stdout=output, stderr=output) as process,
    ):
        while process.poll() is None:
            peak_bytes = resident_bytes(process.pid, peak=True) or peak_bytes
            time.sleep(POLL_SECONDS)
    if process.returncode:
        raise LoadError(f"{' '.join(command)} failed: {(home / 'output').read_text()[-500:]}")
    after = os.times()
    cpu_seconds = after.children_user + after.children_system - before.children_user - before.children_system
    return {"seconds": time.monotonic() - begin, "cpu_seconds": cpu_seconds, "peak_bytes": peak_bytes}
