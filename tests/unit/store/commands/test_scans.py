"""Tests whole-keyspace reads (KEYS, RANGE, DBSIZE and the digest) while entries are applied between their steps."""

from __future__ import annotations

from hashlib import blake2b
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvnode.reply import Reply
from kvnode.store.command_table import resolve
from kvnode.store.digest import digest
from kvnode.store.glob import matcher
from kvnode.store.keyspace import KeySpace
from kvnode.store.limits import Limits
from kvnode.store.types.interface import DIGEST_SLICE_BYTES
from kvnode.store.view import View
from tests.support import forms
from tests.support.leader import drain
from tests.support.store.whole_reads import begin, refusal, run, view_of


def has_snapshot(view: View) -> bool:
    return bool(view.keyspace.db.snapshots)


MANY = [b"%06d" % number for number in range(7_000)]  # several slices


def test_keys_are_listed_in_sorted_order() -> None:
    assert run(view_of(b"b", b"a", b"c1", b"c"), b"KEYS", b"?") == [b"a", b"b", b"c"]


@pytest.mark.parametrize("pattern", [b"", b"a", b"a*", b"a\xff*", b"\xff*", b"a\\**", b"\\a*", b"a[*b]", b"a\\", b"*b"])
def test_keys_finds_every_match_in_the_range_of_its_prefix(pattern: bytes) -> None:
    keys = [b"", b"a", b"a*", b"a\\", b"ab", b"a\xff", b"a\xff\xff", b"b", b"\xff", b"\xff\xff"]
    assert run(view_of(*keys), b"KEYS", pattern) == list(filter(matcher(pattern), keys))


def test_keys_with_a_prefix_neither_builds_nor_reads_the_whole_index() -> None:
    view = view_of(*MANY)
    assert run(view, b"KEYS", b"00001*") == MANY[10:20]
    assert view.keyspace.db.unmerged > len(MANY) // 2
    assert run(view, b"KEYS", b"*") == MANY
    assert view.keyspace.db.unmerged == 0
    assert len(list(begin(view, b"KEYS", b"00001*"))) == 1


@pytest.mark.parametrize("pattern", [b"*", b"1*", b"*77"])
@pytest.mark.parametrize("seed", range(forms.size(2, 20)))
def test_keys_shows_one_moment_while_the_index_is_incomplete(pattern: bytes, seed: int) -> None:
    random, view = Random(seed), view_of()
    db = view.keyspace.db

    def change(count: int) -> None:
        keys = [b"%d" % number for number in random.sample(range(5_000), count)]
        view.keyspace.apply([("SET", key, b"") if db.get(key) is None else ("DEL", key) for key in keys])

    change(2_000)
    db.merge_some()
    change(4_000)
    change(3_000)
    expected = sorted(filter(matcher(pattern), db.names()))
    long_read = begin(view, b"KEYS", pattern)
    for _ in range(2 * (seed % 2)):
        next(long_read)
        change(500)
        db.merge_some(random.randint(1_000, 4_000))
    assert drain(long_read) == expected


def test_dbsize() -> None:
    assert resolve([b"DBSIZE"]).evaluate(view_of(b"a", b"b"), [b"DBSIZE"]) == 2


@pytest.mark.parametrize(
    ("args", "keys"),
    [
        ((b"a", b"c"), [b"a", b"b"]),
        ((b"-", b"+"), [b"a", b"b", b"c"]),
        ((b"-", b"c"), [b"a", b"b"]),
        ((b"b", b"+"), [b"b", b"c"]),
        ((b"c", b"a"), []),
        ((b"+", b"-"), []),
        ((b"+", b"+"), []),
        ((b"-", b"-"), []),
        ((b"-", b"+", b"LIMIT", b"2"), [b"a", b"b"]),
        ((b"-", b"+", b"limit", b"0"), []),
    ],
)
def test_range(args: tuple[bytes, ...], keys: list[bytes]) -> None:
    expected = [part for key in keys for part in (key, b"value of " + key)]
    assert run(view_of(b"b", b"a", b"c"), b"RANGE", *args) == expected


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ((b"COUNT",), "ERR syntax error"),
        ((b"COUNT", b"5", b"TYPE"), "ERR syntax error"),
        ((b"COUNT", b"x", b"TYPE"), "ERR value is not an integer or out of range"),
        ((b"COUNT", b"0", b"COUNT", b"x"), "ERR syntax error"),
    ],
)
def test_scan_reports_its_first_invalid_option(options: tuple[bytes, ...], error: str) -> None:
    assert refusal(View(KeySpace()), b"SCAN", b"0", *options) == error


@pytest.mark.parametrize("args", [(b"LIMIT",), (b"LIMIT", b"1", b"2"), (b"COUNT", b"1")])
def test_range_refuses_invalid_options(args: tuple[bytes, ...]) -> None:
    assert refusal(View(KeySpace()), b"RANGE", b"-", b"+", *args) == "ERR syntax error"


def test_range_limit_must_be_a_count() -> None:
    assert (
        refusal(View(KeySpace()), b"RANGE", b"-", b"+", b"LIMIT", b"x") == "ERR value is not an integer or out of range"
    )
    assert (
        refusal(View(KeySpace()), b"RANGE", b"-", b"+", b"LIMIT", b"-1")
        == "ERR value is out of range, must be positive"
    )


@pytest.mark.parametrize("args", [(b"KEYS", b"*"), (b"RANGE", b"-", b"+")])
def test_a_long_read_shows_one_moment(args: tuple[bytes, ...]) -> None:
    view = view_of(*MANY)
    expected = run(view, *args)
    long_read = begin(view, *args)
    next(long_read)
    view.keyspace.apply([("DEL", MANY[-1]), ("UPD", MANY[-2], b"later"), ("SET", b"zzz", b"later")])
    next(long_read)
    view.keyspace.apply([("FLUSHALL",), ("SET", b"000", b"later")])
    view.keyspace.free_some()
    assert drain(long_read) == expected
    assert run(view, b"KEYS", b"*") == [b"000"]


