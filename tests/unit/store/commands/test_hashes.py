"""Tests the hash commands against a dict while records are committed or lost, and incremental work on large hashes."""

from __future__ import annotations

from collections.abc import Generator
from copy import deepcopy
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvnode.reply import RAISE_IT, CommandError, Pairs, Reply
from kvnode.store.command_table import resolve
from kvnode.store.digest import digest
from kvnode.store.journal import OPEN
from kvnode.store.keyspace import KeySpace
from kvnode.store.limits import Limits
from kvnode.store.table import SPREAD_MIN
from kvnode.store.types.packed import SMALL
from kvnode.store.view import View
from tests.support import forms
from tests.support.key_space import committed_content, content
from tests.support.leader import Leader, drain
from tests.support.store.hosts import new_evaluation
from tests.support.store.modeling import LIMITS, NUMBERS, Node, is_int64, request, request_on

MANY = {b"%d" % number: b"v%d" % number for number in range(5 * SPREAD_MIN)}

Hashes = dict[bytes, dict[bytes, bytes]]


def words(fields: dict[bytes, bytes]) -> list[bytes]:
    return [word for pair in fields.items() for word in pair]


def evaluate(view: Any, *args: bytes) -> Any:
    """Call the handler, and return its reply or its LongCommand."""
    command = resolve(list(args))
    assert command.evaluate is not None
    return command.evaluate(view, list(args))


def ask(view: Any, *args: bytes) -> Any:
    """Return the reply, after running all slices of a long command."""
    reply = evaluate(view, *args)
    return plain(drain(reply) if isinstance(reply, Generator) else reply)


def plain(reply: Any) -> Any:
    if isinstance(reply, Pairs):
        pairs = list(zip(reply.flat[::2], reply.flat[1::2], strict=True))
        return dict(pairs) if reply.is_map else pairs
    return reply


def refusal(view: Any, *args: bytes) -> str:
    with pytest.raises(CommandError) as error:
        ask(view, *args)
    return error.value.text


def scan_all(view: Any, key: bytes, *options: bytes, then: Any = None) -> list[bytes]:
    """Return all fields, including repeats. `then` is called after each page, and may return another view."""
    found: list[bytes] = []
    cursor = b"0"
    while True:
        cursor, part = ask(view, b"HSCAN", key, cursor, *options)
        found += part[::2]
        if cursor == b"0":
            return found
        view = (then and then()) or view


class Model:
    """A minimal, independent implementation of Redis's replies."""

    def __init__(self) -> None:
        self.hashes: Hashes = {}

    def run(self, name: bytes, *args: bytes) -> Reply:
        reply: Reply = getattr(self, name.decode().lower())(*args)
        self.hashes = {key: fields for key, fields in self.hashes.items() if fields}
        return reply

    def of(self, key: bytes) -> dict[bytes, bytes]:
        return self.hashes.setdefault(key, {})

    def hset(self, key: bytes, *args: bytes) -> Reply:
        pairs = dict(zip(args[::2], args[1::2], strict=True))
        for size, what, limit in [
            (len(key), "key", 8),
            *(size for each in zip(args[::2], args[1::2], strict=True) for size in sizes(*each)),
        ]:
            if size > limit:
                return f"-ERR {what} is too long ({size} bytes, the limit is {limit}: {what}_bytes_max){RAISE_IT}"
        count = len(pairs.keys() - self.of(key).keys())
        self.of(key).update(pairs)
        return count

    def hmset(self, key: bytes, *args: bytes) -> Reply:
        reply = self.hset(key, *args)
        return reply if isinstance(reply, str) else "OK"

    def hsetnx(self, key: bytes, field: bytes, value: bytes) -> Reply:
        return 0 if field in self.of(key) else self.hset(key, field, value)

    def hget(self, key: bytes, field: bytes) -> Reply:
        return self.of(key).get(field)

    def hmget(self, key: bytes, *fields: bytes) -> Reply:
        return [self.of(key).get(field) for field in fields]

    def hexists(self, key: bytes, field: bytes) -> Reply:
        return int(field in self.of(key))

    def hstrlen(self, key: bytes, field: bytes) -> Reply:
        return len(self.of(key).get(field, b""))

    def hlen(self, key: bytes) -> Reply:
        return len(self.of(key))

    def hgetall(self, key: bytes) -> Any:
        return dict(self.of(key))

    def hdel(self, key: bytes, *fields: bytes) -> Reply:
        return sum([self.of(key).pop(field, None) is not None for field in fields])

    def hincrby(self, key: bytes, field: bytes, amount: bytes) -> Reply:
        value = self.of(key).get(field, b"0")
        if not is_int64(amount):
            return "-ERR value is not an integer or out of range"
        if not is_int64(value):
            return "-ERR hash value is not an integer"
        total = int(value) + int(amount)
        if not is_int64(b"%d" % total):
            return "-ERR increment or decrement would overflow"
        reply = self.hset(key, field, b"%d" % total)
        return reply if isinstance(reply, str) else total


