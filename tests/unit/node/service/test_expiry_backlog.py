"""Expiry keeps up with writes, and a backlog of expired data makes commands wait rather than fail."""

from itertools import count

import pytest

from kvnode.node import turn
from kvnode.node.service import active_expiry
from kvnode.store import field_expiry
from kvnode.store.execution.spec import ARGUMENTS_PER_SLICE
from tests.support.small_cluster import led_by

SLICE = 4
TURN_COMMANDS = 50
WRITES = {
    "keys": "SET {} v PX {}",
    "hashes": "HSETEX {} PX {} FIELDS 1 f v",
    "fields": "HSETEX h PX {1} FIELDS 1 {0} v",
}


@pytest.fixture(autouse=True)
def small_slices(monkeypatch):
    monkeypatch.setattr(active_expiry, "EXPIRED_KEYS_MAX", SLICE)
    monkeypatch.setattr(field_expiry, "FIELDS_PER_SLICE", SLICE)


@pytest.fixture
def no_credit(monkeypatch):
    """A wide command would otherwise earn enough to end a small backlog at once."""
    monkeypatch.setattr(active_expiry, "CREDIT_MAX", 0)


def held(cluster):
    keyspace = cluster["A"].applier.keyspace
    return len(keyspace) + keyspace.lookup(b"h").count


def with_a_live_field(**settings):
    cluster = led_by("A", **settings)
    assert cluster.client("A").wait_for("HSETEX h FIELDS 1 live v") == 1
    return cluster


def run_full_turns(cluster, writer, requests, turns):
    for _ in range(turns):
        writer.send(*[next(requests) for _ in range(TURN_COMMANDS)])
        cluster.now_ms += 20
        cluster._step()


@pytest.mark.parametrize("kind", WRITES)
def test_expiry_keeps_up_with_a_client_that_fills_every_turn(kind, monkeypatch):
    monkeypatch.setattr(turn, "COMMANDS_PER_TURN", TURN_COMMANDS)
    monkeypatch.setattr(field_expiry, "KEY_COST", 0)
    cluster = with_a_live_field()
    writer, requests = cluster.client("A"), (WRITES[kind].format(number, 30) for number in count())
    run_full_turns(cluster, writer, requests, 30)
    readers = [cluster.client(at).send(read) for at in "AB" for read in ("SCAN 0", "HGETALL h")]
    run_full_turns(cluster, writer, requests, 40)
    assert len(writer.take()) > 25 * TURN_COMMANDS
    assert held(cluster) < 3 * TURN_COMMANDS
    assert [type(reply) for reader in readers for reply in reader.take()] == [list] * 4


def test_a_mass_expiry_shares_the_turns_with_clients_and_keeps_them_short(monkeypatch):
    monkeypatch.setattr(turn, "COMMANDS_PER_TURN", TURN_COMMANDS)
    cluster = with_a_live_field()
    cluster.client("A").send(*[f"SET {number} v PX 10" for number in range(40 * TURN_COMMANDS)])
    cluster.settle()
    writer, other, deleted = cluster.client("A"), cluster.client("A"), []
    for number in range(30):
        assert len(other.send("PING").replies) >= number - 1
        before = held(cluster)
        run_full_turns(cluster, writer, ("SET k v" for _ in count()), 1)
        deleted.append(before - held(cluster))
    assert max(deleted) <= TURN_COMMANDS + 3 * SLICE
    assert sum(deleted) > 20 * TURN_COMMANDS
    assert len(writer.take()) > 5 * TURN_COMMANDS


