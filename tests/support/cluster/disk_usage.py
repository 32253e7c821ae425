"""Measure the peak size of a data directory while its keys are overwritten, for docs/reference/SIZING.md."""

import os
import tempfile
import time
from contextlib import suppress
from math import ceil
from pathlib import Path

import click

from tests.support.cluster.harness import Cluster

MIB = 1024 * 1024
VALUE_BYTES = 64 * 1024


def directory_bytes(directory: Path) -> int:
    size = 0
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):
            size += path.stat().st_size
    return size


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option("--data", default=18, help="Size of the data, in MiB.")
@click.option("--checkpoint-min", default=64, help="checkpoint_min_bytes, in MiB.")
@click.option("--retain", default=256, help="retain_bytes, in MiB.")
@click.option("--rate", default=10, help="Highest write rate, in MiB/s.")
def main(data: int, checkpoint_min: int, retain: int, rate: int) -> None:
    interval = max(data, checkpoint_min)
    intervals = max(1, ceil(retain / interval))
    options = {"checkpoint_min_bytes": checkpoint_min * MIB, "retain_bytes": retain * MIB}
    value, keys, peak = os.urandom(VALUE_BYTES), data * MIB // VALUE_BYTES, 0
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(Path(directory), "A", options)
        try:
            cluster.start()
            client = cluster.client(cluster.wait_for_leader())
            for number in range((intervals + 6) * interval * MIB // VALUE_BYTES):
                client.set(f"key{number % keys}", value)
                peak = max(peak, directory_bytes(cluster.data("A")))
                time.sleep(VALUE_BYTES / (rate * MIB))
        finally:
            cluster.close()
    click.echo(f"formula {(intervals + 2) * (data + interval)} MiB, measured peak {peak / MIB:.0f} MiB")


if __name__ == "__main__":
    main()
