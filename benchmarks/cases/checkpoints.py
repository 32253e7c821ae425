"""Measures the cost of checkpoints: bytes written, memory, and the effect on SET throughput and latency.

The benchmark first inserts and then overwrites keys, enough to trigger several automatic checkpoints, and compares
their size with the growth of the log. Then 50 clients overwrite keys, alternately with and without a checkpoint in
progress on all three nodes. Each round ends with a checkpoint on the idle cluster, of the writes since the last one.
"""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path
from threading import Event, Thread

from benchmarks.ask import ask
from benchmarks.bench import Bench, Measured
from benchmarks.load import Load
from benchmarks.results import Sample
from benchmarks.systems.kvnode import Kvnode
from benchmarks.systems.processes import resident_bytes

POLL_SECONDS = 0.05
SETTLE_SECONDS = 0.7
"""Time to wait for the load generator to finish its warm-up."""


def measure(bench: Bench) -> Measured:
    """Measure the bytes written once, then the latency in each round, all on one cluster."""
    with bench.kvnode() as kvnode:
        yield Sample("bytes, new keys", "kvnode", 0, written(kvnode, bench.keys, new=True))
        yield Sample("bytes, overwrites", "kvnode", 0, written(kvnode, bench.keys, new=False))
        for port in kvnode.ports.values():  # prevent further automatic checkpoints
            ask(port, "CONFIG SET checkpoint_min_bytes 4GiB")
        for number in range(bench.rounds):
            kvnode.rest()
            seconds, writes = checkpoint_under_load(kvnode, bench.keys)
            yield Sample("meanwhile", "kvnode", number, {**writes, "seconds": seconds})
            quiet = kvnode.run(Load("set", clients=50, seconds=max(bench.seconds, seconds / 3), keys=bench.keys))
            yield Sample("without", "kvnode", number, quiet.figures)
            begin = time.monotonic()
            kvnode.checkpoint()
            yield Sample("idle", "kvnode", number, {"seconds": time.monotonic() - begin})
        yield kvnode.prove()


def checkpoint_under_load(kvnode: Kvnode, keys: int) -> tuple[float, dict[str, float]]:
    """Request a checkpoint under write load. Return its duration and the figures of the writes."""
    writers = kvnode.begin(Load("set", clients=50, seconds=300, keys=keys))
    try:
        time.sleep(SETTLE_SECONDS)
        begin = time.monotonic()
        kvnode.checkpoint()
        seconds = time.monotonic() - begin
    except BaseException:
        writers.abandon()
        raise
    return seconds, kvnode.note(writers.end()).figures


def written(kvnode: Kvnode, keys: int, *, new: bool) -> dict[str, float]:
    """Insert or overwrite keys, and compare the bytes in the leader's checkpoints with the growth of its log."""
    with Watch(kvnode) as watch:
        for part in range(10):
            kvnode.fill(keys // 10, first=part * (keys // 10)) if new else kvnode.run(
                Load("set", clients=50, pipeline=100, count=keys // 2, keys=keys)
            )
        kvnode.checkpoint()
    log = watch.log_bytes[-1] - watch.log_bytes[0]
    figures = {"bytes": sum(watch.checkpoints.values()), "log_bytes": log, "bytes_per_byte": watch.per_byte()}
    return figures | {"peak_bytes": watch.memory_bytes}


class Watch:
    """Polls the leader for its checkpoint sizes (by seq), its log size and the peak memory of its child processes."""

    def __init__(self, kvnode: Kvnode) -> None:
        self._kvnode = kvnode
        self._leader = kvnode.leader()
        self._is_over = Event()
        self._thread = Thread(target=self._look)
        self.checkpoints: dict[int, int] = {}
        self.log_bytes: list[int] = []
        self.memory_bytes = 0.0

    def per_byte(self) -> float:
        return sum(self.checkpoints.values()) / max(1, self.log_bytes[-1] - self.log_bytes[0])

    def __enter__(self) -> Watch:
        self._note()
        self._before = set(self.checkpoints)
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self._thread.join()
        self._note()
        for seq in self._before:
            del self.checkpoints[seq]

    def _look(self) -> None:
        while not self._is_over.wait(POLL_SECONDS):
            self._note()

    def _note(self) -> None:
        fields = self._kvnode.info(self._leader, "persistence raft")
        if not fields:
            return
        self.checkpoints[int(fields["checkpoint_seq"])] = int(fields["checkpoint_bytes"])
        self.log_bytes.append(int(fields["log_bytes_written"]))
        for process in children(self._kvnode.processes[self._leader].pid):
            self.memory_bytes = max(self.memory_bytes, resident_bytes(process, peak=True))


def children(pid: int) -> list[int]:
    """Return the IDs of the children of `pid` that have called exec. Until then, they report the parent's memory."""
    found: list[int] = []
    for path in Path(f"/proc/{pid}/task").glob("*/children"):
        with suppress(OSError):  # the thread or the child has exited
            found += (child for child in map(int, path.read_text().split()) if command_line(child) != command_line(pid))
    return found


def command_line(pid: int) -> bytes:
    return Path(f"/proc/{pid}/cmdline").read_bytes()