def sizes(field: bytes, value: bytes) -> list[tuple[int, str, int]]:
    return [(len(field), "value", 24), (len(value), "value", 24)]


LARGE = dict(list(MANY.items())[: SPREAD_MIN + 1])
"""This hash is one field above SPREAD_MIN, so the steps cross that threshold in both directions."""

KEY = st.sampled_from([b"a", b"b", b"large", b"large", b"too long a key"])
FIELD = st.sampled_from([b"0", b"1", b"2", b"x", b"", b"longer than a key", b"a field that is far too long"])
VALUE = st.sampled_from([*NUMBERS, b"", b"a value of 25 bytes, alas"])


def on_fields(name: bytes, *args: st.SearchStrategy[bytes]) -> st.SearchStrategy[list[bytes]]:
    return st.tuples(KEY, request_on(name, *args)).map(lambda parts: [name, parts[0], *parts[1][1:]])


REQUEST = st.one_of(
    *(request(name, KEY) for name in (b"HGETALL", b"HLEN")),
    *(request(name, KEY, FIELD) for name in (b"HGET", b"HEXISTS", b"HSTRLEN")),
    *(on_fields(name, FIELD, VALUE) for name in (b"HSET", b"HMSET")),
    *(on_fields(name, FIELD) for name in (b"HDEL", b"HDEL", b"HMGET")),
    request(b"HSETNX", KEY, FIELD, VALUE),
    request(b"HINCRBY", KEY, FIELD, st.sampled_from(NUMBERS)),
    request_on(b"HDEL", st.just(b"b")).map(lambda _: [b"HDEL", b"large", *LARGE]),
)
STEPS = st.lists(st.one_of(REQUEST, REQUEST, REQUEST, st.sampled_from(["log", "apply one", "lose"])), max_size=30)


@settings(max_examples=forms.size(10, 20, long=100))
@given(STEPS)
def test_replies_and_committed_state_match_the_model(steps: list) -> None:
    node, model = Node(), Model()
    committed = View(node.follower)
    logged: list[Hashes] = [{}]  # the state after each record, from the last committed one on
    for step in [[b"HSET", b"large", *words(LARGE)], "log", "apply one", *steps]:
        match step:
            case "log":
                if node.evaluation.effects:
                    logged.append(deepcopy(model.hashes))
                node.log()
            case "apply one":
                if node.records:
                    del logged[0]
                node.apply_one()
            case "lose":
                node.evaluation.roll_back(logged=True)
                while node.evaluation.undo_some(100):
                    pass
                node.records.clear()
                del logged[1:]
                model.hashes = deepcopy(logged[0])
                assert content(node.evaluation.keyspace) == content(node.follower)
            case args:
                reply = node.run(*args)
                if isinstance(reply, Generator):
                    reply = drain(evaluate(node.evaluation, *args))
                assert plain(reply) == model.run(*args)
        for key in (b"a", b"large"):
            there = logged[0].get(key, {})
            assert ask(committed, b"HGETALL", key) == there
            assert ask(committed, b"HLEN", key) == len(there)
            assert ask(committed, b"HMGET", key, b"0", b"x") == [there.get(b"0"), there.get(b"x")]
    assert {key: value for key, (value, _) in content(node.evaluation.keyspace).items()} == model.hashes


