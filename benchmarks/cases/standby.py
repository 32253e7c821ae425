"""Measures `kvclient export --follow`: how far the standby lags, and what the export costs the cluster.

The cluster starts with the mixed data of the import benchmark, which is copied and finished once to time both steps.
Each round then runs MIX at a steady rate, and at full speed with the export running and paused. In the end, `done` must
find both sides equal.

The lag does not come from the export. One thread writes the time to the cluster, and another reads that key in the
standby. Its age there includes the commit and up to one interval of the writer, so it errs on the high side.
"""

from __future__ import annotations

import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from threading import Event

from benchmarks.ask import ask
from benchmarks.bench import Bench, Measured, in_turn
from benchmarks.cases.importing import SECONDS_MAX, mixed, time_kvclient, time_pipe
from benchmarks.load import Load, LoadError
from benchmarks.results import Sample, percentile
from benchmarks.systems.kvnode import Kvnode
from benchmarks.systems.processes import HOST, cpu_seconds, resident_bytes
from benchmarks.systems.redis import Redis
from kvclient.migration.servers.connection import Connection, Endpoint
from kvclient.nodes import Node
from kvclient.wire import pack

WRITES_PER_SECOND = 5000
KEYS_SHARE = 0.2
"""The fraction of `Bench.keys` that the cluster starts with."""
STEADY_FACTOR = 8
"""The duration of the steady load, as a multiple of `Bench.seconds`."""
PAIRS = 5
"""The runs at full speed are short and alternate, because the machine's speed varies more than the export costs."""
CLIENTS = 6
MIX = (
    Load("set-ex", CLIENTS, life_ms=2000),
    Load("incr", CLIENTS, keys=1000),
    Load("HSET session:@ field<5> value<1000000000>", CLIENTS, keys=500),
    Load("PEXPIRE session:@ 2<1000>", CLIENTS, keys=500),
    Load("push-pop", CLIENTS),
    Load("sadd", CLIENTS),
    Load("zadd", CLIENTS),
    Load("xadd", CLIENTS),
)
"""These run side by side. At the steady rate, each has one connection and an equal share."""
CLOCK_KEY = "clock"
PROBE_SECONDS = 0.02


