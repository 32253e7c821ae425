"""What scripts see of their cluster: INFO, PUBSUB, Valkey's `server` and the reported version."""

import pytest

from kvnode.store.commands.keys.dumps import encode_payload
from tests.support.node.secured import log_in, secured
from tests.support.small_cluster import led_by

at_any_node = pytest.mark.parametrize("id", "AB", ids=["leader", "follower"])
VALKEY_LIBRARY = b"#!lua name=v\nserver.register_function('v', function() return server.call('INCR', 'n') end)"


def call(request):
    return [b"EVAL_RO", b"return redis.pcall(unpack(ARGV))", b"0", *request.encode().split()]


def evaluate(client, source):
    return client.ask([b"EVAL", source.encode(), b"0"])


@at_any_node
def test_a_script_counts_the_subscribers_of_all_nodes(id):
    cluster = led_by("A")
    client, subscribers = cluster.client(id), [cluster.client(each) for each in "ABC"]
    for subscriber in subscribers:
        subscriber.send("SUBSCRIBE news", "PSUBSCRIBE n*", "SSUBSCRIBE shard")
    cluster.settle()
    assert client.ask(call("PUBSUB NUMSUB news other")) == [b"news", 3, b"other", 0]
    assert client.ask(call("PUBSUB SHARDNUMSUB shard")) == [b"shard", 3]
    assert client.ask(call("PUBSUB NUMPAT")) == 1
    assert client.ask(call("PUBSUB CHANNELS n*")) == [b"news"]
    assert client.ask(call("PUBSUB SHARDCHANNELS")) == [b"shard"]
    assert "wrong number of arguments" in client.ask(call("PUBSUB CHANNELS a b"))
    subscribers[2].close()
    cluster.elect("C")
    assert client.wait_for(call("PUBSUB NUMSUB news")) == [b"news", 2]


@at_any_node
def test_info_describes_the_leader_and_counts_the_scripts_own_writes(id):
    client = led_by("A").client(id)
    text = evaluate(client, "redis.call('SET', 'k', 1, 'EX', 9) return redis.call('INFO', 'everything')")
    assert all(field in text for field in (b"role:master", b"node:A", b"db0:keys=1,expires=1"))
    assert evaluate(client, "redis.setresp(3) return redis.call('INFO').verbatim_string.format") == b"txt"


def test_info_does_not_reveal_an_uncommitted_key():
    cluster = led_by("A")
    cluster.stop_disk("B", "C")
    cluster.client("A").send("SET k v")
    cluster.settle()
    reader = cluster.client("A").send(call("INFO keyspace"))
    cluster.run(10)
    assert reader.take() == []
    cluster.start_disk("B", "C")
    cluster.run(10)
    assert b"keys=1" in reader.take()[0]


@at_any_node
def test_the_callers_permissions_apply(id):
    cluster = secured(b"user counts on >counts-pw +eval_ro +pubsub|numsub\nuser looks on >looks-pw +eval_ro +info\n")
    counts, looks = log_in(cluster, id, "counts"), log_in(cluster, id, "looks")
    assert counts.ask(call("PUBSUB NUMSUB a")) == [b"a", 0]
    assert b"backup_allowed:0" in looks.ask(call("INFO"))
    for client, request in (counts, "INFO"), (counts, "PUBSUB CHANNELS"), (looks, "PUBSUB NUMSUB a"):
        assert "can't run this command" in client.ask(call(request))


def test_server_and_the_new_version_appear_when_every_member_has_them():
    cluster = led_by("A", cluster_version_max=3)
    client, version = cluster.client("B"), "return {redis.REDIS_VERSION, redis.REDIS_VERSION_NUM}"
    assert "needs cluster version 4" in client.ask([b"FUNCTION", b"LOAD", VALKEY_LIBRARY])
    assert "needs cluster version 4" in evaluate(client, "return server.call('PING')")
    assert evaluate(client, version) == [b"7.0.15", 0x07000F]
    assert client.ask([b"FUNCTION", b"LOAD", b"#!lua name=o\nredis.register_function('o', function() return 1 end)"])
    assert client.ask("FCALL o 0") == 1
    cluster.client("A").ask("UPGRADE")
    cluster.run_until(lambda: cluster["A"].applier.keyspace.version >= 4)
    assert evaluate(client, version) == [b"7.4.7", 0x070407]
    assert client.ask([b"FUNCTION", b"LOAD", VALKEY_LIBRARY]) == b"v"
    assert [client.ask("FCALL o 0"), client.ask("FCALL v 0")] == [1, 1]
    cluster.elect("C")
    assert client.wait_for("FCALL v 0") == 2


@pytest.mark.parametrize("version", [3, 4])
def test_a_script_that_defines_or_tests_server_works_at_both_versions(version):
    client = led_by("A", "A", cluster_version_max=version).client("A")
    for source in (
        "local server = {} server.n = 1 return server.n",
        "local api = rawget(_G, 'server') or redis return api.call('SETNX', 'k', 1)",
        "local ok, api = pcall(function() return server end) return not ok or api.VALKEY_VERSION_NUM < 0x080000",
        "return redis.SERVER_NAME == nil and redis.VALKEY_VERSION == nil",
        "return not pcall(function() server.call = nil end)",
    ):
        assert evaluate(client, source) == 1, source


def test_only_a_stored_library_may_have_a_backslash_in_its_name():
    cluster = led_by("A")
    client, source = cluster.client("B"), b"#!lua name=a\\b\nredis.register_function('f', function() return 1 end)"
    assert client.ask([b"FUNCTION", b"LOAD", source]).startswith("-ERR Library names can only contain letters")
    assert client.ask([b"FUNCTION", b"RESTORE", encode_payload("functions", [source])]) == b"OK"
    assert client.ask([b"FUNCTION", b"LOAD", b"REPLACE", source]) == b"ab"
    cluster.elect("C")
    assert client.wait_for("FCALL f 0") == 1