def test_effects_hold_only_written_and_deleted_fields() -> None:
    evaluation = new_evaluation(KeySpace(LIMITS))
    for request_ in (
        "HSET h a 1 b 1 a 2",
        "HSETNX h a 3",
        "HSET h a 2",
        "HINCRBY h a 5",
        "HINCRBYFLOAT h a 0.5",
        "HDEL h none b b",
        "HDEL h none",
        "HDEL none a",
        "HDEL h a",
    ):
        evaluate(evaluation, *request_.encode().split())
    assert evaluation.effects == [
        ("HSET", b"h", b"a", b"1", b"b", b"1", b"a", b"2"),
        ("HSET", b"h", b"a", b"2"),
        ("HSET", b"h", b"a", b"7"),
        ("HSET", b"h", b"a", b"7.5"),
        ("HDEL", b"h", b"b"),
        ("HDEL", b"h", b"a"),
    ]
    assert not len(evaluation.keyspace)


@pytest.mark.parametrize("name", ["HSET h a 1", "HSETNX h a 1", "HINCRBY h a 1", "HINCRBYFLOAT h a 1"])
def test_hash_writes_are_refused_until_all_members_support_them(name: str) -> None:
    evaluation = new_evaluation(KeySpace())
    evaluation.host.why_not_version = lambda version: "node B is of version 0.1.0"
    text = "CLUSTERDOWN node B is of version 0.1.0; the command was not applied"
    assert refusal(evaluation, *name.encode().split()) == text
    assert not evaluation.effects


def store_of(fields: dict[bytes, bytes], limits: Limits | None = None) -> View:
    keyspace = KeySpace(limits) if limits else KeySpace()
    keyspace.apply([("HSET", b"h", *words(fields)), ("SET", b"text", b"")])
    return View(keyspace)


def test_replies_and_digests_do_not_depend_on_insertion_order() -> None:
    one, other = store_of(MANY), store_of(dict(reversed(MANY.items())))
    assert ask(one, b"HGETALL", b"h") == ask(other, b"HGETALL", b"h") == MANY
    assert scan_all(one, b"h", b"COUNT", b"100") == scan_all(other, b"h", b"COUNT", b"100")
    assert drain(digest(one)) == drain(digest(other))


@pytest.mark.parametrize("count", [2, SMALL.count, SMALL.count + 1, SPREAD_MIN, SPREAD_MIN + 1, len(MANY)])
def test_fields_are_listed_in_sorted_order_at_every_size(count: int) -> None:
    pairs = list(MANY.items())[:count]
    shrunk = store_of({b"extra": b"", **MANY})
    shrunk.keyspace.apply([("HDEL", b"h", b"extra", *list(MANY)[count:])])
    expected = dict(sorted(pairs))
    for view in (store_of(dict(pairs)), store_of(dict(reversed(pairs))), shrunk):
        assert ask(view, b"HKEYS", b"h") == [*expected]
        assert ask(view, b"HVALS", b"h") == [*expected.values()]
        assert words(ask(view, b"HGETALL", b"h")) == words(expected)


@pytest.mark.parametrize("name", [b"HGETALL", b"HKEYS", b"HVALS"])
def test_a_large_hash_is_read_in_slices_as_of_one_moment(name: bytes) -> None:
    view = store_of(MANY)
    long_read = evaluate(view, name, b"h")
    next(long_read)
    view.keyspace.apply([("HSET", b"h", b"0", b"later", b"new", b"later"), ("HDEL", b"h", *list(MANY)[1:4000])])
    next(long_read)
    view.keyspace.apply([("DEL", b"h"), ("HSET", b"h", b"later", b"")])
    expected = {b"HGETALL": words(MANY), b"HKEYS": [*MANY], b"HVALS": [*MANY.values()]}
    reply = drain(long_read)
    assert sorted(reply.flat if isinstance(reply, Pairs) else reply) == sorted(expected[name])
    assert not view.keyspace.db.snapshots
    assert isinstance(evaluate(view, name, b"h"), Pairs | list), "a small one is read at once"


