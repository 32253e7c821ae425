"""CONFIG CACHEKEYS and `kvclient import --check` recognize the same jobs, locks and logins."""

import pytest

from kvclient.migration.check.cache_advice import CacheAdvice
from kvclient.migration.pieces import LIST, NO_EXPIRY, SET, STRING, ZSET
from kvclient.migration.servers.cache import DeclaredCache
from kvnode.node.cache.rules import CacheRules
from tests.support.small_cluster import led_by

LATER = 2**45


def advice_for(policy, keys):
    advice = CacheAdvice(policy)
    for key in keys:
        advice.examine_key(*key)
    return advice


@pytest.mark.parametrize(
    ("verb", "key", "is_of_jobs", "exemption"),
    [
        ("RPUSH", "mail", True, ""),
        ("SADD", "_kombu.binding.celery", True, ""),
        ("SET", "celery-task-meta-1", True, ""),
        ("SET", "redlock:1", False, "redlock*"),
        ("SET", "order:1:lock", False, "*:lock*"),
        ("SET", "order1lock", False, "*[^a-z]lock*"),
        ("SET", "sidebar_block", False, ""),
        ("SET", "sess:TOKEN", False, "sess*"),
        ("SET", "PHPREDIS_SESSION:token", False, "*_SESSION*"),
        ("SADD", "spring:session:expirations:1", False, "*:session*"),
        ("SET", ":1:django.contrib.sessions.cacheTOKEN", False, "*.session*"),
        ("SET", ":1:django.contrib.sessions.cached_dbTOKEN", False, ""),
    ],
)
def test_both_judge_a_key_alike(verb, key, is_of_jobs, exemption):
    client = led_by("A").client("A")
    client.ask(f"{verb} {key} 1")
    _, _, _, _, queues, locks = client.wait_for("CONFIG CACHEKEYS 0 cache_databases 0")  # as release 0.6.0 reads it
    assert (bool(queues), b"".join(locks).decode()) == (is_of_jobs, exemption)

    kind = {"RPUSH": LIST, "SADD": SET, "SET": STRING}[verb]
    advice = advice_for("allkeys-lru", [(0, key.encode(), kind, LATER)])
    assert (not advice.command()) == (is_of_jobs or (bool(exemption) and not key.startswith(":1:")))
    advice.examine_key(0, b"cache:1", STRING, LATER)
    assert advice.command().partition(" cache_exempt_keys ")[2].strip("'") == exemption
    settings = {"cache_databases": "0", "cache_exempt_keys": exemption}
    assert CacheRules(settings).covers(0, key.encode(), True) == (not exemption)
    assert CacheRules(settings).covers(0, b"page:block:clock", True)
    assert DeclaredCache(settings).covers(0, key.encode(), has_ttl=True) == (not exemption)


PAGE, TAGS, QUEUE = (0, b"a:1", STRING, LATER), (0, b"a:tags", SET, NO_EXPIRY), (0, b"jobs", LIST, NO_EXPIRY)


@pytest.mark.parametrize(
    ("policy", "keys", "words"),
    [
        ("allkeys-lru", [(0, b":1:views.x", STRING, NO_EXPIRY), QUEUE], "cache_keys ':1:*'"),
        ("volatile-ttl", [(0, b":1:views.x", STRING, LATER), QUEUE], "cache_keys ':1:*' cache_policy volatile-ttl"),
        ("allkeys-lru", [(1, *PAGE[1:]), (0, b"celery-task-meta-1", STRING, LATER)], "cache_databases 1"),
        ("volatile-lru", [PAGE, TAGS], "cache_databases 0 cache_policy volatile-lru"),
        ("allkeys-lru", [PAGE, TAGS], ""),
        ("volatile-lru", [PAGE, QUEUE], ""),
        ("volatile-lru", [(0, b"arq:job:1", STRING, LATER), (0, b"arq:queue", ZSET, NO_EXPIRY)], ""),
        ("allkeys-lru", [(0, b"cache:1", STRING, LATER), (0, b"cache:warmup", LIST, NO_EXPIRY)], ""),
        ("volatile-lru", [(0, b"cache:1", STRING, NO_EXPIRY)], ""),
        ("allkeys-lru", [], ""),
    ],
)
def test_the_advice_covers_no_queue_and_no_key_that_the_source_keeps(policy, keys, words):
    advice = advice_for(policy, keys)
    assert advice.command().removeprefix("kvnode config set ") == words
    assert ("`" in advice.text()) == bool(words)


def test_without_a_command_the_advice_lists_the_prefixes():
    text = advice_for("volatile-lru", [PAGE, PAGE, QUEUE, (0, b"sess:TOKEN", STRING, LATER)]).text()
    assert "may evict a:* (2), sess:* (1). " in text
    assert "with cache_policy volatile-lru" in text
    jobs = [(0, b"saq:job:1", STRING, LATER), (0, b"saq:queued", LIST, NO_EXPIRY)]
    assert "may evict saq:* (1, beside queues or jobs). " in advice_for("volatile-lru", jobs).text()
