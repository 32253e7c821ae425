"""Tests what RENAME logs, and that no reply or read in progress shares a value that is later changed in place."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from kvnode import versions
from kvnode.store.command_table import resolve
from kvnode.store.commands.keys.keys import RENAME_COPIES_BYTES_MAX
from kvnode.store.digest import digest
from kvnode.store.journal import OPEN
from kvnode.store.table import FREE_SLICE, SPREAD_MIN
from kvnode.store.types.registry import effects_of
from kvnode.store.view import DETACHED, READ_SLICE, Snapshot, View
from tests.support.leader import Leader, drain


def hset(count: int) -> tuple[Any, ...]:
    return ("HSET", b"k", *(b"%d" % number for number in range(2 * count)))


SMALL = {"string": ("SET", b"k", bytes(RENAME_COPIES_BYTES_MAX)), "packed hash": hset(2), "hash": hset(100)}
LARGE = {"long string": ("SETRANGE", b"k", RENAME_COPIES_BYTES_MAX, b"x"), "large hash": hset(2 * SPREAD_MIN)}
VALUES = SMALL | LARGE


def leader_with(*effects: tuple[Any, ...], version: int = versions.RENAME_EFFECT) -> Leader:
    leader = Leader()
    for effect in (("VERSION", version), *effects):
        leader.evaluation.apply(effect)
    leader.commit()
    return leader


def free_all(leader: Leader) -> None:
    while leader.keyspace.free_some() | leader.follower.free_some():
        pass


@pytest.mark.parametrize("version", [versions.RENAME_EFFECT - 1, versions.RENAME_EFFECT])
@pytest.mark.parametrize("expires_ms", [0, 5_000])
@pytest.mark.parametrize("name", VALUES)
def test_rename_logs_a_copy_unless_the_value_is_large_and_all_members_support_it(
    name: str, expires_ms: int, version: int
) -> None:
    expiry = ("EXPIREAT", b"k", expires_ms) if expires_ms else ("PERSIST", b"k")
    leader = leader_with(VALUES[name], expiry, ("SET", b"to", b"old"), ("EXPIREAT", b"to", 9_000), version=version)
    before = leader.content()
    copy = [*effects_of(b"to", leader.keyspace.lookup(b"k"), expires_ms), ("DEL", b"k")]
    if "hash" in name:
        copy.insert(0, ("DEL", b"to"))

    assert leader.ask("RENAME", "k", "to") == b"OK"
    leader.roll_back()
    assert leader.content() == before

    leader.ask("RENAME", "k", "to")
    is_moved = name in LARGE and version >= versions.RENAME_EFFECT
    assert leader.commit() == [("RENAME", b"k", b"to") if is_moved else ("TX", copy)]
    assert leader.content() == {b"to": (before[b"k"][0], expires_ms)}
    assert leader.keyspace.version == leader.follower.version == version


@pytest.mark.parametrize("name", VALUES)
@pytest.mark.parametrize(("key", "is_changed"), [(b"k", True), (b"to", True), (b"other", False)])
def test_rename_changes_both_keys_for_watchers_and_readers(name: str, key: bytes, is_changed: bool) -> None:
    leader = leader_with(VALUES[name])

    def seen() -> int:
        view = View(leader.keyspace)
        view.lookup(key)
        return view.seen

    leader.evaluation.watches.add(b"watch", [(0, key)], is_first=True)
    leader.ask("RENAME", "k", "to")
    assert leader.evaluation.watches.take(b"watch") != is_changed
    assert seen() == (OPEN if is_changed else 0)
    leader.log()
    assert seen() == (leader.last_seq if is_changed else 0)
    leader.commit()
    assert seen() == 0


@pytest.mark.parametrize("other_keys", [0, FREE_SLICE], ids=["small batch", "batch that is freed in slices"])
def test_a_renamed_hash_is_not_freed_with_the_batch_that_renamed_it(other_keys: int) -> None:
    leader = leader_with(LARGE["large hash"])
    expected = leader.content()[b"k"]
    leader.ask("RENAME", "k", "to")
    for number in range(other_keys):
        leader.evaluation.set(b"%d" % number, b"")
    assert leader.commit()[0] == ("RENAME", b"k", b"to")
    free_all(leader)
    assert leader.content()[b"to"] == expected
    leader.ask("DEL", "to")
    free_all(leader)
    leader.roll_back()
    assert leader.content()[b"to"] == expected


# Values that change in place


def edit(leader: Leader, *, renames: bool) -> None:
    """Change the value of `k` in place, under another name if `renames` is set."""
    key = "to" if renames else "k"
    value = leader.keyspace.lookup(b"k")
    if renames:
        leader.ask("RENAME", "k", key)
    if leader.ask("TYPE", key) == b"string":
        leader.ask("SETRANGE", key, "0", "later")
    else:
        leader.ask("HSET", key, "0", "later", "new", "later")
    assert leader.keyspace.lookup(key.encode()) is value


@pytest.mark.parametrize("renames", [False, True])
@pytest.mark.parametrize("request_", ["GET k", "MGET k", "GETRANGE k 0 -1", "GETEX k", "SET k v NX GET", "RANGE - +"])
def test_a_reply_is_immutable(request_: str, renames: bool) -> None:
    leader = leader_with(LARGE["long string"])
    expected = leader.content()[b"k"][0]
    reply = leader.ask(*request_.split())
    edit(leader, renames=renames)
    value = reply[-1] if isinstance(reply, list) else reply
    assert (type(value), value) == (bytes, expected)


def wide_mget(view: View) -> Iterator[Any]:
    args = [b"MGET", *[b"none"] * READ_SLICE, b"k"]
    with Snapshot(view) as snapshot:
        yield DETACHED
        return (yield from resolve(args).in_slices(snapshot, args))


def range_(view: View) -> Any:
    args = [b"RANGE", b"-", b"+"]
    return resolve(args).evaluate(view, args)


@pytest.mark.parametrize("renames", [False, True])
@pytest.mark.parametrize(
    ("name", "read"),
    [("long string", wide_mget), ("long string", range_), ("long string", digest), ("large hash", digest)],
)
def test_a_read_in_progress_does_not_see_a_change_in_place(name: str, read: Any, renames: bool) -> None:
    """The other keys fill the first slice, so the read reaches `k` only after the change."""
    leader = leader_with(LARGE[name], *(("SET", b"%d" % number, b"") for number in range(READ_SLICE)))
    expected = drain(read(View(leader.keyspace)))
    long_read = read(View(leader.keyspace))
    while next(long_read) != DETACHED:
        pass
    edit(leader, renames=renames)
    leader.commit()
    free_all(leader)
    assert drain(long_read) == expected
    assert drain(read(View(leader.keyspace))) != expected


@pytest.mark.parametrize("renames", [False, True])
def test_a_digest_that_paused_inside_a_hash_does_not_see_a_change_in_place(renames: bool) -> None:
    leader = leader_with(hset(10 * SPREAD_MIN))
    expected = drain(digest(View(leader.keyspace)))
    long_read = digest(View(leader.keyspace))
    assert [next(long_read), next(long_read)] == [DETACHED, None]
    edit(leader, renames=renames)
    leader.ask("HDEL", "to" if renames else "k", *hset(9 * SPREAD_MIN)[2::2])
    assert drain(long_read) == expected