def test_an_abandoned_read_releases_its_snapshot() -> None:
    view = view_of(*MANY)
    run(view, b"KEYS", b"*")  # This completes the index.
    long_read = begin(view, b"KEYS", b"*")
    while not has_snapshot(view):
        next(long_read)
    long_read.close()
    assert not has_snapshot(view)
    view.keyspace.apply([("SET", b"new", b"")])
    assert not view.keyspace.merge_some()


@pytest.mark.parametrize("args", [(b"KEYS", b"*"), (b"RANGE", b"-", b"+")])
def test_replies_have_a_size_limit(args: tuple[bytes, ...]) -> None:
    view = view_of(b"a", b"b", limits=Limits(reply_bytes_max=1))
    assert "reply is too long" in refusal(view, *args)
    assert not has_snapshot(view)


def digest_of(keyspace: KeySpace) -> Reply:
    return drain(digest(View(keyspace)))


def test_the_digest_depends_only_on_the_content() -> None:
    one = view_of(b"a", b"b", b"c").keyspace
    other = view_of(b"c", b"x", b"b").keyspace
    assert digest_of(one) != digest_of(other)
    other.apply([("DEL", b"x"), ("SET", b"a", b"value of a")])
    assert digest_of(one) == digest_of(other)


@given(st.dictionaries(st.binary(max_size=3), st.binary(max_size=3)), st.dictionaries(st.binary(), st.binary()))
def test_digests_differ_if_content_differs(one: dict[bytes, bytes], other: dict[bytes, bytes]) -> None:
    digests = []
    for pairs in (one, other):
        keyspace = KeySpace()
        keyspace.apply([("SET", key, value) for key, value in pairs.items()])
        digests.append(digest_of(keyspace))
    assert (digests[0] == digests[1]) == (one == other)


def test_the_digest_format_is_stable() -> None:
    """Nodes of different versions compare digests."""
    assert digest_of(KeySpace()) == "cae66941d9efbd404e4d88758ea67670"
    assert digest_of(view_of(b"a", b"b").keyspace) == "5bf104cc77de8cdeb082ada58043af66"


def numbered_hash(count: int) -> tuple:
    return ("HSET", b"h", *(b"%d" % number for number in range(2 * count)))


@pytest.mark.parametrize(
    ("entries", "expected"),
    [
        ([("SET", b"s", b"text"), ("EXPIREAT", b"s", 5000)], "1a157b6cb4468e05f5041978f59e9d62"),
        ([("SETRANGE", b"s", 100_000, b"end"), ("APPEND", b"s", b"more")], "2db0bed51c070e2baceae2e0ab1c57ba"),
        ([numbered_hash(2)], "dee3acef6aaed9f6a19a2ecbffb242ee"),
        ([numbered_hash(100), ("EXPIREAT", b"h", 5000)], "2a62b2ba4d01b1fea4c66d877f0575f3"),
        ([numbered_hash(5000), ("SET", b"s", b"")], "b7127bda5d9425e1d9bed2add47ad04e"),
    ],
    ids=["string", "edited string", "packed hash", "hash", "spread hash"],
)
def test_digests_match_those_of_older_nodes(entries: list[tuple], expected: str) -> None:
    """The expected values were computed with commit b0e81d9, which represented values differently."""
    keyspace = KeySpace()
    keyspace.apply(entries)
    assert digest_of(keyspace) == expected


def test_a_digest_is_sliced_by_bytes_too() -> None:
    keyspace = KeySpace()
    keyspace.apply([("SET", b"%d" % number, bytes(DIGEST_SLICE_BYTES // 2)) for number in range(8)])
    assert len(list(digest(View(keyspace)))) >= 4
    keyspace.apply([("SET", b"long", bytes(8 * DIGEST_SLICE_BYTES))])
    assert len(list(digest(View(keyspace)))) >= 4 + 8


@pytest.mark.parametrize("effect", forms.size(["HSET"], ["HSET", "SADD", "RPUSH"]))
@pytest.mark.parametrize("size", [24, 500])  # The smallest hashes and sets are stored in packed form.
def test_a_digest_pauses_between_small_collections(effect: str, size: int) -> None:
    keyspace = KeySpace()
    items = [b"%d" % number for number in range(size)]
    keyspace.apply([(effect, b"%d" % number, *items) for number in range(50_000 // size)])
    assert 10 <= len(list(digest(View(keyspace)))) < 100


@pytest.mark.parametrize("size", [DIGEST_SLICE_BYTES - 1, DIGEST_SLICE_BYTES, 3 * DIGEST_SLICE_BYTES + 1])
def test_a_long_value_has_the_same_digest_format(size: int) -> None:
    keyspace = KeySpace()
    keyspace.apply([("SET", b"a", bytes(size)), ("SET", b"b", b"1")])
    content = b"\0\0\0\1a" + size.to_bytes(4, "big") + bytes(size) + b"\0\0\0\1b\0\0\0\x011"
    assert digest_of(keyspace) == blake2b(content, digest_size=16).hexdigest()


def test_an_expensive_pattern_matches_fewer_keys_per_slice() -> None:
    view = view_of(*(b"%01000d" % number for number in range(200)))
    pauses = {pattern: sum(1 for _ in begin(view, b"KEYS", pattern)) for pattern in (b"*1", b"*" + b"?0" * 500 + b"*")}
    assert pauses[b"*1"] < 5
    assert min(200, pauses.popitem()[1]) == 200
