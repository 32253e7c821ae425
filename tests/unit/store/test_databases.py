"""Tests for MOVE and COPY between databases, and for the digest of several databases."""

from __future__ import annotations

import pytest

from kvnode.store.commands.keys import dumps
from kvnode.store.database import MERGE_SLICE
from kvnode.store.digest import digest
from kvnode.store.keyspace import KeySpace
from kvnode.store.view import DETACHED, View
from tests.support.leader import Leader, drain

VALUES = {
    "string": ["SET k v"],
    "hash": ["HSET k f v g w"],
    "list": ["RPUSH k a b"],
    "set": ["SADD k a b"],
    "zset": ["ZADD k 1 a 2.5 b"],
    "stream": ["XADD k 1-0 f v", "XGROUP CREATE k group 0", "XREADGROUP GROUP group consumer STREAMS k >"],
}


def ask_in(leader, number, request):
    leader.keyspace.select(number)
    reply = leader.ask(*request.split())
    assert leader.keyspace.number == number
    leader.keyspace.select(0)
    return reply


@pytest.mark.parametrize("type_", VALUES)
def test_move_and_copy_keep_the_value_and_its_expiry_time(type_):
    leader = Leader()
    for request in [*VALUES[type_], "PEXPIREAT k 100"]:
        ask_in(leader, 3, request)
    ask_in(leader, 0, "RPUSH k replaced")
    value = leader.content()[3, b"k"]
    requests = ["COPY k k DB 0", "MOVE k 0", "COPY k k DB 0 REPLACE", "COPY k other DB 15", "MOVE k 15", "MOVE k 14"]
    assert [ask_in(leader, 3, request) for request in requests] == [0, 0, 1, 1, 1, 0]
    leader.commit()
    assert leader.content() == {b"k": value, (15, b"k"): value, (15, b"other"): value}
    assert leader.keyspace.memory == leader.follower.memory


def test_an_expired_target_is_deleted_first():
    leader = Leader()
    ask_in(leader, 1, "SET k old PXAT 5")
    ask_in(leader, 0, "SET k new")
    leader.commit()
    leader.keyspace.now_ms = 5
    assert ask_in(leader, 0, "MOVE k 1") == 1
    assert leader.commit() == [("TX", [("IN", 1, ("DEL", b"k")), ("IN", 1, ("SET", b"k", b"new")), ("DEL", b"k")])]


def test_a_value_that_is_too_large_to_move_changes_nothing(monkeypatch):
    monkeypatch.setattr(dumps, "ELEMENTS_MAX", 2)
    leader = Leader()
    ask_in(leader, 1, "SET k expired PXAT 5")
    ask_in(leader, 0, "RPUSH k a b c")
    leader.commit()
    leader.keyspace.now_ms = 5
    assert ask_in(leader, 0, "MOVE k 1") == "-ERR value has too many elements (3, the limit for this command is 2)"
    assert leader.commit() == []


def test_the_digest_is_of_one_moment_in_all_databases():
    entries = [("IN", number, ("SET", b"%d" % key, b"v")) for number in (1, 2, 3) for key in range(MERGE_SLICE - 1)]
    changing, still = KeySpace(), KeySpace()
    changing.apply(entries)
    still.apply(entries)
    long_read = digest(View(changing))
    while next(long_read) != DETACHED:
        pass
    changing.apply(
        [("IN", 1, ("FLUSHDB",)), ("IN", 2, ("DEL", b"5")), ("IN", 3, ("SET", b"5", b"w")), ("SET", b"", b"")]
    )
    assert drain(long_read) == drain(digest(View(still)))
    assert not any(db.snapshots for db in changing.databases.values())
