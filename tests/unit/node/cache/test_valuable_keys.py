"""CONFIG CACHEKEYS and `kvclient import --check` recognize the same jobs, locks and logins.

Neither may import the other, so each has a copy of the patterns.
"""

import pytest

from kvclient.migration.check import cache_advice
from kvclient.migration.pieces import LIST, NO_EXPIRY, SET, STRING
from kvnode.node.commands import cache_preview
from tests.support.small_cluster import led_by


@pytest.mark.parametrize("name", ["JOB_COLLECTIONS", "JOB_STRINGS", "LOCKS_AND_LOGINS"])
def test_the_patterns_are_the_same(name):
    assert getattr(cache_preview, name) == getattr(cache_advice, name)


@pytest.mark.parametrize(
    ("verb", "key", "is_of_jobs", "exemption"),
    [
        ("RPUSH", "mail", True, ""),
        ("SADD", "_kombu.binding.celery", True, ""),
        ("SADD", "app:schedule", True, ""),
        ("SET", "celery-task-meta-1", True, ""),
        ("SET", "team:schedule", False, ""),
        ("SET", "redlock:1", False, "*lock*"),
        ("SET", "sidebar_block", False, ""),
        ("SET", "sess:TOKEN", False, "*sess*"),
        ("SET", "PHPREDIS_SESSION:token", False, "*SESSION*"),
        ("SADD", "spring:session:expirations:1", False, "*session*"),
        ("SET", ":1:django.contrib.sessions.cacheTOKEN", False, "*session*"),
        ("SET", ":1:django.contrib.sessions.cached_dbTOKEN", False, ""),
    ],
)
def test_both_judge_a_key_alike(verb, key, is_of_jobs, exemption):
    client = led_by("A").client("A")
    client.ask(f"{verb} {key} 1")
    *_, queues, locks = client.wait_for("CONFIG CACHEKEYS 0 cache_databases 0")
    assert (bool(queues), b"".join(locks).decode()) == (is_of_jobs, exemption)

    advice = cache_advice.CacheAdvice()
    advice.examine_key(0, key.encode(), {"RPUSH": LIST, "SADD": SET, "SET": STRING}[verb], NO_EXPIRY)
    declaration, _, exempt = advice.command("allkeys-lru").partition(" cache_exempt_keys ")
    assert ("PREFIX*" in declaration, exempt.strip("'")) == (is_of_jobs, exemption)