def measure(bench: Bench) -> Measured:
    redis = bench.redis(replicas=0)
    if redis is None or shutil.which("redis-cli") is None:
        return
    keys, first, commands = int(KEYS_SHARE * bench.keys), MIX[0].keys, bench.home / "keys.resp"
    with commands.open("wb") as file:
        for number in range(first, first + keys):  # MIX leaves these keys alone.
            file.writelines(map(pack, mixed(number)))
    steady = [
        replace(load, clients=1, rate=WRITES_PER_SECOND // len(MIX), seconds=STEADY_FACTOR * bench.seconds)
        for load in MIX
    ]
    full = [replace(load, seconds=bench.seconds) for load in MIX]
    with redis, bench.kvnode(makes_checkpoints=False) as kvnode:
        ask(redis.ports["master"], "CONFIG SET appendonly no")  # It would compete for the cluster's disk.
        export = Export(kvnode, redis)
        time_pipe(export.source, commands)
        kvnode.rest()
        begin = time.monotonic()
        with export.running():
            figures = {"copy_seconds": time.monotonic() - begin}
        figures["finish_seconds"] = time_kvclient(export.source, bench, "export", export.url, "--finish")
        ask(export.target, "FLUSHALL")
        with export.running():
            for number in range(bench.rounds):
                kvnode.rest()
                yield Sample("steady", "kvnode", number, _run(export, steady))
                for pair in range(PAIRS * number, PAIRS * (number + 1)):
                    for work in in_turn(("full/exported", "full/alone"), pair):
                        yield Sample(work, "kvnode", pair, _run(export, full, is_paused=work == "full/alone"))
            figures["done_seconds"] = export.time_done()
        yield Sample(f"switch/{keys}", "kvnode", 0, figures | {"peak_bytes": export.peak_bytes})
        yield kvnode.prove()


class Export:
    """Runs the export from the leader. `peak_bytes` is the highest resident memory of all its runs."""

    _process: subprocess.Popen[bytes]

    def __init__(self, kvnode: Kvnode, redis: Redis) -> None:
        self.kvnode, self._redis = kvnode, redis
        self.source, self.target = kvnode.ports[kvnode.leader()], redis.ports["master"]
        self.url = f"redis://{HOST}:{self.target}"
        self.peak_bytes = 0
        self._log = kvnode.home / "export.out"

    @contextmanager
    def running(self) -> Iterator[None]:
        """Start the export, and wait until it has caught up."""
        command = [sys.executable, "-m", "kvclient", "--node", f"{HOST}:{self.source}", "export", self.url, "--follow"]
        with self._log.open("wb") as log:
            process = subprocess.Popen(command, cwd=self.kvnode.home, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self._process = process
        try:
            self.kvnode.wait_for("the copy", self._is_following, seconds_max=SECONDS_MAX)
            self.catch_up()
            yield
            self._poll()
        finally:
            process.kill()
            process.wait()

    def _poll(self) -> int | None:
        """Return the exit code, if there is one. Raises LoadError if the export has failed."""
        self.peak_bytes = max(self.peak_bytes, resident_bytes(self._process.pid, peak=True))
        output = self._log.read_text()
        if self._process.poll() or "Not finished" in output:
            raise LoadError(f"export --follow failed: {output[-500:].strip()}")
        return self._process.returncode

    def _is_following(self) -> bool:
        self._poll()
        return "To switch to the standby" in self._log.read_text()

    def catch_up(self) -> float:
        """Return the seconds until the standby shows a new write."""
        now = str(time.monotonic())
        ask(self.source, "SET", CLOCK_KEY, now)
        return self.kvnode.wait_for(
            "the standby", lambda: self._poll() is None and ask(self.target, "GET", CLOCK_KEY) == now
        )

    def time_done(self) -> float:
        self._process.send_signal(signal.SIGUSR1)
        return self.kvnode.wait_for("the comparison", lambda: self._poll() == 0, seconds_max=SECONDS_MAX)

    @contextmanager
    def paused(self) -> Iterator[None]:
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def cpu_seconds(self) -> dict[str, float]:
        export = cpu_seconds(self._process.pid)
        return {"nodes": self.kvnode.cpu_seconds(), "export": export, "standby": self._redis.cpu_seconds()}


def _run(export: Export, loads: Sequence[Load], *, is_paused: bool = False) -> dict[str, float]:
    """The probe also runs while the export is paused, so that both rates bear its cost. The export then catches up."""
    kvnode = export.kvnode
    leader, begin, before = kvnode.leader(), time.monotonic(), export.cpu_seconds()
    with _probing(export.source, export.target) as ages, ExitStack() as stack:
        if is_paused:
            stack.enter_context(export.paused())
        runs = []
        for load in loads:
            runs.append(kvnode.begin(load, leader))
            stack.callback(runs[-1].abandon)
        figures = {"per_second": sum(kvnode.note(run.wait()).figures["per_second"] for run in runs)}
    seconds = time.monotonic() - begin
    figures |= {f"{name}_cores": (used - before[name]) / seconds for name, used in export.cpu_seconds().items()}
    if not is_paused:
        figures |= {f"lag_p{percent}_seconds": percentile(ages, percent) for percent in (50, 99, 100)}
    return figures | {"catch_up_seconds": export.catch_up()}


@contextmanager
def _probing(source: int, target: int) -> Iterator[list[float]]:
    """Collect the ages of the standby's clock. The reader has its own thread, so a stalled cluster hides none."""
    ages: list[float] = []
    is_stopped, begin = Event(), time.monotonic()

    def repeat(port: int) -> None:
        node = Node(HOST, port)
        with closing(Connection(node, Endpoint("probe", (node,)))) as connection:
            while not is_stopped.wait(PROBE_SECONDS):
                command = ("SET", CLOCK_KEY, str(time.monotonic())) if port == source else ("GET", CLOCK_KEY)
                [reply] = connection.exchange(pack(command), 1)
                if connection.errors:
                    raise LoadError(f"standby: {command[0]} got {reply}")
                if port == target:
                    ages.append(time.monotonic() - max(begin, float(reply)))  # It had caught up before `begin`.

    with ThreadPoolExecutor(2) as pool:
        threads = [pool.submit(repeat, port) for port in (source, target)]
        try:
            yield ages
        finally:
            is_stopped.set()
    for thread in threads:
        thread.result()
