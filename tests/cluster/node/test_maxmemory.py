"""A client that writes without end crashes no member whose process is capped at twice `maxmemory`."""

from __future__ import annotations

import itertools
from collections.abc import Callable

import pytest
import redis

from kvnode.config.config import MIB
from tests.support.cluster.fixtures import MakeCluster
from tests.support.cluster.harness import eventually
from tests.support.every_command import as_array
from tests.support.forms import size

MAXMEMORY = 256 * MIB
FIELDS = tuple(word for number in range(5) for word in (b"field%d" % number, b"x" * 16))

# Name -> the length of a pipeline, and the command that writes a given name.
WRITERS: dict[str, tuple[int, Callable[[bytes], tuple[bytes, ...]]]] = {
    "small_strings": (2_000, lambda name: (b"SET", name, b"x" * 100)),
    "strings_with_ttl": (2_000, lambda name: (b"SET", name, b"x" * 100, b"EX", b"3600")),
    "large_strings": (16, lambda name: (b"SET", name, b"x" * 1_000_000)),
    "small_hashes": (2_000, lambda name: (b"HSET", name, *FIELDS)),
    "one_large_hash": (2_000, lambda name: (b"HSET", b"hash", name, b"x" * 100)),
    "bitmaps": (16, lambda name: (b"SETBIT", name, b"%d" % (2**27 - 1), b"1")),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", size(["large_strings", "bitmaps"], WRITERS))
def test_an_endless_writer_crashes_no_member(make_cluster: MakeCluster, name: str) -> None:
    cluster = make_cluster("ABC", {"maxmemory": MAXMEMORY, "request_timeout_ms": 60_000})
    cluster.prefixes = {id: ["prlimit", f"--data={2 * MAXMEMORY}"] for id in cluster.ids}
    cluster.start()
    client = cluster.client(cluster.wait_for_leader(), socket_timeout=90)
    connection = client.connection_pool.make_connection()
    length, command = WRITERS[name]
    template = as_array(command(b"key:############")).replace(b"############", b"%012d")
    numbers, refused = itertools.count(), 0
    while refused < 10 * length:
        connection.send_packed_command([b"".join([template % next(numbers) for _ in range(length)])])
        for _ in range(length):
            try:
                connection.read_response()
            except redis.ResponseError as error:  # An election on a busy machine causes other errors.
                refused += isinstance(error, redis.OutOfMemoryError)
        assert next(numbers) < MAXMEMORY // 50, "the limit is not enforced"
    connection.disconnect()

    # Every member writes a checkpoint of the full data set, in a process that inherits the cap.
    last_seq = cluster.info(cluster.wait_for_leader())["last_seq"]
    client.bgsave()
    for id in cluster.ids:
        eventually(
            lambda id=id: cluster.info(id, "persistence")["checkpoint_seq"] >= last_seq,  # type: ignore[misc]
            f"{id} has written a checkpoint",
            timeout_s=900,  # The checkpoint process sleeps 90% of the time, and up to two builds are queued.
            poll_s=0.5,
        )
        assert MAXMEMORY < cluster.info(id, "memory")["used_memory_dataset"] < MAXMEMORY + 17 * MIB
        assert "MemoryError" not in cluster.log_text(id)
    print(name, "peak MiB:", [cluster.peak_bytes(id) // MIB for id in cluster.ids])
    assert client.dbsize()
    assert client.flushall()
    assert client.set("key", "value")
    assert cluster.running == list(cluster.ids)
