"""`kvclient import --check` predicts what a real import and the application will meet."""

from __future__ import annotations

import re
import shutil
import subprocess
from contextlib import closing

import pytest
import redis

from kvclient.migration.check.capabilities import of_cluster, of_this_release
from kvclient.migration.check.readiness import Readiness
from kvclient.migration.pieces import Report
from kvclient.migration.reading.server_source import ServerSource
from kvclient.migration.servers.connection import Endpoint
from kvclient.migration.servers.server import Server
from kvclient.nodes import Node
from kvnode.scripting.source import CODE_BYTES_MAX, NAME_BYTES_MAX
from kvnode.store.commands.functions import BYTES_MAX, LIBRARIES_MAX
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HOST, eventually
from tests.support.cluster.migration import FAR_MS, fill, kvclient, library, nodes, redis_server

MODULE = """
typedef long (*Call)(void *, ...);
static int (*find)(const char *, Call *);
static long type;
static Call api(const char *name) { Call call; find(name, &call); return call; }
static int create(void *context, void **arguments, int count) {
    void *key = (void *)api("RedisModule_OpenKey")(context, arguments[1], 3);
    api("RedisModule_ModuleTypeSetValue")(key, type, &type);
    api("RedisModule_CloseKey")(key);
    return api("RedisModule_ReplyWithNull")(context);
}
int RedisModule_OnLoad(void **context) {
    static long methods[32] = {1};
    find = context[0];
    api("RedisModule_SetModuleAttribs")(context, "toy", 1, 1);
    type = api("RedisModule_CreateDataType")(context, "toy-value", 0, methods);
    return api("RedisModule_CreateCommand")(context, "toy.new", create, "write", 1, 1, 1);
}
"""


@pytest.fixture
def old(tmp_path):
    with redis_server(tmp_path, "--databases", "20") as server:
        yield server


def check(source, *options):
    code, found, errors = kvclient("import", source, "--check", "--json", *options)
    assert (code, errors) == (0 if found and found["ok"] else 1, "")
    return found


def test_an_ordinary_server_and_its_file_pass_without_a_cluster(old, tmp_path):
    fill(old)
    old.client().execute_command("PFADD", "visitors", "ann")
    old.client().execute_command("GEOADD", "places", 13.4, 52.5, "Berlin")
    code, output, _ = kvclient("import", old.url, "--check")
    assert (code, output.splitlines()[-1], "Warning" in output) == (0, "No obstacle was found.", False), output
    old.client().execute_command("SAVE")
    found = check(tmp_path / "dump.rdb")
    assert (found["ok"], found["dataset_bytes"]) == (True, check(old.url)["dataset_bytes"])
    assert "a file does not show" in found["warnings"][0]


def test_a_cluster_lists_the_commands_of_this_release(shared):
    with Server(Endpoint("the cluster", (Node(*shared.address("A")),), is_remote=False)) as cluster:
        assert of_cluster(cluster, Report(pytest.fail)).commands == of_this_release().commands


def test_missing_commands_are_obstacles_unless_they_are_for_administration(make_cluster, old):
    for command in ("SWAPDB 0 1", "SWAPDB 0 1", "MEMORY DOCTOR", "MEMORY PURGE", "PFADD visitors ann"):
        old.client().execute_command(*command.split())
    with pytest.raises(redis.ResponseError):
        old.client().execute_command("SWAPDB", 0, 99)
    found = check(old.url)
    assert (found["ok"], found["missing_commands"]) == (False, {"SWAPDB": 2})
    assert "lacks MEMORY DOCTOR, MEMORY PURGE," in found["warnings"][0]
    held_back = started(make_cluster("A", {"cluster_version_max": 2}))
    assert check(old.url, *nodes(held_back))["missing_commands"] == {"SWAPDB": 2, "PFADD": 1}


