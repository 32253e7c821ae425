"""How a cache is declared, and what the nodes report about it."""

import pytest

from kvclient.cluster.node_info import NodeInfo
from kvnode.config.config import ConfigError, load
from kvnode.diagnosis.memory import NO_LIMIT, cache_warnings, memory_warnings
from kvnode.node.cache.rules import CacheRules
from tests.support.info_fields import parse_info
from tests.support.node.caching import LIMIT, declare, evicted, fill, pipeline, with_cache
from tests.support.node.clients import info, info_fields
from tests.support.node.secured import log_in, secured
from tests.support.small_cluster import led_by


def policies(cluster):
    cluster.run(150)
    return {info_fields(cluster.client(id), "memory")["maxmemory_policy"] for id in "ABC"}


def warnings(cluster):
    cluster.run(1100)
    nodes = [NodeInfo.of(info(cluster, id)) for id in "ABC"]
    return " ".join(memory_warnings(nodes, nodes[0]) + cache_warnings(nodes, nodes[0]))


@pytest.mark.parametrize(
    ("name", "value", "reason"),
    [
        ("cache_databases", "16", "out of range"),
        ("cache_databases", "off", "not the number of a database"),
        ("cache_databases", "1-3", "not the number of a database"),
        ("cache_keys", "*", "use cache_databases"),
        ("cache_keys", "cache:* *:page", "does not start with plain text"),
        ("cache_keys", '["a*", "b*"]', "looks like an array"),
        ("cache_exempt_keys", "lock[0-9*", "unclosed"),
        ("cache_exempt_keys", "lock\\", "backslash"),
        ("maxmemory_policy", "lru", "allkeys-lru"),
        ("cache_policy", "noeviction", "volatile-lru"),
    ],
)
def test_a_bad_value_changes_nothing(name, value, reason):
    cluster = with_cache()
    log = cluster.log("A")
    assert reason in cluster.client("B").ask(
        [b"CONFIG", b"CLUSTERSET", b"timeout", b"9", name.encode(), value.encode()]
    )
    assert cluster.log("A") == log


@pytest.mark.parametrize(("name", "value"), [("cache_keys", "'c:*'"), ("maxmemory_policy", "allkeys-lru")])
def test_a_flag_a_variable_and_a_file_are_refused_with_the_command_to_run(name, value, tmp_path):
    file = tmp_path / "kvnode.toml"
    file.write_text(f'{name} = "{value}"')
    for options, environment, path in (
        ({name: value}, {}, None),
        ({}, {f"KVNODE_{name.upper()}": value}, None),
        ({}, {}, file),
    ):
        with pytest.raises(ConfigError) as raised:
            load({"id": "A", **options}, environment, path)
        assert f"`kvnode config set {name} {value}`" in str(raised.value)
    assert load({"id": "A", "maxmemory_policy": "noeviction"}, {}).maxmemory_policy == "noeviction"


def test_a_narrow_declaration_keeps_the_policy_that_job_libraries_check():
    assert policies(with_cache("cache_databases 15 cache_keys c:*")) == {"noeviction"}


@pytest.mark.parametrize("at", "AB")
@pytest.mark.parametrize(
    ("declaration", "inside", "outside"),
    [
        ("", "allkeys-lru", "noeviction"),
        ("cache_policy volatile-ttl", "volatile-ttl", "noeviction"),
        ("maxmemory_policy volatile-lru", "allkeys-lru", "volatile-lru"),
        ("maxmemory_policy allkeys-lfu cache_policy volatile-lru", "allkeys-lfu", "allkeys-lfu"),
    ],
)
def test_a_client_is_told_the_policy_of_its_database(at, declaration, inside, outside):
    client = with_cache(f"cache_databases 0,15 {declaration}").client(at)
    for db, policy in (0, inside), (1, outside), (15, inside):
        _, text, pair = pipeline(client, [f"SELECT {db}", "INFO memory", "CONFIG GET maxmemory-policy"])
        assert (parse_info(text)["maxmemory_policy"], pair[1].decode()) == (policy, policy)


def test_released_tools_do_not_take_the_policy_of_database_0_for_that_of_the_cluster():
    client = with_cache("cache_databases 0").client("A")
    client.ask("CLIENT SETINFO LIB-NAME kvclient")
    assert CacheRules(info_fields(client, "memory")).databases == {0}