def test_a_command_that_waits_for_expiry_runs_before_writers_cause_the_next_backlog(monkeypatch):
    monkeypatch.setattr(turn, "COMMANDS_PER_TURN", TURN_COMMANDS)
    cluster = with_a_live_field()
    cluster.client("A").send(*[f"SET {number} v PX 1" for number in range(4 * TURN_COMMANDS)])
    cluster.settle()
    reader = cluster.client("A").send([b"EVAL", b"return redis.call('KEYS', '*')", b"0"])
    writers = [cluster.client("A") for _ in range(TURN_COMMANDS // 2)]
    for number in range(30):
        for writer in writers:
            writer.send(*[f"SET {number}:{writer.id}:{each} v PX 1" for each in range(4)])
        cluster.now_ms += 2
        cluster._step()
    assert reader.take() == [[b"h"]]


def with_a_backlog(kind="keys", database=0):
    """Return a cluster that needs more than the request timeout to delete its expired data."""
    cluster = with_a_live_field(batch_bytes_max=1024, request_timeout_ms=1000)
    writes = [WRITES[kind].format(f"{number:0200}", 20) for number in range(250)]
    cluster.client("A").send(f"SELECT {database}", "HSET h live v", *writes)
    cluster.settle()
    cluster.slow_disk(60, *"ABC")
    cluster.run(100)
    return cluster


def limit_memory(cluster, size=2000):
    cluster["A"].applier.evaluation.memory_limit.bytes_max = size


def last_reply(cluster, client, *requests):
    client.send(*requests)
    cluster.run_until(lambda: len(client.replies) == len(requests))
    return client.take()[-1]


GROWING = {
    "command": (["INCR n"], 1),
    "wide command": (["MSET" + " n 1" * ARGUMENTS_PER_SLICE], b"OK"),
    "transaction": (["WATCH n", "MULTI", "INCR n", "EXEC"], [1]),
    "wide transaction": (["WATCH n", "MULTI", "INCR n", "DEL" + " x" * ARGUMENTS_PER_SLICE, "EXEC"], [1, 0]),
    "script": ([[b"EVAL", b"return redis.pcall('INCR', 'n')", b"0"]], 1),
    "script with a shebang": ([[b"EVAL", b"#!lua\nreturn redis.call('INCR', 'n')", b"0"]], 1),
}


@pytest.mark.parametrize("at", ["A", "B"])
@pytest.mark.parametrize("name", GROWING)
def test_expired_keys_are_deleted_before_a_write_is_refused(name, at, no_credit):
    cluster, (requests, reply) = with_a_backlog(), GROWING[name]
    limit_memory(cluster)
    assert last_reply(cluster, cluster.client(at), *requests) == reply
    assert cluster.local("A", "n") == b"1"


@pytest.mark.parametrize("kind", WRITES)
def test_expired_data_in_another_database_is_deleted_before_a_write_is_refused(kind):
    cluster = with_a_backlog(kind, database=3)
    limit_memory(cluster)
    assert cluster["A"].applier.keyspace.memory > 20_000
    assert last_reply(cluster, cluster.client("B"), "INCR n") == 1


def test_expired_keys_are_deleted_before_a_script_is_aborted_for_its_overshoot():
    cluster = with_a_backlog()
    limit_memory(cluster)
    cluster["A"].applier.keyspace.limits.value_bytes_max = 1000
    script = b"redis.call('DEL', 'x') return redis.call('INCR', 'n')"
    assert last_reply(cluster, cluster.client("A"), [b"EVAL", script, b"0"]) == 1


@pytest.mark.parametrize("name", GROWING)
def test_a_write_is_refused_if_the_live_data_exceeds_the_limit(name):
    cluster = with_a_backlog()
    limit_memory(cluster, 1)
    assert "OOM" in last_reply(cluster, cluster.client("A"), *GROWING[name][0])
    assert held(cluster) == 2


@pytest.mark.parametrize("name", ["transaction", "wide transaction"])
def test_a_transaction_that_waits_for_expiry_still_watches_its_keys(name, no_credit):
    cluster = with_a_backlog()
    limit_memory(cluster)
    client = cluster.client("A").send("WATCH h", *GROWING[name][0])
    cluster.run(300)
    cluster.client("A").send("DEL h")
    cluster.run(3000)
    assert client.take()[-1] is None


def test_a_long_transaction_that_waits_for_expiry_is_applied_once(no_credit):
    cluster = with_a_backlog("fields")
    requests = "MULTI", "INCR n", "DEL" + " x" * ARGUMENTS_PER_SLICE, "HKEYS h", "EXEC"
    assert last_reply(cluster, cluster.client("A"), *requests) == [1, 0, [b"live"]]
    assert b"cmdstat_exec:calls=1," in cluster.client("A").ask("INFO commandstats")


@pytest.mark.parametrize("at", ["A", "B"])
def test_listings_do_not_time_out_while_expiry_advances(at):
    cluster = with_a_backlog()
    expected = {"KEYS *": [b"h"], "KEYS h*": [b"h"], "RANGE - +": [b"h", None], "RANDOMKEY": b"h"}
    clients = {command: cluster.client(at).send(command) for command in expected}
    cluster.run(1200)
    assert held(cluster) > 2
    cluster.run(3000)
    assert {command: client.take()[0] for command, client in clients.items()} == expected


@pytest.mark.parametrize("at", ["A", "B"])
def test_scan_returns_empty_pages_until_the_expired_keys_are_deleted(at):
    cluster = with_a_backlog()
    client = cluster.client(at)
    cursor, keys = client.wait_for("SCAN 0")
    assert held(cluster) > 100
    while cursor != b"0":
        assert keys == []
        cursor, keys = client.wait_for([b"SCAN", cursor])
    assert keys == [b"h"]


def test_a_script_that_lists_keys_leaves_the_backlog_to_active_expiry():
    cluster = with_a_backlog()
    assert last_reply(cluster, cluster.client("B"), [b"EVAL", b"return redis.call('KEYS', '*')", b"0"]) == [b"h"]
    assert cluster.log("A")[-1][0] == "DEL"


@pytest.mark.parametrize("at", ["A", "B"])
@pytest.mark.parametrize("command", ["SET k v", "KEYS *"])
def test_a_command_times_out_once_expiry_stops_advancing(command, at):
    cluster = with_a_backlog()
    limit_memory(cluster)
    client = cluster.client(at).send(command)
    cluster.run(200)
    cluster.stop_disk(*"ABC")
    cluster.run(3000)
    assert client.take()[0].startswith(("-CLUSTERDOWN", "-UNKNOWN"))