def test_unprotected_queues_are_named_even_if_they_are_empty(make_cluster, old):
    for key in ("celery", "queue:default", "backlog"):
        old.client().execute_command("RPUSH", key, *range(2_000))
    assert check(old.url)["warnings"] == []
    pops = [
        ("BRPOP", "myapp:queue:default", 0.1),
        ("bzmpop", 0.1, 1, b'a "\xff', "MIN"),
        ("BRPOP", "celery", "celery:3", "celery:6", "celery:9", 0.1),
    ]
    settings = {"redeliver_extra_keys": "myapp:* backlog", "redeliver_exempt_keys": r"a\x20\x22\xff"}
    prepared = started(make_cluster("A", settings))
    with closing(redis.Redis.from_url(old.url)) as client:
        worker = client.connection_pool.get_connection()
        worker.send_packed_command(worker.pack_commands(pops * 1_000))
        worker.read_response()
        idle = client.connection_pool.get_connection()
        idle.send_packed_command(idle.pack_commands([("CLIENT", "INFO"), ("BLPOP", "forever", 0)]))
        address = re.search(r" addr=(\S+)", str(idle.read_response()))[1]
        found = check(old.url)
        assert f"the clients at {address} were already blocked" in found["warnings"][-1]
        idle.disconnect()
        assert found["unprotected_queues"] == [r"a\x20\x22\xff", "myapp:queue:default"]
        assert (found["ok"], found["possible_queues"]) == (True, ["backlog"])
        assert "myapp:queue:default. With `kvnode config set`, add job queues" in found["warnings"][0]
        assert check(old.url, *nodes(prepared))["warnings"] == []
        old.client().execute_command("ACL", "SETUSER", "default", "-monitor")
        assert "MONITOR is denied" in check(old.url)["warnings"][-1]


def test_the_registered_queues_of_a_library_with_a_prefix_are_not_named(old):
    with closing(redis.Redis(HOST, old.port, db=3)) as client:
        client.sadd("shop:workers", "shop:worker:1"), client.sadd("shop:workers:empty", "shop:worker:1")
        client.sadd("shop:queues", "shop:queue:full")
        client.rpush("shop:queue:full", "job"), client.rpush("shop:queue:spare", "token")
        worker = client.connection_pool.get_connection()
        pops = [("BLPOP", "shop:queue:empty", 0.1), ("BLPOP", "shop:queue:tokens", 0.1)]
        worker.send_packed_command(worker.pack_commands(pops * 1_000))
        worker.read_response()
        found = check(old.url)
    assert (found["unprotected_queues"], found["possible_queues"]) == (["shop:queue:tokens"], ["shop:queue:spare"])


def test_eviction_is_an_obstacle_once_it_has_happened(old):
    do = old.client().execute_command
    do("CONFIG", "SET", "maxmemory", "4mb", "maxmemory-policy", "allkeys-lru")
    found = check(old.url)
    assert (found["ok"], "may evict" in found["warnings"][0]) == (True, True)
    for number in range(100):
        do("SET", number, bytes(100_000))
    assert list(check(old.url)["obstacles"]) == ["eviction"]


@pytest.mark.skipif(shutil.which("cc") is None, reason="no C compiler is installed")
def test_a_module_is_an_obstacle_once_it_is_used(tmp_path):
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", tmp_path / "toy.so"], input=MODULE.encode(), check=True)
    with redis_server(tmp_path, "--loadmodule", tmp_path / "toy.so") as old:
        found = check(old.url)
        assert (found["ok"], "modules (toy)" in found["warnings"][0]) == (True, True)
        for number in range(7):
            old.client().execute_command("TOY.NEW", number)
        code, output, _ = kvclient("import", old.url, "--check")
    assert (code, output.count("belongs to a module")) == (1, 5)
    assert all(text in output for text in ("lacks TOY.NEW (7 calls)", "and 2 more", "cannot move as it is"))


def test_a_field_ttl_is_an_obstacle_only_beyond_the_limit(tmp_path):
    with redis_server(tmp_path, name="valkey-server") as old:
        old.client().execute_command("HSET", "k", "f", "v")
        assert [check(old.url)["ok"] for _ in range(2)] == [True, True]
        old.client().execute_command("HPEXPIREAT", "k", FAR_MS, "FIELDS", 1, "f")
        assert check(old.url)["ok"]
        old.client().execute_command("HPEXPIREAT", "k", 2**46, "FIELDS", 1, "f")
        assert list(check(old.url)["obstacles"]) == ["limits"]


