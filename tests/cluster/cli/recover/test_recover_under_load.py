"""Recovers from FLUSHALL while clients write, through the death of the leader and of the command itself."""

import random
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from hashlib import sha256
from threading import Event

import pytest

from kvclient import KVClient, KVError
from kvclient.migration.servers.connection import Connection, Endpoint
from kvclient.nodes import Node
from kvclient.wire import Timeouts, pack
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import eventually, node_environment, program
from tests.support.cluster.migration import FAR_MS, nodes
from tests.support.forms import size

WRITERS = 4
PATIENCE_S = 1200


def name(number):
    return b"key:%07d\xff" % number


def creation(number):
    """One key in 50 is a stream, because each takes 4 KB on every node."""
    key = name(number)
    if number % 50 == 49:
        yield "XADD", key, "1-1", "field", number
        yield "XGROUP", "CREATE", key, "group", 0
        yield "XREADGROUP", "GROUP", "group", "consumer", "STREAMS", key, ">"
    elif number % 10_000 == 7:
        yield "RPUSH", key, *(b"%0400d" % each for each in range(1500))
    else:
        verb = ["SET", "HSET", "SADD", "SET", "RPUSH", "ZADD", "SET"][number % 7]
        yield verb, key, number, *(() if verb == "SET" else ("value",))
    if number % 3 == 0:
        yield "PEXPIREAT", key, FAR_MS + number


def replies(cluster, keys, commands_of):
    connection = Connection(
        Node(*cluster.address(cluster.wait_for_leader())), Endpoint("", (), timeouts=Timeouts(60, 60))
    )
    for start in range(0, keys, 1000):
        commands = [pack(command) for number in range(start, start + 1000) for command in commands_of(number)]
        yield from connection.exchange(b"".join(commands), len(commands))
        assert not connection.errors
    connection.close()


def fingerprints(cluster, keys):
    found = replies(cluster, keys, lambda number: [("DUMP", name(number)), ("PEXPIRETIME", name(number))])
    return [dump and sha256(b"%d %b" % (next_ms, dump)).digest() for dump, next_ms in zip(found, found, strict=True)]


def write(addresses, numbers, is_done):
    """Overwrite or consume each key once. Return the value that each must have, and the keys that were touched."""
    expected, touched = {}, set()
    with KVClient(addresses) as client:
        for number in numbers:
            if is_done.wait(0.005):
                break
            touched.add(number)
            with suppress(KVError):
                if number // WRITERS % 2:
                    client.set(name(number), "new")
                    expected[number] = b"new"
                elif client.command("DEL", name(number)):
                    expected[number] = None
                else:
                    touched.remove(number)
    return expected, touched


@pytest.mark.parametrize(
    "is_large", [False, pytest.param(True, marks=[pytest.mark.slow, pytest.mark.alone, pytest.mark.timeout(3600)])]
)
def test_all_keys_return_and_no_write_is_overwritten(make_cluster, tmp_path, is_large):
    keys = size(50_000, 50_000, long=1_000_000) if is_large else 30_000
    cluster = started(make_cluster())
    for _ in replies(cluster, keys, creation):
        pass
    before = fingerprints(cluster, keys)
    command = [*program("kvnode"), "recover", *nodes(cluster), "--undo", "flush", "--yes"]
    environment = node_environment() | {"XDG_STATE_HOME": str(tmp_path / "state")}
    numbers, is_done = random.Random(1).sample(range(keys), keys // 2), Event()

    def wait_for_progress(share):
        def has_passed():
            assert process.poll() is None
            with suppress(KVError):  # The clients write only strings.
                return any(client.command("TYPE", name(number)) in (b"hash", "hash") for number in hashes)

        hashes = range(int(keys * share) // 7 * 7 + 1, keys, 7)[:10]
        eventually(has_passed, f"{share:.0%} of the keys are back", timeout_s=PATIENCE_S)

    with KVClient(nodes(cluster)[1]) as client, ThreadPoolExecutor(WRITERS) as pool:
        client.command("FLUSHALL")
        writers = [pool.submit(write, nodes(cluster)[1], numbers[at::WRITERS], is_done) for at in range(WRITERS)]
        process = subprocess.Popen(command, env=environment)
        try:
            wait_for_progress(0.05)
            cluster.kill(leader := cluster.wait_for_leader())
            wait_for_progress(0.4)
            process.kill()
            process.wait()
            cluster.start(leader)
            output = subprocess.check_output(command, env=environment, text=True, timeout=PATIENCE_S)
        finally:
            is_done.set()
            process.kill()
        assert "Continuing" in output
        expected = {number: value for each in writers for number, value in each.result()[0].items()}
        touched = {number for each in writers for number in each.result()[1]}
        after = fingerprints(cluster, keys)
        assert [number for number in range(keys) if number not in touched and after[number] != before[number]] == []
        assert set(expected.values()) == {b"new", None}
        assert {number: after[number] and client.get(name(number)) for number in expected} == expected
        assert client.command("DBSIZE") == keys - after.count(None)
        print(f"{output}{len(expected):,} acknowledged writes, {len(touched) - len(expected)} of unknown outcome")
