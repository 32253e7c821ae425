"""Measures `kvnode archive` and a reader on an old archive: `python -m benchmarks.archive_scale --days 14`.

The node and the tools are real. The bucket is a stand-in, whose past runs are only names: one of 1 MiB per second.
"""

from __future__ import annotations

import os
import subprocess
import time
from bisect import bisect_right, insort
from collections import Counter
from contextlib import closing
from hashlib import blake2b
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import click
import msgpack

from benchmarks.systems.processes import resident_bytes
from kvnode.admin.history.archive.names import Base, Run
from kvnode.log.checkpoint import DIGEST_BYTES, MAGIC
from kvnode.log.record import frame
from kvnode.versions import SUPPORTED
from tests.support.cluster.harness import Cluster, eventually, node_environment, program
from tests.support.cluster.s3_stand_in import MemoryBucket, serving

MIB = 1024 * 1024
SEQS_PER_RUN, RUNS_PER_CHECKPOINT = 1000, 64
LATENCY_S = 0.1
"""Added to each of the archiver's requests."""
ROUND_S = 20
LOCATION = "s3://bucket/prod"


class LargeBucket(MemoryBucket):  # type: ignore[misc]
    """Keeps its keys sorted, so that a page does not cost a pass over all of them."""

    objects: dict[str, bytes]

    def __init__(self) -> None:
        super().__init__()
        self.keys: list[str] = []

    def _put(self, key: str, request: Any) -> Any:
        if key not in self.objects:
            insort(self.keys, key)
        return super()._put(key, request)

    def _list(self, query: dict[str, str]) -> Any:
        after = max(query.get(name, "") for name in ("prefix", "start-after", "continuation-token"))
        page = MemoryBucket()
        for index in range(bisect_right(self.keys, after), len(self.keys)):
            if len(page.objects) > 1000:
                break
            if (key := self.keys[index]) in self.objects:
                page.objects[key] = self.objects[key]
        return page._list(query)

    def add_past(self, identity: str, seconds: int) -> None:
        """Add the runs and checkpoints before those that a real archiver has uploaded."""
        self.objects = {key: data for key, data in self.objects.items() if not key.endswith(".gap")}
        start_ms, content = int(time.time() - seconds) * 1000, bytes(MIB)
        for second in range(seconds):
            seq, time_ms = second * SEQS_PER_RUN, start_ms + second * 1000
            run = Run(seq + 1, seq + SEQS_PER_RUN, time_ms, time_ms + 999, 0, MIB)
            self.objects[f"prod/{identity}/{run.name}"] = content
            if second % RUNS_PER_CHECKPOINT == 0:
                data, digest = _empty_checkpoint(seq, time_ms)
                self.objects[f"prod/{identity}/{Base(seq, time_ms, digest, 1).name_of(1)}"] = data
        self.keys = sorted(self.objects)

    def counts(self) -> Counter[str]:
        return Counter("LIST" if "list-type" in path else method for method, path in list(self.requests))


def _empty_checkpoint(seq: int, time_ms: int) -> tuple[bytes, str]:
    header = frame(msgpack.packb([MAGIC, 2, "0" * 16, seq, 1, 0, time_ms, SUPPORTED]))[0]
    digest = blake2b(header, digest_size=DIGEST_BYTES).digest()
    return header + frame(msgpack.packb(["end", 0, 0, digest]))[0], digest.hex()


def _measure_archiver(bucket: LargeBucket, command: list[str], env: dict[str, str]) -> None:
    bucket.requests.clear()
    bucket.fault = lambda request: time.sleep(LATENCY_S)
    started_s = time.monotonic()
    with subprocess.Popen(command, env=env) as process:
        try:
            eventually(lambda: bucket.counts()["PUT"], "the archiver uploads")
            click.echo(f"first upload: {time.monotonic() - started_s:.1f} s, {dict(bucket.counts())}")
            time.sleep(ROUND_S)
            click.echo(f"with a round: {resident_bytes(process.pid, peak=True) / MIB:.0f} MiB, {dict(bucket.counts())}")
        finally:
            process.terminate()


def _measure_reader(bucket: LargeBucket, command: list[str], env: dict[str, str]) -> None:
    bucket.requests.clear()
    bucket.fault = lambda request: None
    peak, before = 0, os.times().children_user
    with subprocess.Popen(command, env=env, stdout=subprocess.DEVNULL) as process:
        while process.poll() is None:
            peak = max(peak, resident_bytes(process.pid, peak=True))
            time.sleep(0.02)
    if process.returncode:
        raise click.ClickException("the restore has failed")
    cpu_s = os.times().children_user - before
    click.echo(f"restore: {peak / MIB:.0f} MiB, {cpu_s:.0f} s of CPU, {dict(bucket.counts())}")


@click.command()
@click.option("--days", type=click.IntRange(1), default=14, show_default=True, help="The archive's age.")
def main(days: int) -> None:
    seconds, bucket = days * 86_400, LargeBucket()
    with (
        TemporaryDirectory() as home,
        serving(bucket) as endpoint,
        closing(Cluster(Path(home, "cluster"), "A", {"cluster_name": "old"})) as cluster,
    ):
        env = node_environment() | {"AWS_ENDPOINT_URL": endpoint, "AWS_ALLOW_HTTP": "true"}
        env |= {"AWS_ACCESS_KEY_ID": "unchecked", "AWS_SECRET_ACCESS_KEY": "unchecked"}
        restore = [*program("kvnode"), "restore", "--id=A", f"--cluster={cluster.spec}"]
        archive = [*program("kvnode"), "archive", LOCATION, f"--cluster={cluster.spec}"]
        backup = Path(home, "backup")
        backup.write_bytes(_empty_checkpoint(seconds * SEQS_PER_RUN, int(time.time() * 1000))[0])
        subprocess.check_output([*restore, str(backup), "--cluster-name=old", f"--data={cluster.data('A')}"], env=env)
        cluster.start()
        cluster.wait_for_leader()
        cluster.client("A").execute_command("CONFIG", "CLUSTERSET", "archive_lag_warn_ms", 60_000)
        subprocess.check_output([*archive, "--once"], env=env)
        bucket.add_past(bucket.keys[0].split("/")[1], seconds)
        click.echo(f"{len(bucket.objects):,} objects")
        cluster.client("A").set("key", "value")
        _measure_archiver(bucket, [*archive, f"--keep={seconds - 300}s"], env)
        cluster.kill("A")
        _measure_reader(bucket, [*restore, LOCATION, "--cluster-name=new", f"--data={home}/new"], env)


if __name__ == "__main__":
    main()