def test_the_keys_above_the_limits_are_those_that_an_import_refuses(make_cluster, old):
    cluster = started(make_cluster("A", {"key_bytes_max": 100, "value_bytes_max": 2000}))
    do = old.client().execute_command
    for more in (0, 1):
        do("MSET", "k" * (100 + more), "v", f"string{more}", bytes(2000 + more))
        do("HSET", f"hash{more}", bytes(2000), bytes(2000 + more))
        do("XADD", f"stream{more}", "*", "f", bytes(1999 + more))
        do("XGROUP", "CREATE", f"group{more}", "g" * (1024 + more), "$", "MKSTREAM")
    limits = check(old.url, *nodes(cluster))["obstacles"]["limits"]
    assert (limits["count"], cluster.client("A").dbsize()) == (5, 0)
    refused = re.findall(r'key "(\w+)"', kvclient("import", old.url, *nodes(cluster))[2])
    assert {each["key"] for each in limits["examples"]} == set(refused)

    cluster.client("A").config_set("maxmemory", 20_000)
    old.client(16).execute_command("SET", "far", "v")
    obstacles = check(old.url, *nodes(cluster))["obstacles"]
    assert {kind: each["count"] for kind, each in obstacles.items()} == {"limits": 6, "memory": 1, "follow": 1}


def test_a_source_that_hides_the_commands_of_its_application_does_not_pass(old, tmp_path):
    old.client().execute_command("CONFIG", "SET", "repl-diskless-sync-delay", 0)
    with redis_server(tmp_path, "--replicaof", HOST, str(old.port)) as replica:
        eventually(lambda: b"link_status:up" in replica.client().execute_command("INFO"), "the replica is in sync")
        assert check(replica.url)["unchecked"] == ["commands"]
    assert check(old.url)["ok"]
    old.client().execute_command("ACL", "SETUSER", "default", "-info")
    found = check(old.url)
    assert (found["ok"], found["unchecked"]) == (False, ["commands", "eviction"])


def test_a_queue_that_is_drained_meanwhile_is_estimated_from_its_start(old):
    def draining(pieces):
        for piece in pieces:
            yield piece
            old.client().execute_command("DEL", "q")

    old.client().execute_command("RPUSH", "q", *["job"] * 3000)
    expected, found = check(old.url)["dataset_bytes"], Readiness(None)
    with Server(Endpoint("Redis", (Node(HOST, old.port),))) as server:
        items = ServerSource(server).read(None, found.report)
        found.examine_keys(item._replace(pieces=draining(item.pieces)) for item in items)
    assert (found.obstacles, found.dataset_bytes) == ({}, expected)


@pytest.mark.parametrize(
    "commands",
    [
        "SET {key}:{n} value{n}",
        "SET {key}:{n} value{n} EX 1000",
        "RPUSH {key} element{n}",
        "SADD {key} member{n}",
        "HSET {key} field{n} value{n}",
        "ZADD {key} {n} member{n}",
        "XADD {key} * field value{n}; XREADGROUP GROUP g ann STREAMS {key} >",
    ],
)
def test_the_memory_estimate_agrees_with_a_real_import(shared, old, commands):
    pipeline = old.client().pipeline(transaction=False)
    for key, length in [("large", 1500), *((f"small{number}", 1 + number % 6) for number in range(500))]:
        if "XADD" in commands:
            pipeline.execute_command("XGROUP", "CREATE", key, "g", "$", "MKSTREAM")
        for command in ";".join(commands.format(key=key, n=n) for n in range(length)).split(";"):
            pipeline.execute_command(*command.split())
    pipeline.execute()
    assert kvclient("import", old.url, *nodes(shared))[0] == 0
    used = shared.info(shared.wait_for_leader(), "memory")["used_memory_dataset"]
    assert check(old.url)["dataset_bytes"] == pytest.approx(int(used), rel=0.01)


def test_a_library_that_is_too_large_is_an_obstacle(old):
    old.client().execute_command("FUNCTION", "LOAD", library("big", 1).ljust(1_100_000))
    assert "library big: its code has 1,100,000 bytes" in check(old.url)["obstacles"]["limits"]["examples"][0]["reason"]


@pytest.mark.parametrize("excess", [0, 1])
def test_the_limits_of_libraries_are_those_of_kvnode(excess):
    for libraries in (
        {"a": bytes(CODE_BYTES_MAX + excess)},
        {"a" * (NAME_BYTES_MAX + excess): b""},
        dict.fromkeys(map(str, range(LIBRARIES_MAX + excess)), b""),
        dict.fromkeys(map(str, range(32)), bytes(BYTES_MAX // 32 + excess)),
    ):
        (found := Readiness(None)).examine_libraries(libraries)
        assert list(found.obstacles) == ["limits"] * excess
