"""Tests that the leader refuses to add data above `maxmemory`, and that everything else keeps working."""

import pytest

from kvclient.cli.status import summary
from kvclient.errors import NotApplied, from_reply
from kvnode.config.config import MIB, ConfigError, load
from tests.support.cli.views import view_of
from tests.support.node.clients import info_fields, script
from tests.support.node.secured import log_in, secured
from tests.support.small_cluster import led_by

OOM = "-OOM command not allowed when used memory > 'maxmemory'."
DISCARDED = f"-EXECABORT Transaction discarded because of: {OOM[1:]}"
LAST_BIT = 2**27 - 1

both_roles = pytest.mark.parametrize("at", ["A", "B"])


def full_cluster():
    """Return a cluster that exceeds its limit, and falls below it when `large` is deleted."""
    cluster = led_by("A", maxmemory=10_000)
    client = cluster.client("A")
    for command in ("SET small 1", "HSET hash a 1 b 2", [b"SET", b"large", b"x" * 20_000]):
        client.ask(command)
    assert client.ask("DBSIZE") == 3
    return cluster


def last_reply(client, *commands):
    client.send(*commands).host.cluster.run(200)
    return client.take()[-1]


def wide_mset(count, value=b"v"):
    return [b"MSET", *(word for number in range(count) for word in (b"k%d" % number, value))]


def text(reply):
    return reply.decode() if isinstance(reply, bytes) else reply


@both_roles
def test_commands_that_add_data_are_refused(at):
    cluster = full_cluster()
    client, log = cluster.client(at), cluster.log("A")
    for command in ("SET k v", "SET small 2", "INCR small", "HSET hash c 3", "SETBIT b 9 1", "COPY small k"):
        assert client.ask(command) == OOM
    assert last_reply(client, wide_mset(5_000)) == OOM
    assert cluster.log("A") == log


@both_roles
def test_reads_deletes_and_expiry_are_never_refused(at):
    cluster = full_cluster()
    client = cluster.client(at)
    assert client.ask("STRLEN large") == 20_000
    assert client.ask("HDEL hash a") == 1
    assert last_reply(client, "MULTI", "HDEL hash b", "EXISTS small", "EXEC") == [1, 1]
    assert last_reply(client, [b"DEL", *(b"k%d" % number for number in range(5_000))]) == 0
    assert client.ask("DEL small") == 1
    assert client.ask("INCR n") == OOM
    assert client.ask("PEXPIRE large 50") == 1
    cluster.run(500)
    assert client.ask("INCR n") == 1


@pytest.mark.parametrize("at", "AB")
@pytest.mark.parametrize("requests", [["CONFIG SET MAXMEMORY 1"], ["MULTI", "CONFIG SET maxmemory 1", "EXEC"]])
def test_config_set_limits_the_cluster_from_any_node_and_through_a_failover(at, requests):
    cluster = led_by("A")
    client = cluster.client(at)
    client.send("SET k v", *requests, "CONFIG GET maxmemory", "INCR n")
    cluster.run(300)
    assert client.take()[-2:] == [[b"maxmemory", b"1"], OOM]
    cluster.crash("A")
    cluster.elect("C")
    cluster.run(200)
    assert cluster.client("B").ask("INCR n") == OOM
    assert cluster.client("B").wait_for("CONFIG SET maxmemory 0") == b"OK"
    assert cluster.client("B").wait_for("INCR n") == 1


def test_a_follower_refuses_a_limit_that_it_cannot_store_and_names_the_command():
    cluster = secured(b"user web on >web-pw ~shop:* &* +@all\n")
    web, admin = log_in(cluster, "B", "web"), log_in(cluster, "B", "admin")
    for client, request in (web, "CONFIG SET maxmemory 1mb"), (admin, "CONFIG SET timeout 5 maxmemory 1mb"):
        assert "`kvnode config set maxmemory 1048576B`" in client.ask(request)
    assert admin.ask("CONFIG GET timeout") == [b"timeout", b"0"]
    assert admin.ask("CONFIG SET timeout 5 maxmemory 0") == b"OK"
    assert "CONFIG SET failed" in admin.ask("CONFIG SET maxmemory lots")


def test_a_member_applies_the_log_beyond_its_own_limit_and_enforces_it_as_leader():
    cluster = led_by("A", cluster_version_max=3)  # From version 4 on, the command would apply to all members.
    cluster.client("B").ask("CONFIG SET maxmemory 1")
    assert [cluster.client("B").ask(f"INCR k{number}") for number in range(3)] == [1, 1, 1]
    cluster.run(500)
    assert info_fields(cluster.client("B"), "memory")["used_memory_dataset"] != "0"
    assert len({info_fields(cluster.client(member), "memory")["used_memory_dataset"] for member in "ABC"}) == 1
    cluster.crash("A")
    cluster.elect("B")
    cluster.run(200)
    assert cluster.client("C").ask("INCR k0") == OOM


@both_roles
def test_a_transaction_that_adds_data_is_refused_before_it_starts(at):
    client = full_cluster().client(at)
    assert last_reply(client, "MULTI", "DEL large", "SET k v", "EXEC") == DISCARDED
    assert client.ask("EXISTS large k") == 1


def test_a_transaction_that_crosses_the_limit_completes():
    client = led_by("A", maxmemory=1_000).client("A")
    commands = "SETBIT a 80000 1", "INCR n", script("return redis.call('INCR', 'n')")
    assert last_reply(client, "MULTI", *commands, "EXEC") == [0, 1, 2]
    assert client.ask("INCR n") == OOM


