"""Measure how much a node's resident memory grows per key, for the table in docs/operate/DEPLOYMENT.md."""

import tempfile
from pathlib import Path

import click

from tests.support.cluster.harness import Cluster

BATCH = 1000
VALUE = b"x" * 100
FIELDS = {f"field{number}": b"x" * 16 for number in range(5)}
WRITES = {
    "String with a 100-byte value": lambda pipeline, key: pipeline.set(key, VALUE),
    "The same with a TTL": lambda pipeline, key: pipeline.set(key, VALUE, ex=3600),
    "Hash with five 16-byte values": lambda pipeline, key: pipeline.hset(key, mapping=FIELDS),
}


def bytes_per_key(write, keys):
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(Path(directory), "A")
        try:
            cluster.start()
            pipeline = cluster.client(cluster.wait_for_leader()).pipeline(transaction=False)
            before = cluster.resident_bytes("A")
            for number in range(keys):
                write(pipeline, f"key:{number:012}")
                if len(pipeline) == BATCH:
                    pipeline.execute()
            pipeline.execute()
            return (cluster.resident_bytes("A") - before) / keys
        finally:
            cluster.close()


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option("--keys", default=500_000, help="Number of keys to write.")
def main(keys):
    for name, write in WRITES.items():
        click.echo(f"{name}: {bytes_per_key(write, keys):.0f} bytes")


if __name__ == "__main__":
    main()
