"""Tests that loading and digesting a checkpoint give the same results as applying its entries one by one."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from kvnode.invariant import InvariantError
from kvnode.store.digest import digest
from kvnode.store.effects import Entry, wrap
from kvnode.store.keyspace import KeySpace
from kvnode.store.loading import load_block
from kvnode.store.stored_digest import digest_of_log
from kvnode.store.view import View
from tests.support.leader import drain

VALUES = {
    "string": [("SET", b"value")],
    "empty string": [("SET", b"")],
    "replaced string": [("SET", b"old"), ("EXPIREAT", 5), ("SET", b"new")],
    "hash": [("HSET", b"", b"%b", b"f", b"", b"g", "é".encode())],
    "hash with separators": [("HSET", b"\xf5", b"\xf6", b"f", b"\xf70")],
    "hash with a repeated field": [("HSET", b"f", b"1", b"f", b"2")],
    "hash in two entries": [("HSET", b"f", b"1"), ("EXPIREAT", 5), ("HSET", b"g", b"2")],
    "hash with a field TTL": [("HSET", b"f", b"1"), ("HEXPIREAT", b"f", b"9")],
    **{f"{count} fields": [("HSET", *(b"%d" % at for at in range(2 * count)))] for count in (128, 129)},
    **{f"hash of {size} bytes": [("HSET", b"", bytes(size))] for size in (4096, 4097)},
    "list": [("RPUSH", b"a", b"b")],
    "set": [("SADD", b"a", b"b")],
    "sorted set": [("ZADD", b"1", b"a")],
    "stream": [("XADD", b"1-1", b"f", b"v")],
}


def state_of(keyspace: KeySpace) -> tuple[Any, ...]:
    forms = {(number, key): type(db.get(key)) for number, db in keyspace.databases.items() for key in db.names()}
    return drain(digest(View(keyspace))), keyspace.memory, keyspace.version, keyspace.number, forms


@pytest.mark.parametrize("name", VALUES)
def test_loading_and_digesting_match_applying(name: str) -> None:
    for places in [(0, b"")], [(0, b"timed")], [(0, b"a"), (0, b"timed"), (1, b"timed"), (15, b"a")]:
        entries = [
            wrap(number, (verb, key, *fields))
            for number, key in places
            for verb, *fields in VALUES[name] + [("EXPIREAT", 7 + number)] * (key == b"timed")
        ]
        applied = KeySpace()
        applied.apply(entries)
        assert digest_of_log(entries) == (len(places), state_of(applied)[0])
        for blocks in [entries], [[entry] for entry in entries]:
            loaded = KeySpace()
            for block in blocks:
                load_block(loaded, block)
            assert state_of(loaded) == state_of(applied)


@pytest.mark.parametrize(
    "entry",
    [
        ("EXPIREAT", b"missing", 5),
        ("IN", 1, ("EXPIREAT", b"a", 5)),
        ("IN", 16, ("SET", b"b", b"")),
        ("SET", b"b"),
        ("HSET", b"a", b"f", b"v"),
        ("HSET", b"b", b"f", b"v", b"f"),
        ("UNKNOWN", b"b"),
    ],
)
def test_loading_refuses_an_impossible_entry(entry: Entry) -> None:
    with pytest.raises(InvariantError):
        load_block(KeySpace(), [("SET", b"a", b""), entry])


def test_loading_completes_the_index_which_later_writes_keep_intact() -> None:
    keyspace, random = KeySpace(), Random(0)
    db, keys = keyspace.db, [b"%04d" % number for number in range(3_000)]
    for start, end in (0, 5), (5, 300), (300, 500), (500, 3_000):
        load_block(keyspace, [("SET", key, b"") for key in keys[start:end]])
        assert (db.unmerged, list(db.index), db.index[end // 2]) == (0, keys[:end], keys[end // 2])
        db.index._check()
    for _ in range(4):
        for key in [b"%04d" % random.randrange(20_000) for _ in range(1_500)] + keys[:400] * 2:
            keyspace.apply([("SET", key, b"") if db.get(key) is None else ("DEL", key)])
        while keyspace.merge_some():
            pass
        expected = sorted(db.names())
        assert (list(db.index), len(db.index), db.index[1_500]) == (expected, len(expected), expected[1_500])
        db.index._check()