def test_a_script_is_checked_at_its_first_write():
    client = full_cluster().client("A")
    assert client.ask(script("return redis.call('STRLEN', 'large')")) == 20_000
    assert client.ask(script("redis.call('GET', 'small') return redis.call('INCR', 'n')")).startswith(OOM)
    assert client.ask(script("#!lua\nredis.call('DEL', 'small') return redis.call('INCR', 'n')")) == OOM
    assert client.ask(script("#!lua flags=no-writes\nreturn redis.call('GET', 'small')")) == b"1"
    assert client.ask(script("redis.call('DEL', 'small') return redis.call('INCR', 'n')")) == 1
    assert client.ask(script("#!lua flags=allow-oom\nreturn redis.call('INCR', 'n')")) == 2


@pytest.mark.parametrize(
    "commands",
    [
        ["MULTI", *(f"SETBIT k{number} {LAST_BIT} 1" for number in range(40)), "EXEC"],
        [script(f"for i = 1, 40 do redis.pcall('SETBIT', 'k' .. i, {LAST_BIT}, 1) end")],
        [script("redis.call('SETBIT', 'k', 4e7, 1) for i = 1, 1000 do redis.call('COPY', 'k', 'k' .. i) end")],
        [wide_mset(3_000, b"x" * 7_000)],
        [script(f"for i = 1, 40 do redis.call('SETBIT', 'k', {LAST_BIT}, 1) redis.call('DEL', 'k') end")],
    ],
    ids=["transaction", "script", "copy", "wide", "deleted"],
)
def test_a_command_that_goes_far_beyond_the_limit_is_rolled_back(commands):
    client = led_by("A", maxmemory=MIB, script_time_max_ms=10_000).client("A")
    assert last_reply(client, *commands) == OOM
    assert client.ask("DBSIZE") == 0
    assert info_fields(client, "memory")["used_memory_dataset"] == "0"


def test_padding_that_the_journal_holds_counts_as_uncommitted_data():
    cluster = led_by("A")
    cluster.hold("A>B A>C")
    client = cluster.client("A").send(*[f"SETBIT k {LAST_BIT} 1", "DEL k"] * 10)
    cluster.run(100)
    held = cluster["A"].applier.keyspace.journal.padding_after(0)
    assert 0 < held <= cluster["A"].config.uncommitted_bytes_max + 16 * MIB
    cluster.release("A>B A>C")
    cluster.run(500)
    assert client.take() == [0, 1] * 10


def test_far_above_the_limit_a_script_may_write_only_if_it_frees_more():
    client = led_by("A", value_bytes_max=1_000).client("A")
    for number in range(10):
        client.ask(f"SETBIT k{number} 7000 1")
    client.ask("CONFIG SET maxmemory 1")
    assert client.ask(script("redis.call('DEL', 'k0') return redis.call('INCR', 'deleted')")) == 1
    assert client.ask(script("redis.call('DEL', 'missing') return redis.call('INCR', 'other')")) == OOM


def test_config_set_changes_the_limit():
    client = full_cluster().client("A")
    assert "exceeds maxmemory" in info_fields(client, "raft")["why_no_writes"]
    client.ask("CONFIG SET maxmemory 100mb maxmemory-policy NOEVICTION")
    assert text(client.ask("CONFIG GET maxmemory")[1]) == "104857600"
    assert info_fields(client, "memory")["maxmemory_human"] == "100.00M"
    assert info_fields(client, "raft")["why_no_writes"] == ""
    assert client.ask("INCR n") == 1
    assert "a CONFIG SET of its own" in client.ask("CONFIG SET maxmemory 1 maxmemory-policy allkeys-lru")
    assert client.ask("INCR n") == 2
    client.ask("CONFIG SET maxmemory 1")
    assert client.ask("INCR n") == OOM
    client.ask("CONFIG SET maxmemory 0")
    assert last_reply(client, "MULTI", "INCR n", "EXEC") == [3]


def test_the_setting_is_off_by_default_and_takes_the_units_of_redis():
    assert load({"id": "A"}, {}).maxmemory == 0
    assert load({"id": "A", "maxmemory": "1gb"}, {}).maxmemory == 2**30
    assert load({"id": "A"}, {"KVNODE_MAXMEMORY": "100m"}).maxmemory == 10**8
    with pytest.raises(ConfigError, match="kvnode config set maxmemory_policy volatile-lru"):
        load({"id": "A", "maxmemory_policy": "volatile-lru"}, {})


def test_status_shows_the_usage_and_limits_that_differ():
    leader = {"node": "A", "dataset_bytes": 25 * MIB, "maxmemory_bytes": 100 * MIB}
    usage = "Data: 25.0 MiB of 100.0 MiB maxmemory (25%)."
    assert summary(view_of([leader, leader | {"node": "B"}])) == [usage]
    assert summary(view_of([leader, {"node": "B"}])) == [
        "maxmemory differs between members, and only the leader's applies: A 100.0 MiB, B none. "
        "Set one value with `kvnode config set`.",
        usage,
    ]


@pytest.mark.parametrize("reply", [OOM, DISCARDED])
def test_kvclient_reports_that_the_command_was_not_applied(reply):
    assert type(from_reply(reply[1:])) is NotApplied
