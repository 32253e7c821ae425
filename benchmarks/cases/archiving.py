"""Measures `kvnode archive`: what it costs SET, its peak memory, and what it uploads for an idle cluster."""

from __future__ import annotations

import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

from benchmarks.bench import Bench, Measured, in_turn
from benchmarks.load import Load
from benchmarks.results import Sample
from benchmarks.systems.kvnode import Kvnode
from benchmarks.systems.processes import HOST, NotReady, resident_bytes
from kvnode.admin.history.archive.names import CLAIMS
from tests.support.cluster.s3_server import BUCKET, S3Server

SET_FACTOR, IDLE_FACTOR = 3, 35
"""Multiples of `Bench.seconds`. By default, SET spans several uploads, and the idle time a round of pruning."""
LARGE_VALUE_BYTES = 1000
POLL_SECONDS, WAIT_SECONDS_MAX = 0.2, 600.0


def measure(bench: Bench) -> Measured:
    if shutil.which("weed") is None:
        return
    with S3Server(bench.home / "s3") as s3, bench.kvnode(makes_checkpoints=False) as kvnode:
        yield from _measure_set(bench, s3, kvnode)
        with _archiver(kvnode, s3, f"s3://{BUCKET}/set", "--keep", "14d"):
            kvnode.rest()
            begin, before = time.monotonic(), _objects(s3, "set")
            for keys in (bench.keys // 10, bench.keys):  # These use other clusters, while this one is idle.
                yield from _measure_memory(bench, s3, keys)
            time.sleep(max(0.0, begin + IDLE_FACTOR * bench.seconds - time.monotonic()))
            uploads = len(_objects(s3, "set") - before)
            yield Sample("idle", "kvnode", 0, {"seconds": time.monotonic() - begin, "uploads": uploads})
        yield kvnode.prove()


def _measure_set(bench: Bench, s3: S3Server, kvnode: Kvnode) -> Measured:
    places = {"s3": f"s3://{BUCKET}/set", "directory": str(bench.home / "archive")}
    load = Load("set", clients=50, seconds=SET_FACTOR * bench.seconds)
    kvnode.fill(load.keys)
    for number in range(bench.rounds):
        for place in in_turn(("none", *places), number):
            with _archiver(kvnode, s3, places[place]) if place in places else nullcontext():
                kvnode.rest()
                figures = kvnode.run(load).figures
                if place in places:
                    figures["lag_seconds"] = _wait_until_archived(kvnode)
                yield Sample(f"set/{place}", "kvnode", number, figures)


def _measure_memory(bench: Bench, s3: S3Server, keys: int) -> Measured:
    """One archiver follows the loading. Under SET load, the next uploads a checkpoint, reads it back and prunes."""
    folder = f"memory{keys}"
    with bench.kvnode(folder, makes_checkpoints=False) as kvnode:
        with _archiver(kvnode, s3, f"s3://{BUCKET}/{folder}") as pid:
            kvnode.run(Load("set", clients=50, pipeline=16, count=keys, value_bytes=LARGE_VALUE_BYTES))
            _wait_until_archived(kvnode)
            peak = resident_bytes(pid, peak=True)
        old = {each for each in _objects(s3, folder) if f"/{CLAIMS}/" not in each[0]}  # Claims are never pruned.
        kvnode.checkpoint()
        time.sleep(1)

        def load_until_pruned() -> bool:
            kvnode.run(Load("set", clients=50))
            return not old & _objects(s3, folder)

        with _archiver(kvnode, s3, f"s3://{BUCKET}/{folder}", "--keep", "1s") as pid:
            kvnode.wait_for("pruning", load_until_pruned, seconds_max=WAIT_SECONDS_MAX)
            peak = max(peak, resident_bytes(pid, peak=True))
        size = int(kvnode.info(kvnode.leader(), "persistence")["checkpoint_bytes"])
        yield Sample(f"memory/{keys}", "kvnode", 0, {"checkpoint_bytes": size, "peak_bytes": peak})
        yield kvnode.prove()


@contextmanager
def _archiver(kvnode: Kvnode, s3: S3Server, *arguments: str) -> Iterator[int]:
    """Yield the process ID of an archiver that has caught up."""
    kvnode.fill(1)  # The cluster reports the highest seq of any archive.
    node = f"{HOST}:{kvnode.ports[kvnode.leader()]}"
    command = [sys.executable, "-m", "kvnode", "archive", "--node", node, *arguments]
    with subprocess.Popen(command, cwd=kvnode.home, env=s3.environment()) as process:
        try:
            _wait_until_archived(kvnode)
            yield process.pid
            if process.poll() is not None:
                raise NotReady(f"the archiver exited with {process.returncode}")
        finally:
            process.terminate()


def _wait_until_archived(kvnode: Kvnode) -> float:
    leader = kvnode.leader()
    seq = int(kvnode.info(leader)["commit_seq"])

    def is_archived() -> bool:
        return int(kvnode.info(leader, "all").get("archive_seq", 0)) >= seq

    return kvnode.wait_for("the archiver", is_archived, POLL_SECONDS, WAIT_SECONDS_MAX)


def _objects(s3: S3Server, folder: str) -> set[tuple[str, object]]:
    return {(each["path"], each["last_modified"]) for each in s3.client().list(folder).collect()}
