"""Takes three nodes with many keys through routine events: `python -m benchmarks.large_cluster --keys 10000000`.

The nodes have the default settings and the data of cases/mix.py. A probe reads from each node throughout. The run fails
after an election, a turn above TURN_MS_MAX of CPU time (timed_node.py), or an error at a node that had served a read.
At the end, one node is restored from the cluster's backup.

The run needs Linux, `redis-cli`, and about 2 KB of memory and 4 KB of disk space per key.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory

import click

from benchmarks.ask import ask
from benchmarks.cases.all_keys import INFIX
from benchmarks.cases.importing import time_pipe
from benchmarks.cases.mix import write_mix
from benchmarks.cases.one_key import KVNODE, run_program
from benchmarks.load import Load
from benchmarks.systems.kvnode import Kvnode
from benchmarks.systems.processes import HOST, ask_line

OUTPUT = Path(__file__).parent / "out"
TURN_MS_MAX = 100
PROBE_SECONDS = 0.25
POLL_SECONDS = 0.5
WAIT_SECONDS_MAX = 3600.0
LOAD_KEYS_MAX = 500_000
"""The keys of one run of the load generator, which has a time limit."""


class Probe:
    """Watches one process from its first successful read until it exits."""

    def __init__(self, process: subprocess.Popen[bytes], port: int, output: Path) -> None:
        self.errors: set[str] = set()
        self._process = process
        self._port = port
        self._output = output
        self._offset: int | None = None  # the part of `output` that has been seen, once the node serves
        threading.Thread(target=self._run, daemon=True).start()

    def _run(self) -> None:
        while self._process.poll() is None:
            reply = ask_line(self._port, "EXISTS probe", WAIT_SECONDS_MAX)
            if self._offset is None and reply.startswith(b":"):
                self._offset = self._output.stat().st_size
            elif self._offset is not None and reply.startswith(b"-"):
                self.errors.add(reply.decode().strip())
            time.sleep(PROBE_SECONDS)

    def take_longest_ms(self) -> int:
        """Return the CPU time of the longest turn since the last call."""
        if self._offset is None:
            return 0
        text = self._output.read_bytes()[self._offset :]
        self._offset += len(text)
        return max(map(int, re.findall(rb" cpu_ms=(\d+)", text)), default=0)


class LargeCluster(Kvnode):
    """Three nodes with a probe each, and the events that they go through."""

    def __init__(self, home: Path, keys: int) -> None:
        super().__init__(home, OUTPUT, options=())
        self.keys = keys
        self.probes: dict[str, Probe] = {}
        self.backup_keys = 0

    def command(self, name: str) -> list[str]:
        python, _, _, *arguments = super().command(name)
        return [python, "-P", str(Path(__file__).with_name("timed_node.py")), *arguments]

    def launch(self, name: str) -> None:
        super().launch(name)
        self.probes[name] = Probe(self.processes[name], self.ports[name], self.home / f"{name}.out")

    def start(self) -> None:
        write_mix(self.home / "commands.resp", self.keys)
        super().start()

    def settle(self) -> None:
        self._wait("all nodes to catch up", self._is_settled)

    def term(self) -> int:
        return int(self.info(self.leader())["term"])

    def _wait(self, what: str, is_ready: Callable[[], object]) -> None:
        self.wait_for(what, is_ready, POLL_SECONDS, WAIT_SECONDS_MAX)

    def _ask(self, command: str) -> str:
        return ask(self.ports[self.leader()], command)

    def _tool(self, *arguments: str) -> None:
        run_program(self.home, *KVNODE, *arguments, f"--node={HOST}:{self.ports[self.leader()]}")

    def _write(self, command: str, tenth: int) -> None:
        """Run a command on one tenth of the keys. Tenths from 10 on are new keys."""
        start, end = self.keys * tenth // 10, self.keys * (tenth + 1) // 10
        for first in range(start, end, LOAD_KEYS_MAX):
            self.run(Load(command, clients=50, pipeline=16, count=min(LOAD_KEYS_MAX, end - first), first=first))

    def load(self) -> None:
        time_pipe(self.ports[self.leader()], self.home / "commands.resp")

    def churn(self) -> None:
        self._write("DEL @", 0)
        self._write("set", 10)

    def expire(self) -> None:
        """Add keys that all expire in the same millisecond. Adding them tells how long setting the time will take."""
        before, began = self._ask("DBSIZE"), time.monotonic()
        self._write("set", 13)
        self._write(f"PEXPIREAT @ {1000 * (time.time() + 2 * (time.monotonic() - began)):.0f}", 13)
        self._wait("the keys to expire", lambda: self._ask("DBSIZE") == before)

    def evict(self) -> None:
        self._tool("config", "set", "cache_keys", "key:*", "--yes")
        self._tool("config", "set", "maxmemory", self.info(self.leader(), "memory")["used_memory_dataset"])
        self._write("set", 14)
        if self.info(self.leader(), "stats")["evicted_keys"] == "0":
            raise click.ClickException("no key was evicted")
        self._tool("config", "set", "maxmemory", "0")

    def restart(self) -> None:
        name = self.followers()[0]
        self.end(name)
        self._write("set", 3)
        self.launch(name)

    def replace(self) -> None:
        name = self.followers()[0]
        self.remove_member(name)
        del self.probes[name]
        shutil.rmtree(self.data(name))
        self.names = tuple(self.processes)
        self.add_member("D")
        self._wait("D to vote", lambda: "D" in self.info(self.leader()).get("voters", "").split(","))

    def usage(self) -> None:
        self._tool("usage")

    def list_keys(self) -> None:
        """This pattern has no prefix, so the read takes longer than `request_timeout_ms`."""
        reply = ask_line(self.ports[self.leader()], f"KEYS {INFIX}", WAIT_SECONDS_MAX)
        if not reply.startswith(b"*"):
            raise click.ClickException(f"KEYS failed: {reply!r}")

    def backup(self) -> None:
        self.backup_keys = int(self._ask("DBSIZE"))
        self._tool("backup", "backup")

    def flush(self) -> None:
        self._ask("FLUSHALL")
        self._write("set", 0)
        self._wait("the memory to be freed", self._is_at_rest)


EVENTS = ("churn", "expire", "evict", "checkpoint", "restart", "replace", "usage", "list_keys", "backup", "flush")


def run_event(cluster: LargeCluster, event: str) -> bool:
    """Print what the probes saw during an event, and return whether it passed."""
    term, began = cluster.term(), time.monotonic()
    for probe in cluster.probes.values():
        probe.errors = set()
    getattr(cluster, event)()
    cluster.settle()
    terms = cluster.term() - term
    turn_ms = max(probe.take_longest_ms() for probe in cluster.probes.values())
    errors = sorted(set[str]().union(*(probe.errors for probe in cluster.probes.values())))
    click.echo(f"{event}: {time.monotonic() - began:.0f} s, {terms} new terms, longest turn {turn_ms} ms")
    for error in errors:
        click.echo(f"  {error}")
    return not terms and not errors and turn_ms <= TURN_MS_MAX


class RestoredNode(Kvnode):
    """One node that starts from the backup of a `LargeCluster`."""

    names = ("A",)

    def __init__(self, source: LargeCluster) -> None:
        super().__init__(source.home / "restored", OUTPUT, options=("--cluster-name", "restored"))
        self._source = source

    def start(self) -> None:
        keys, port = self._source.backup_keys, self.ports["A"]
        member = "--id=A", "--data=A", f"--cluster=A={HOST}:{port}/{self.peer_ports['A']}", *self._options
        costs = run_program(self.home, *KVNODE, "restore", str(self._source.home / "backup"), *member)
        self.launch("A")
        seconds = self.wait_for(
            "all keys", lambda: ask_line(port, "DBSIZE") == b":%d\r\n" % keys, POLL_SECONDS, WAIT_SECONDS_MAX
        )
        click.echo(f"restore of {keys:,} keys: {costs['seconds']:.0f} s")
        click.echo(f"start: {seconds:.0f} s, {self.memory_bytes('A') / 2**30:.1f} GiB")


@click.command(help=__doc__)
@click.option("--keys", type=click.IntRange(10_000), default=10_000_000, show_default=True, help="Number of keys.")
@click.option("--skip", multiple=True, type=click.Choice(EVENTS), help="Skip this event. Can be repeated.")
def main(keys: int, skip: tuple[str, ...]) -> None:
    OUTPUT.mkdir(exist_ok=True)
    with TemporaryDirectory(prefix="data-", dir=OUTPUT) as home, LargeCluster(Path(home) / "kvnode", keys) as cluster:
        failed = [event for event in ("load", *EVENTS) if event not in skip and not run_event(cluster, event)]
        cluster.stop()
        if cluster.backup_keys:
            with RestoredNode(cluster):
                pass
    if failed:
        raise click.ClickException(f"these events failed: {', '.join(failed)}")


if __name__ == "__main__":
    main()