@pytest.mark.parametrize("at", "AB")
def test_config_set_logs_the_policy(at):
    cluster = led_by("A", maxmemory=LIMIT)
    client = cluster.client(at)
    assert "must be one of" in client.ask("CONFIG SET maxmemory-policy lru")
    assert "kvnode config set" in client.ask("CONFIG SET cache_keys c:*")
    for policy in b"allkeys-lru", b"noeviction":
        assert client.ask([b"CONFIG", b"SET", b"maxmemory-policy", policy.upper()]) == b"OK"
        assert client.wait_for("CONFIG GET maxmemory-policy")[1] == policy
        assert policies(cluster) == {policy.decode()}
    assert pipeline(client, ["MULTI", "CONFIG SET maxmemory-policy allkeys-lru", "EXEC"])[-1] == [b"OK"]
    fill(client)
    assert evicted(cluster)


@pytest.mark.parametrize("rules", ["+config +multi +exec", "~shop:* &* +@all"])
def test_only_a_user_with_all_rights_changes_the_policy_or_sees_the_preview(rules):
    client = log_in(secured(f"user web on >web-pw {rules}\n".encode()), "A", "web")
    assert client.ask("CONFIG SET maxmemory-policy allkeys-lru").startswith("-NOPERM")
    assert "NOPERM" in str(pipeline(client, ["MULTI", "CONFIG SET maxmemory-policy allkeys-lru", "EXEC"]))
    assert client.ask("CONFIG CACHEKEYS 0 cache_databases 0").startswith("-NOPERM")
    assert client.ask("CONFIG SET maxmemory-policy noeviction") == b"OK"


def test_only_a_user_with_all_rights_lowers_the_limit_of_a_cache():
    cluster = secured(b"user web on >web-pw ~shop:* &* +@all\nuser root on >root-pw ~* &* +@all\n")
    web, root = log_in(cluster, "A", "web"), log_in(cluster, "A", "root")
    assert pipeline(web, ["CONFIG SET maxmemory 100", "CONFIG SET maxmemory 0"]) == [b"OK"] * 2
    assert root.wait_for("CONFIG CLUSTERSET cache_databases 1") == b"OK"
    cluster.run(150)
    assert web.ask("CONFIG SET maxmemory 1gb").startswith("-NOPERM")
    assert root.ask("CONFIG SET maxmemory 1gb") == b"OK"
    for requests in ["CONFIG SET timeout 5 MAXMEMORY 100"], ["MULTI", "CONFIG SET maxmemory 100", "EXEC"]:
        assert "NOPERM" in str(pipeline(web, requests))
    assert web.ask("CONFIG GET maxmemory")[1] == b"%d" % 2**30
    assert pipeline(web, ["CONFIG SET maxmemory 2gb", "CONFIG SET maxmemory 0"]) == [b"OK"] * 2


def test_cache_policy_is_not_logged_while_a_member_may_ignore_it():
    cluster = led_by("A", cluster_version_max=5)
    client = cluster.client("B")
    assert "upgrade finish" in client.wait_for("CONFIG CLUSTERSET cache_databases 0 cache_policy volatile-lru")
    assert client.wait_for("CONFIG CLUSTERUNSET cache_databases cache_policy") == b"OK"
    assert "cache_policy" not in str(cluster.log("A"))


def test_no_cache_is_declared_while_a_rollback_is_possible():
    client = led_by("A", cluster_version_max=4).client("B")
    for request in "CONFIG CLUSTERSET cache_databases 0", "CONFIG SET maxmemory-policy allkeys-lru":
        assert "kvnode upgrade finish" in client.wait_for(request)
    for request in "CONFIG CLUSTERSET maxmemory_policy noeviction", "CONFIG SET maxmemory-policy noeviction":
        assert client.wait_for(request) == b"OK"


def test_the_memory_warning_discounts_the_cache():
    cluster = with_cache()
    fill(cluster.client("A"))
    assert warnings(cluster) == ""
    fill(cluster.client("A"), "kept", 81)
    assert warnings(cluster).startswith("The data outside the cache takes 93%")
    assert "`kvnode usage`" in warnings(cluster)
    declare(cluster, "maxmemory 0")
    assert warnings(cluster) == NO_LIMIT


def test_a_blocking_pop_of_a_cache_key_is_reported_until_the_key_is_exempt():
    cluster = with_cache()
    cluster.client("B").send("BLPOP jobs 0")
    assert warnings(cluster) == ""
    declare(cluster, "cache_databases 0")
    assert cluster.client("C").wait_for("BLPOP jobs 0.01") is None
    assert warnings(cluster).startswith("Clients of B, C wait for queues that are declared as cache")
    declare(cluster, "cache_exempt_keys jobs")
    assert warnings(cluster) == ""
