"""Careless readers of the change feed get an error or are disconnected, and cause no election."""

from contextlib import ExitStack

import pytest
import redis

from tests.support.cluster.checkpoints import make_checkpoint
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HANG_S, PATIENT_TIMEOUTS, PRODUCT_TIMEOUTS, eventually

MIB = 1024 * 1024


def terms(cluster):
    return [cluster.info(id)["term"] for id in cluster.ids]


def test_malformed_arguments_get_errors(shared, node):
    client, before = shared.client(node), terms(shared)
    client.mset({"a": 1, "b": 2})
    make_checkpoint(shared)
    snapshot = client.execute_command("CHANGES", 0, "COUNT", 1)[0].decode().rsplit("-", 2)[0]
    huge = "9" * 18
    cursors = ["", "x", "-1", "1.5", "1-", "1-xyz", "$$", b"\xff\r\n", "9" * MIB, huge, f"{huge}-00000000"]
    cursors += ["0-ffffffff", "0-00000000-0-1-0", "0-00000000-1-1-0", f"0-00000000-{huge}-1-0"]
    cursors += [f"{snapshot}-{huge}-0", f"{snapshot}-1-{huge}", f"{snapshot}-0-0"]
    for cursor in cursors:
        with pytest.raises(redis.ResponseError, match=r"^(invalid cursor|DIVERGED|COMPACTED)") as raised:
            client.execute_command("CHANGES", cursor)
        assert len(str(raised.value)) < 1000
    for count in (0, -1, 100_001, 2**63, "9" * MIB, "many"):
        with pytest.raises(redis.ResponseError, match="COUNT must be"):
            client.execute_command("CHANGES", 0, "COUNT", count)
    assert terms(shared) == before


def write_small_entries(client):
    for number in range(200):
        client.set(number, bytes(10_000))


def write_large_values(client):
    transaction = client.pipeline()
    for number in range(3):
        transaction.set(number, bytes(10 * MIB))
    transaction.execute()


def write_many_effects(client):
    client.mset(dict.fromkeys(range(50_000), bytes(200)))


def write_many_elements(client):
    client.rpush("list", *[bytes(50)] * 250_000)


@pytest.mark.slow
@pytest.mark.parametrize("write", [write_small_entries, write_large_values, write_many_effects, write_many_elements])
def test_readers_that_never_read_are_disconnected(make_cluster, write, is_timed):
    budget = {"client_memory_bytes_max": "128MiB", "script_memory_bytes_max": "16MiB"}
    cluster = started(make_cluster(options=budget | (PRODUCT_TIMEOUTS if is_timed else PATIENT_TIMEOUTS)))
    cursor, _ = cluster.client("A").execute_command("CHANGES", "$")
    write(cluster.client(cluster.wait_for_leader()))
    cluster.wait_until_equal()
    leader = cluster.wait_for_leader()
    client, before, peak = cluster.client(leader), terms(cluster), cluster.peak_bytes(leader)

    def some_are_disconnected():
        now, _ = client.execute_command("CHANGES", "$")
        client.incr("probe")
        assert len(client.execute_command("CHANGES", now)[1]) == 1
        return sum(each["name"] == "careless" for each in client.client_list()) <= count - 20

    count = 200 if write is write_small_entries else 50
    with ExitStack() as stack:
        readers = [stack.enter_context(cluster.connect(leader)) for _ in range(count)]
        for reader in readers:
            assert reader.ask(b"CLIENT SETNAME careless\r\n") == b"+OK\r\n"
        for reader in readers:
            reader.send(b"CHANGES %b COUNT 100000\r\n" % cursor * 100)
        eventually(some_are_disconnected, "readers are disconnected", 2 * HANG_S, poll_s=0.2)
    assert client.execute_command("CHANGES", cursor)[1]
    assert terms(cluster) == before
    assert cluster.peak_bytes(leader) - peak < 400 * MIB
