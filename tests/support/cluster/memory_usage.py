"""Measure how much a node's resident memory grows per key or element, for the table in docs/reference/SIZING.md."""

import tempfile
from pathlib import Path

import click

from tests.support.cluster.harness import Cluster

BATCH = 1000
VALUE = b"x" * 100
FIELDS = {f"field{number}": b"x" * 16 for number in range(5)}
WRITES = {
    "String with a 100-byte value": lambda pipeline, name: pipeline.set(name, VALUE),
    "The same with a TTL": lambda pipeline, name: pipeline.set(name, VALUE, ex=3600),
    "Hash with five 16-byte values": lambda pipeline, name: pipeline.hset(name, mapping=FIELDS),
    "Field of a large hash": lambda pipeline, name: pipeline.hset("large", name, name),
    "The same with field TTLs": lambda pipeline, name: pipeline.hsetex(name, mapping=FIELDS, ex=3600),
    "Field with a TTL of a large hash": lambda pipeline, name: pipeline.hsetex("large", name, name, ex=3600),
    "List with one 100-byte element": lambda pipeline, name: pipeline.rpush(name, VALUE),
    "Element of a large list": lambda pipeline, name: pipeline.rpush("large", VALUE),
    "Set with one 16-byte member": lambda pipeline, name: pipeline.sadd(name, name),
    "Member of a large set": lambda pipeline, name: pipeline.sadd("large", name),
    "Sorted set with one 16-byte member": lambda pipeline, name: pipeline.zadd(name, {name: 1.5}),
    "Member of a large sorted set": lambda pipeline, name: pipeline.zadd("large", {name: 1.5}),
    "Stream with one 100-byte entry": lambda pipeline, name: pipeline.xadd(name, {"field": VALUE}),
    "Entry of a large stream": lambda pipeline, name: pipeline.xadd("large", {"field": VALUE}),
}


def bytes_per_write(write, keys):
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
@click.option("--keys", default=500_000, help="Number of keys or elements to write.")
def main(keys):
    for name, write in WRITES.items():
        click.echo(f"{name}: {bytes_per_write(write, keys):.0f} bytes")


if __name__ == "__main__":
    main()
