"""Moves a Redis that evicts into a cluster with a declared cache."""

import re
import shlex
from contextlib import ExitStack

import pytest

from kvclient.migration.follow import following
from kvclient.migration.follow.other_writers import Disturbed
from tests.support.cli.running import output_of
from tests.support.cluster.following import Move
from tests.support.cluster.migration import kvclient, nodes, redis_server


@pytest.fixture
def old(tmp_path):
    with redis_server(tmp_path, "--maxmemory", "4mb", "--maxmemory-policy", "allkeys-lru") as server:
        client = server.client()
        for number in range(500):
            client.set(f"cache:{number}", bytes(10_000), ex=3600 * (number % 2) or None)
        client.config_set("maxmemory", "100mb")
        client.rpush("jobs", 1)
        client.set("cache:lock:1", 1)
        yield server


def test_the_printed_setting_removes_the_obstacles_and_the_import_keeps_the_other_keys(old, single):
    output_of("config", "set", "maxmemory", "1MiB", *nodes(single))
    code, found, _ = kvclient("import", old.url, "--check", "--json", *nodes(single))
    assert (code, sorted(found["obstacles"])) == (1, ["eviction", "memory"])
    command = re.search("`kvnode (.*)`", found["obstacles"]["eviction"]["examples"][0]["reason"])[1]
    assert command == "config set cache_keys 'cache:*' cache_exempt_keys '*:lock*'"
    output_of(*shlex.split(command), *nodes(single))
    code, found, _ = kvclient("import", old.url, "--check", "--json", *nodes(single))
    assert [*found["obstacles"]] == ["verify"]
    code, found, _ = kvclient("import", old.url, "--check", "--follow", "--json", *nodes(single))
    assert (code, "will evict some" in str(found["warnings"])) == (0, True), found
    code, _, errors = kvclient("import", old.url, "--json", *nodes(single))
    assert (code, "evicts keys" in errors) == (0, True)
    assert single.client("A").exists("jobs", "cache:lock:1") == 2


def test_follow_takes_no_eviction_for_another_writer(old, single, monkeypatch):
    monkeypatch.setattr(following, "QUIET_S", 0)
    output_of("config", "set", "maxmemory", "1MiB", "cache_keys", "cache:*", *nodes(single))
    with ExitStack() as stack:
        move = Move(old, single.address("A"), stack)
        follower = move.start()
        assert move.finish() == []
        assert single.info("A", "stats")["evicted_keys"] > 100
        move.new("DEL", "jobs")
        with pytest.raises(Disturbed, match="jobs"):
            follower.round()


def test_a_declaration_that_is_wider_than_the_sources_policy_gets_a_warning(old, single):
    old.client().config_set("maxmemory-policy", "volatile-lru")
    output_of("config", "set", "cache_databases", "0", *nodes(single))
    _, found, _ = kvclient("import", old.url, "--check", "--json", *nodes(single))
    assert "keys without a TTL, which the source keeps" in str(found["warnings"])
    output_of("config", "set", "cache_policy", "volatile-lru", *nodes(single))
    _, found, _ = kvclient("import", old.url, "--check", "--json", *nodes(single))
    assert "which the source keeps" not in str(found["warnings"])
