"""Tests that the memory which the store holds stays near the memory which it counts, after the data has shrunk."""

import gc
import sys
from types import FunctionType, ModuleType

import pytest

from kvnode import versions
from kvnode.store import database
from kvnode.store.keyspace import KeySpace
from tests.support.leader import Leader

FILLS = {
    "hash": lambda number, name: ("HSET", b"k", name, b"v%d" % number),
    "set": lambda number, name: ("SADD", b"k", name),
    "zset": lambda number, name: ("ZADD", b"k", b"%d" % number, name),
    "list": lambda number, name: ("RPUSH", b"k", name),
    "stream": lambda number, name: ("XADD", b"k", b"1-%d" % number, b"f", name),
    "keys": lambda number, name: ("TX", [("SET", name, b"v"), ("EXPIREAT", name, 50_000 - number // 2)]),
}
REMOVALS = {
    "hash": lambda number, name: ("HDEL", b"k", name),
    "set": lambda number, name: ("SREM", b"k", name),
    "zset": lambda number, name: ("ZREM", b"k", name),
    "list": lambda number, name: ("LSPLICE", b"k", number, 1),
    "stream": lambda number, name: ("XDEL", b"k", b"1-%d" % number),
    "keys": lambda number, name: ("DEL", name),
}


@pytest.fixture(autouse=True)
def _no_spare_memory(monkeypatch):
    monkeypatch.setattr(database, "REMOVED_SPARE_BYTES", 0)


def reachable_bytes(root):
    seen, waiting = {}, [root]
    while waiting:
        each = waiting.pop()
        if id(each) not in seen and not isinstance(each, (type, ModuleType, FunctionType)):
            seen[id(each)] = sys.getsizeof(each)
            waiting += gc.get_referents(each)
    return sum(seen.values())


def assert_holds_what_it_counts(keyspace, spare_bytes=0):
    """A busy node calls `free_some` in every turn, but never `merge_some`."""
    while keyspace.free_some():
        pass
    assert reachable_bytes(keyspace) - reachable_bytes(KeySpace()) < 2 * keyspace.memory + 2_000 + spare_bytes


def apply(keyspace, effect, numbers, width=8):
    for number in numbers:
        keyspace.apply([effect(number, b"%0*d" % (width, number))])


def scan(table):
    while table.page(0, 1, 100) is None:
        pass


@pytest.mark.parametrize(("count", "kept"), [(900, 1), (900, 45), (12_000, 300), (12_000, 600)])
@pytest.mark.parametrize("kind", FILLS)
def test_scattered_removals_release_memory(kind, count, kept):
    keyspace = KeySpace()
    apply(keyspace, FILLS[kind], range(count))
    apply(keyspace, REMOVALS[kind], [number for number in reversed(range(count)) if number % (count // kept)])
    assert_holds_what_it_counts(keyspace)


@pytest.mark.parametrize(
    ("kind", "removal"),
    [("zset", ("ZREMRANGE", b"k", 1, 899)), ("list", ("LPOP", b"k", 899)), ("stream", ("XTRIM", b"k", 899))],
)
def test_a_removed_range_releases_memory(kind, removal):
    keyspace = KeySpace()
    apply(keyspace, FILLS[kind], range(900))
    keyspace.apply([removal])
    assert_holds_what_it_counts(keyspace)


@pytest.mark.parametrize("width", [8, 5_000])
@pytest.mark.parametrize("kind", ["zset", "keys"])
def test_indexes_release_removed_names(kind, width):
    keyspace = KeySpace()
    apply(keyspace, FILLS[kind], range(900), width)
    scan(keyspace.lookup(b"k") or keyspace.db)
    keyspace.db.expiries.expired(0, 1)
    while keyspace.merge_some():
        pass
    apply(keyspace, REMOVALS[kind], range(5, 900), width)
    # From Python 3.13 on, the last list inside a SortedList keeps its slots. That is at most 16 KB per database.
    assert_holds_what_it_counts(keyspace, 8 * 900 if kind == "keys" and sys.version_info >= (3, 13) else 0)


def test_a_set_that_shrinks_during_a_scan_releases_memory():
    keyspace = KeySpace()
    apply(keyspace, FILLS["set"], range(6_000))
    for start in range(140, 6_000, 20):
        apply(keyspace, REMOVALS["set"], range(start, start + 20))
        scan(keyspace.lookup(b"k"))
    assert_holds_what_it_counts(keyspace)


@pytest.mark.parametrize("kind", FILLS)
def test_a_rollback_releases_memory(kind):
    leader = Leader(version=versions.SUPPORTED)
    for number in range(900):
        leader.evaluation.apply(FILLS[kind](number, b"%08d" % number))
        if number == 40:
            leader.commit()
    leader.roll_back()
    assert_holds_what_it_counts(leader.keyspace)
