"""What USAGE reports about the memory."""

from hashlib import md5
from uuid import UUID

import pytest

from kvnode.node.usage import census, usage
from tests.support.node.usage import ask_usage
from tests.support.small_cluster import led_by


@pytest.fixture
def client():
    return led_by("A", "A").client("A")


@pytest.fixture
def _small_sample(monkeypatch):
    monkeypatch.setattr(census, "SAMPLE_KEYS", 500)
    monkeypatch.setattr(census, "DATABASE_SAMPLE_KEYS_MIN", 500)


def fill(client, form, count, value=b"v", expires_ms=0):
    for n in range(count):
        digest = md5(b"%d" % n).hexdigest()
        word = digest.translate(str.maketrans("0123456789", "ghijklmnop"))
        client.host.up.applier.keyspace.put(
            form.format(n=n, hex=digest, uuid=UUID(digest), word=word).encode(), value, expires_ms
        )


def test_a_small_store_is_counted_exactly(client):
    for command in ("SET cache:1 a EX 100", "SET cache:2 bb", "SELECT 3", "HSET user:1 name ann"):
        client.ask(command)
    client.wait_for("CONFIG CLUSTERSET cache_databases 3")
    user = client.ask("MEMORY USAGE user:1")
    client.ask("SELECT 0")
    expiring, lasting = client.ask("MEMORY USAGE cache:1"), client.ask("MEMORY USAGE cache:2")
    report = ask_usage(client)
    databases = [
        {"db": 0, "keys": 2, "bytes": expiring + lasting, "bytes_without_ttl": lasting, "cache_bytes": 0},
        {"db": 3, "keys": 1, "bytes": user, "bytes_without_ttl": user, "cache_bytes": user},
    ]
    assert (report["databases"], report["sampled_keys"]) == (databases, None)
    assert report["prefixes"] == [databases[0] | {"prefix": "cache:*"}, databases[1] | {"prefix": "user:*"}]
    assert {"db": 3, "key": "user:1", "type": "hash", "bytes": user, "has_ttl": False} in report["largest_keys"]


def test_the_keys_of_real_applications_get_useful_prefixes(client):
    prefixes = {
        ":1:views.decorators.cache.cache_page..GET.{hex}.en-us.UTC": ":1:views.decorators.cache.cache_page..GET.*",
        ":1:django.contrib.sessions.cache{word}": ":1:django.contrib.sessions.*",
        "shop:1:product:{n}": "shop:1:product:*",
        "celery-task-meta-{uuid}": "celery-task-meta-*",
        "bull:mail:{n}": "bull:mail:*",
        "bull:video:{n}": "bull:video:*",
        "rq:job:{uuid}": "rq:job:*",
        "user:{word}:cart": "user:*",
        "views/products/{n}-{hex}": "views/products/*",
        "key{n}": "key*",
        "{uuid}": "<uuid>*",
        "{hex}": "<id>*",
    }
    for form in (*prefixes, "{word}"):
        fill(client, form, 40)
    report = ask_usage(client)
    assert {row["prefix"]: row["keys"] for row in report["prefixes"]} == dict.fromkeys(prefixes.values(), 40)
    assert report["other_prefixes"]["keys"] == 40


@pytest.mark.usefixtures("_small_sample")
def test_a_sample_misses_neither_a_large_key_nor_a_small_queue(client):
    fill(client, "cache:{n}", 5000, expires_ms=2**50)
    fill(client, "user:{n}", 5000)
    client.ask(f"ZADD board 1 {'x' * 50_000}"), client.ask(f"RPUSH trail {'x' * 40_000}")
    client.ask(f"SET blob {'x' * 30_000}")
    client.ask(f"RPUSH rq:queue:mail {'x' * 200}")
    report = ask_usage(client)
    keys = {row["prefix"]: row["keys"] for row in report["prefixes"]}
    assert report["sampled_keys"] == pytest.approx(10_000 / census.DICT_STRIDE, rel=0.25)
    assert (keys["board*"], keys["trail*"], keys["cache:*"]) == (1, 1, pytest.approx(5000, rel=0.33))
    assert [row["key"] for row in report["largest_keys"][:4]] == ["board", "trail", "blob", "rq:queue:mail"]
    assert [(row["name"], row["depth"]) for row in report["queues"]] == [("rq:queue:mail", 1)]


@pytest.mark.usefixtures("_small_sample")
def test_a_flush_during_a_census_leaves_no_trace(client):
    fill(client, "old:{n}", 10_000)
    node = client.host.up
    next(node.usage.hurry(0))
    client.ask("FLUSHALL"), client.ask("SET new:1 v")
    report = ask_usage(client)
    assert [row["prefix"] for row in report["prefixes"]] == ["new:*"]
    assert [row["key"] for row in report["largest_keys"]] == ["new:1"]


def test_a_node_works_only_while_it_is_asked_and_reuses_a_census(client):
    cluster, watched = client.host.cluster, client.host.up.usage
    client.ask("RPUSH rq:queue:mail job")
    cluster.run(2000)
    assert watched.census is None
    censuses = set()
    for _ in range(8):
        watched.watch()
        cluster.run(1000)
        censuses.add(watched.census)
    assert (len(censuses), len(watched.backlogs)) == (2, 1)
    cluster.now_ms += usage.WATCH_MS
    cluster.run(200)
    assert (watched.census, watched.backlogs) == (None, {})


@pytest.mark.parametrize("command", ["USAGE", "USAGE -1", "USAGE soon", "USAGE 1 2 3", "EVAL redis.call('USAGE',0) 0"])
def test_misuse_gets_an_error(client, command):
    assert client.ask(command).startswith("-ERR")
