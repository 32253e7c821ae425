"""Which cache keys are evicted first under each policy."""

import pytest

from kvnode.node.service import eviction
from tests.support.node.caching import declare, fill, memory, pipeline, with_cache

NO_LIMIT_YET = 10**9


def names(prefix, count):
    return " ".join(f"{prefix}{number:06}" for number in range(count))


def read(client, prefix, count, step=100):
    """Return how many of the keys are missing."""
    keys = names(prefix, count).split()
    replies = pipeline(client, [f"MGET {' '.join(keys[at : at + step])}" for at in range(0, count, step)])
    return sum(values.count(None) for values in replies)


@pytest.mark.parametrize(
    ("declaration", "db", "step"),
    [("maxmemory_policy allkeys-lru", 1, 100), ("cache_keys c:*", 0, 100), ("cache_databases 0", 0, 5000)],
    ids=["a database of their own", "a prefix of their own", "one wide MGET"],
)
@pytest.mark.parametrize("patience", [64, eviction.PATIENCE_MAX])
def test_unread_pages_go_before_busy_logins(declaration, db, step, patience, monkeypatch):
    monkeypatch.setattr(eviction, "PATIENCE_MAX", patience)
    cluster = with_cache(declaration, NO_LIMIT_YET, ids="A")
    logins, pages = cluster.client("A"), cluster.client("A")
    pages.ask(f"SELECT {db}")
    fill(logins, "c:login", 2100, 10)
    fill(pages, "c:page", 800)
    assert read(logins, "c:login", 2100, step) == 0
    declare(cluster, f"maxmemory {memory(cluster)}")
    for round in range(15):
        fill(pages, f"c:page{round}:", 200)
        assert read(logins, "c:login", 2100, step) == 0


def test_pages_that_were_popular_before_the_limit_was_reached_go_before_busy_logins():
    cluster = with_cache("maxmemory_policy allkeys-lru", 0, ids="A")
    logins, pages = cluster.client("A"), cluster.client("A")
    pages.ask("SELECT 1")
    fill(logins, "login", 1900, 10)
    fill(pages, "page", 800)
    assert read(pages, "page", 800) == read(logins, "login", 1900) == read(logins, "login", 1900) == 0
    declare(cluster, f"maxmemory {memory(cluster)}")
    fill(pages, "new", 200)
    assert read(logins, "login", 1900) == 0


@pytest.mark.parametrize(
    "declaration",
    ["maxmemory_policy volatile-ttl", "cache_keys c:* cache_policy volatile-ttl"],
)
def test_volatile_ttl_keeps_an_index_that_outlives_its_values(declaration):
    cluster = with_cache(declaration, 600_000, ids="A")
    client = cluster.client("A")
    for number in range(100):
        pipeline(client, [f"SADD c:index{number:06} value", f"EXPIRE c:index{number:06} 7200"])
    for round in range(10):
        fill(client, f"c:value{round}:", 500, 100, "EX 3600")
        read(client, f"c:value{round}:", 500)
    assert client.ask(f"EXISTS {names('c:index', 100)}") == 100
    assert read(client, "c:value9:", 500) == 0
    assert read(client, "c:value0:", 500) > 490


def test_a_sampled_key_that_has_lost_its_ttl_or_got_a_later_one_stays():
    cluster = with_cache("maxmemory_policy volatile-ttl", ids="A")
    client = cluster.client("A")
    fill(client, count=100, options="EX 100")
    for change, keys in ("PERSIST {}", client.ask("KEYS *")[:20]), ("EXPIRE {} 900", client.ask("KEYS *")[25:45]):
        kept = [key.decode() for key in keys if client.wait_for(change.format(key.decode()))]
        fill(client, change[0], 3, options="EX 100")
        assert client.ask(f"EXISTS {' '.join(kept)}") == len(kept) > 0


@pytest.mark.parametrize(("policy", "is_kept"), [("allkeys-lfu", True), ("allkeys-lru", False)])
def test_only_lfu_keeps_a_once_popular_key_through_a_scan(policy, is_kept):
    client = with_cache(f"maxmemory_policy {policy}", ids="A").client("A")
    pipeline(client, ["SET popular 1", *["GET popular"] * 20])
    fill(client, count=400)
    assert client.ask("EXISTS popular") == is_kept


@pytest.mark.parametrize("declaration", ["maxmemory_policy allkeys-lfu", "cache_databases 0 cache_policy volatile-lfu"])
def test_object_freq_does_not_ask_for_a_policy_that_is_selected(declaration):
    assert "even under an LFU policy" in pipeline(with_cache(declaration).client("B"), ["SET k v", "OBJECT FREQ k"])[1]
