"""Which keys a declaration covers, how a lap finds them, and the estimate of their memory."""

from itertools import product

import pytest

from kvclient.migration.servers.cache import DeclaredCache
from kvnode.config.cache_settings import DATABASE_MAX
from kvnode.node.cache.hand import lap
from kvnode.node.cache.rules import CacheRules
from kvnode.node.cache.sizes import cache_memory, key_memory, whole_databases
from kvnode.store.database import DATABASES
from kvnode.store.effects import wrap
from kvnode.store.keyspace import KeySpace

STEMS = [b"", b"a", b"a:", b"a:lock", b"a b", b"b:", b"c\xff", "é".encode()]
DECLARATIONS = [
    {},
    {"cache_exempt_keys": "*"},
    {"cache_databases": 2},
    {"cache_databases": "0 2", "cache_exempt_keys": "*lock* b:*"},
    {"cache_keys": r"a* a:* c\xff* é*"},
    {"cache_keys": r"a\x20b* b:[0-4]?*", "cache_databases": "2"},
    {"cache_keys": "a:*", "maxmemory_policy": "volatile-lru"},
    {"cache_keys": "a:*", "cache_databases": "2", "cache_policy": "volatile-ttl"},
    {"cache_databases": "2", "maxmemory_policy": "volatile-lru"},
    {"cache_databases": "2", "maxmemory_policy": "allkeys-lru", "cache_policy": "volatile-lru"},
    {"cache_policy": "volatile-lru"},
    {"maxmemory_policy": "allkeys-random", "cache_exempt_keys": "a*"},
]
each_declaration = pytest.mark.parametrize("settings", DECLARATIONS, ids=ascii)


def filled(count):
    keyspace = KeySpace()
    for db, stem, number in product((0, 2), STEMS, range(count)):
        key = b"%b%d" % (stem, number)
        keyspace.apply([wrap(db, ("SET", key, b"v" * number)), *[wrap(db, ("EXPIREAT", key, 9))] * (number % 3 == 0)])
    while keyspace.merge_some():
        pass
    return keyspace


def covered(keyspace, rules):
    return {
        (number, key)
        for number, db in keyspace.databases.items()
        for key in db.names()
        if rules.covers(number, key, db.expiries.time_of(key) > 0)
    }


@each_declaration
def test_kvclient_agrees_with_the_node(settings):
    ours, theirs = CacheRules(settings), DeclaredCache(settings)
    assert ours.is_declared == theirs.is_declared
    for db, stem, end, has_ttl in product((0, 1, 2), STEMS, (b"", b"12", b"72"), (False, True)):
        assert ours.covers(db, stem + end, has_ttl) == theirs.covers(db, stem + end, has_ttl=has_ttl)


@each_declaration
@pytest.mark.parametrize(("count", "error"), [(10, 0), (250, 0.15)])
def test_a_lap_and_the_estimate_have_all_cache_keys(settings, count, error):
    keyspace, rules = filled(count), CacheRules(settings)
    names = covered(keyspace, rules)
    assert {
        (number, key) for number, keys in lap(keyspace, rules, whole_databases(keyspace, rules)) for key in keys
    } >= names
    size = sum(key_memory(keyspace.database(number), key) for number, key in names)
    assert cache_memory(keyspace, rules) == pytest.approx(size, abs=error * keyspace.memory)


def test_one_huge_exempt_key_does_not_count_as_cache():
    keyspace = filled(250)
    keyspace.apply([("RPUSH", b"jobs", bytes(10**7))])
    assert cache_memory(keyspace, CacheRules({"cache_databases": 0, "cache_exempt_keys": "jobs"})) < 10**6


def test_a_lap_passes_no_key_outside_the_prefixes():
    assert {key[:2] for _, keys in lap(filled(250), CacheRules({"cache_keys": "b:*"}), set()) for key in keys} == {
        b"b:"
    }


def test_a_lap_misses_no_key_of_a_table_that_shrinks_to_one_dict():
    keyspace = filled(250)
    steps = lap(keyspace, CacheRules({"cache_databases": "0"}), {0})
    next(steps)
    keyspace.apply([("DEL", key) for key in keyspace.db.names()[:-100]])
    assert {key for _, keys in steps for key in keys} == set(keyspace.db.names())


def test_a_key_that_is_too_costly_to_match_stays_exempt():
    rules = CacheRules({"cache_databases": "0", "cache_exempt_keys": "*" + "x" * 200})
    assert rules.covers(0, b"y" * 1000, False)
    assert not rules.covers(0, b"x" * 60_000, False)


def test_an_exemption_from_a_later_release_turns_the_cache_off():
    assert not CacheRules({"cache_databases": "0", "cache_exempt_keys": "lock["}).covers(0, b"lock", False)


def test_every_database_can_be_declared():
    assert DATABASE_MAX == DATABASES - 1
