"""The description of each verb agrees with what applying it does."""

import pytest

from kvnode.store import verbs
from kvnode.store.keyspace import KEY_EFFECTS, KeySpace
from kvnode.store.types.registry import type_name, type_of

A, B, C, X, Y = b"a", b"b", b"c", b"x", b"y"
VALUES = [
    ("SET", b"string", b"v"),
    ("RPUSH", b"list", A, B, C),
    ("SADD", b"set", A, B, C),
    ("ZADD", b"zset", b"1", A, b"2", B, b"3", C),
    ("HSET", b"hash", A, b"1", B, b"2", C, b"3"),
    *[("XADD", b"stream", id, b"f", b"v") for id in (b"1-0", b"2-0", b"3-0")],
]
CASES = [  # the effect, what it adds, what it removes by name, and how many it removes
    (("LPUSH", b"list", X, Y), (X, Y), (), 0),
    (("RPUSH", b"list", X), (X,), (), 0),
    (("LPOP", b"list", 2), (), (), 2),
    (("RPOP", b"list", 1), (), (), 1),
    (("LSPLICE", b"list", 1, 0, X), (X,), (), 0),
    (("LSPLICE", b"list", 1, 1, X), (), (), 0),
    (("LSPLICE", b"list", 1, 2), (), (), 2),
    (("LREM", b"list", 2, 1), (), (), 1),
    (("SADD", b"set", X, Y), (X, Y), (), 0),
    (("SREM", b"set", A, B), (), (A, B), 2),
    (("ZADD", b"zset", b"4", X, b"5", Y), (X, Y), (), 0),
    (("ZREM", b"zset", A), (), (A,), 1),
    (("ZREMRANGE", b"zset", 1, 2), (), (), 2),
    (("HSET", b"hash", X, b"4", Y, b"5"), (X, Y), (), 0),
    (("HDEL", b"hash", A, C), (), (A, C), 2),
    (("HEXPIREAT", b"hash", A, b"5"), (), (), 0),
    (("XADD", b"stream", b"4-0", b"f", b"v", b"g", b"w"), (b"4-0",), (), 0),
    (("XDEL", b"stream", b"2-0"), (), (b"2-0",), 1),
    (("XTRIM", b"stream", 2), (), (), 2),
    (("APPEND", b"string", X), (), (), 0),
]


@pytest.fixture
def keyspace():
    keyspace = KeySpace()
    keyspace.apply(VALUES)
    return keyspace


@pytest.mark.parametrize(("effect", "added", "names", "count"), CASES)
def test_an_effect_changes_the_elements_that_its_description_names(keyspace, effect, added, names, count):
    assert (verbs.added_by(effect), verbs.removed_names(effect), verbs.removed_count(effect)) == (added, names, count)
    assert not verbs.deletes_key(effect)
    key = verbs.key_of(effect)
    type_ = type_of(keyspace.lookup(key))
    before = type_.extent(keyspace.lookup(key))[0]
    keyspace.apply([effect])
    assert type_.extent(keyspace.lookup(key))[0] == before + len(added) - count
    assert verbs.value_type(effect) == type_name(keyspace.lookup(key))


def test_every_verb_that_adds_or_removes_elements_has_a_case():
    described = {verb for verb, each in KEY_EFFECTS.items() if each.adds or each.removes or each.removes_count}
    assert described - verbs.DELETIONS <= {case[0][0] for case in CASES}


@pytest.mark.parametrize("effect", [("DEL", b"set"), ("EVICT", b"set"), ("EMPTY", b"set", 3), ("RENAMED", b"set")])
def test_a_deletion_removes_its_key(keyspace, effect):
    keyspace.apply([effect])
    assert keyspace.lookup(b"set") is None
    assert verbs.deletes_key(effect)
    assert verbs.value_type(effect) == ""
    assert verbs.removed_count(effect) == (3 if effect[0] == "EMPTY" else 0)


def test_an_entry_names_its_keys_and_flushed_databases():
    entry = "TX", [("DEL", A), ("IN", 2, ("RENAME", B, C)), ("PUBLISH", X, Y), ("IN", 3, ("FLUSHDB",)), ("FLUSHALL",)]
    found = [(db, verbs.keys_of(effect), [*verbs.flushed_by(db, effect)]) for db, effect in verbs.effects_in(entry)]
    assert found == [(0, (A,), []), (2, (B, C), []), (0, (), []), (3, (), [3]), (0, (), [*range(16)])]