def test_wide_hash_requests_run_in_slices() -> None:
    evaluation = new_evaluation(KeySpace())

    def run(*args: bytes) -> Reply:
        command = resolve(list(args))
        assert command.is_wide(list(args))
        return drain(command.in_slices(evaluation, list(args)))

    assert run(b"HSET", b"h", *words(MANY), b"0", b"again") == len(MANY)
    assert run(b"HMGET", b"h", *MANY) == [b"again", *list(MANY.values())[1:]]
    assert run(b"HDEL", b"h", *MANY, b"0") == len(MANY)
    assert not len(evaluation.keyspace)


@pytest.mark.parametrize("name", [b"HGETALL", b"HKEYS", b"HVALS", b"HMGET", b"HRANDFIELD"])
@pytest.mark.parametrize("fields", [{b"1": b"1", b"2": b"2"}, MANY], ids=["small", "large"])
def test_replies_have_a_size_limit(name: bytes, fields: dict[bytes, bytes]) -> None:
    view = store_of(fields, Limits(reply_bytes_max=1))
    args = {b"HMGET": (b"1", b"2"), b"HRANDFIELD": (b"1000",)}.get(name, ())
    assert "reply is too long" in refusal(view, name, b"h", *args)


# HSCAN


@settings(max_examples=forms.size(2, 5, long=20))
@given(st.sets(st.sampled_from(list(MANY)), max_size=20), st.integers(300, 3_000), st.booleans())
def test_a_scan_returns_every_field_that_exists_throughout(gone: set[bytes], count: int, moves: bool) -> None:
    """Uncommitted writes add and delete thousands of other fields meanwhile, and the scan moves to another node."""
    node = Node(new_evaluation(KeySpace()), KeySpace())
    node.run(b"HSET", b"h", *words(MANY))
    node.log()
    node.apply_one()
    views = [View(node.evaluation.keyspace), View(node.follower)]
    pages = iter(range(1_000_000))

    def change() -> View:
        page = next(pages)
        node.run(b"HDEL", b"h", *gone, *(b"new %d %d" % (page - 1, number) for number in range(700)))
        node.run(b"HSET", b"h", *(b"new %d %d" % (page, number // 2) for number in range(1_400)))
        if page % 3 == 2:
            node.log()
        while page % 3 == 2 and node.records:
            node.apply_one()
        return views[page % 2 if moves else 0]

    found = scan_all(views[0], b"h", b"COUNT", b"%d" % count, then=change)
    assert MANY.keys() - gone <= set(found)
    assert len([field for field in found if field in MANY]) <= len(MANY), "none twice"


def test_a_scan_reports_the_uncommitted_changes_that_it_saw() -> None:
    node = Node(new_evaluation(KeySpace()), KeySpace())
    node.run(b"HSET", b"h", *words(MANY))
    node.log()
    node.apply_one()
    view = View(node.evaluation.keyspace)
    assert sorted(scan_all(view, b"h", b"COUNT", b"700")) == sorted(MANY)
    assert view.seen == 0
    node.run(b"HDEL", b"h", b"1", b"2")
    node.run(b"HSET", b"h", b"3", b"later", b"new", b"later")
    assert sorted(scan_all(view, b"h")) == sorted({b"new": b"", **MANY}.keys() - {b"1", b"2"})
    assert view.seen == OPEN
    assert committed_content(node.evaluation)[b"h"][0] == MANY


def test_a_scan_ends_when_its_hash_shrinks_or_is_deleted() -> None:
    view = store_of(MANY)
    cursor, _ = ask(view, b"HSCAN", b"h", b"0")
    view.keyspace.apply([("HDEL", b"h", *list(MANY)[2:])])
    assert scan_all(view, b"h") in ([b"0", b"1"], [b"1", b"0"])
    assert ask(view, b"HSCAN", b"h", cursor)[0] == b"0"
    view.keyspace.apply([("DEL", b"h")])
    assert ask(view, b"HSCAN", b"h", cursor) == [b"0", []]


def test_a_page_has_fewer_fields_if_values_are_long() -> None:
    fields = {b"%d" % number: bytes(1024 * 1024) for number in range(40)}
    view = store_of(fields, Limits(reply_bytes_max=32 * 1024 * 1024))
    cursor, part = ask(view, b"HSCAN", b"h", b"0", b"COUNT", b"1000")
    assert cursor != b"0"
    assert 2 <= len(part) <= 32
    assert sorted(scan_all(view, b"h", b"COUNT", b"1000")) == sorted(fields)


def test_a_page_is_read_at_once_if_the_scan_order_is_current() -> None:
    view = store_of(MANY)
    assert isinstance(evaluate(view, b"HSCAN", b"h", b"0"), Generator)
    cursor, part = ask(view, b"HSCAN", b"h", b"0", b"MATCH", b"*7", b"COUNT", b"1000")
    assert all(field.endswith(b"7") for field in part[::2])
    assert isinstance(evaluate(view, b"HSCAN", b"h", cursor), list)
    view.keyspace.apply([("HSET", b"h", *words({b"new %d" % number: b"" for number in range(7 * SPREAD_MIN)}))])
    assert isinstance(evaluate(view, b"HSCAN", b"h", cursor), Generator), "the order must be rebuilt"


# HRANDFIELD


@pytest.mark.parametrize("fields", [dict(list(MANY.items())[:200]), MANY], ids=["small", "large"])
def test_random_fields(fields: dict[bytes, bytes]) -> None:
    view = store_of(fields)
    ones = {ask(view, b"HRANDFIELD", b"h") for _ in range(50)}
    assert ones <= fields.keys()
    assert len(ones) > 10
    for count in (1, 100, 150, 1_500, 6_000):
        different = ask(view, b"HRANDFIELD", b"h", b"%d" % count, b"WITHVALUES")
        assert len(different) == len(dict(different)) == min(count, len(fields))
        assert dict(different).items() <= fields.items()
        repeated = ask(view, b"HRANDFIELD", b"h", b"-%d" % count)
        assert len(repeated) == count
        assert set(repeated) <= fields.keys()
    text = "ERR value is out of range, must be at least -1000000"
    assert refusal(view, b"HRANDFIELD", b"h", b"-1000001") == text


@pytest.mark.parametrize("args", [(), (b"-3", b"WITHVALUES"), (b"3000",)])
def test_random_fields_report_the_uncommitted_record_that_they_saw(args: tuple[bytes, ...]) -> None:
    evaluation = new_evaluation(KeySpace())
    evaluate(evaluation, b"HSET", b"h", *words(MANY))
    evaluation.mark_logged(1)
    for seen in (1, 0):
        view = View(evaluation.keyspace)
        assert ask(view, b"HRANDFIELD", b"h", *args)
        assert view.seen == seen
        evaluation.journal.commit(1)


@pytest.mark.parametrize(
    "line", ["HSET k ? v", "HSETNX k ? v", "HINCRBY k ? 1", "HINCRBYFLOAT k ? 1", "SADD k ?", "ZADD k 1 ?", "RPUSH k ?"]
)
def test_an_element_has_the_size_limit_of_a_value(line: str) -> None:
    leader = Leader(Limits(value_bytes_max=100_000))
    assert leader.ask(*line.replace("?", "x" * 100_000).split()) in (1, b"1")
    assert "value_bytes_max" in leader.ask(*line.replace("?", "x" * 100_001).split())
    leader.assert_state_is_reproducible()
