"""Tests which deletions `kvnode recover` lists, and the values that undoing them gives."""

from dataclasses import replace

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvclient.migration.pieces import temporary_name
from kvnode.admin.backup.build import State
from kvnode.admin.backup.download import empty_source
from kvnode.admin.recover.deletions import LISTED_MAX, Scope, flush_seqs, recent_deletions
from kvnode.admin.recover.undo import undoing
from kvnode.admin.recover.values import batches_in
from kvnode.cli.timestamps import parse_age
from kvnode.log.checkpoint import key_entries
from kvnode.log.files import REAL
from kvnode.log.mark import RecordEnd
from kvnode.log.record import Record

ALL = Scope(None, None)


def log(*timed):
    """Return a source with a record for each pair of a time and an entry."""

    def records():
        for seq, (time_ms, entry) in enumerate(timed, 1):
            yield Record(msgpack.packb(entry), 0, 0, seq, 1, time_ms, 0, [entry], None)

    return replace(empty_source(""), end=RecordEnd(len(timed)), end_ms=timed[-1][0], has_log=True, records=records)


def listed(*timed, scope=ALL):
    found, _ = recent_deletions(log(*timed), scope, lambda _: None)
    return [(each.first_seq, each.last_seq, each.flush or each.keys) for each in found]


def undone(entries, first_seq):
    source = log(*((1, entry) for entry in entries))
    with undoing(source, range(first_seq, len(entries) + 1)) as undo:
        batches = batches_in(key_entries(State(REAL, undo.source, source.path / "unused").entries()))
        return {(db, key): effects[0][2] for batch in batches for db, key, _, effects in undo.deleted_among(batch)}


def test_flushes_and_deletions_are_found_in_transactions():
    timed = [
        (1, ("FLUSHALL",)),
        (2, ("TX", [("SET", b"a", b""), ("DEL", b"b"), ("IN", 3, ("DEL", b"b"))])),
        (3, ("TX", [("SET", b"a", b""), ("IN", 3, ("FLUSHDB",))])),
        (4, ("DEL", b"a")),
    ]
    assert listed(*timed) == [(1, 1, "FLUSHALL"), (2, 2, 2), (3, 3, "FLUSHDB of database 3"), (4, 4, 1)]
    assert listed(*timed, scope=Scope(b"b", 0)) == [(1, 1, "FLUSHALL"), (2, 2, 1)]
    assert [[*flush_seqs(log(*timed), Scope(None, db))] for db in (None, 0, 3)] == [[1, 3], [1], [1, 3]]


def test_overwritten_and_internal_keys_are_not_listed():
    overwrite = "TX", [("DEL", b"a"), ("SADD", b"a", b"x")]
    assert listed((1, overwrite), (1, ("DEL", b"kvnode:receipts")), (1, ("DEL", temporary_name(b"a")))) == []


@pytest.mark.parametrize(
    ("between", "key", "time_ms", "is_listed"),
    [
        (("NOOP",), b"a", 50, False),
        (("NOOP",), b"a", 49, True),
        (("UPD", b"a", b""), b"a", 60, False),
        (("RENAME", b"a", b"b"), b"b", 60, False),
        (("SET", b"a", b""), b"a", 60, True),
        (("PERSIST", b"a"), b"a", 60, True),
        (("EXPIREAT", b"a", 999), b"a", 60, True),
    ],
)
def test_an_expiry_is_not_listed(between, key, time_ms, is_listed):
    timed = (1, ("EXPIREAT", b"a", 50)), (2, between), (time_ms, ("DEL", key)), (99, ("NOOP",))
    assert bool(listed(*timed)) == is_listed


def test_a_burst_stands_out_from_routine_deletions():
    routine = [(1000 * second, ("DEL", b"lock:%d" % second)) for second in range(60)]
    burst = [(10_001 + 20 * number, ("DEL", b"order:%d" % number)) for number in range(200)]
    (large, *small), omitted = recent_deletions(log(*sorted(routine + burst)), ALL, lambda _: None)
    assert (large.first_seq, large.last_seq, large.prefix, large.keys, large.others) == (12, 214, b"order:", 200, 3)
    assert (len(small), omitted) == (LISTED_MAX, 60 - LISTED_MAX)


def test_each_key_returns_as_it_was_just_before_its_first_deletion():
    before = [("SET", key, b"old") for key in (b"a", b"b", b"kept")]
    burst = [
        ("DEL", b"a"),
        ("SET", b"a", b"recreated"),
        ("APPEND", b"b", b"er"),
        ("IN", 2, ("SET", b"c", b"new")),
        ("TX", [("SET", b"scratch", b""), ("DEL", b"scratch"), ("DEL", b"a"), ("DEL", b"b")]),
        ("IN", 2, ("FLUSHDB",)),
        ("IN", 2, ("SET", b"c", b"recreated")),
    ]
    assert undone(before + burst, 4) == {(0, b"a"): b"old", (0, b"b"): b"older", (2, b"c"): b"new"}


KEYS = st.sampled_from([b"a", b"b", b"c"])


@given(st.lists(st.tuples(st.sampled_from(["APPEND", "DEL", "RENAME"]), KEYS, KEYS), min_size=10, max_size=30))
def test_renames_during_a_burst_never_give_a_wrong_value(steps):
    values, expected, entries = {}, {}, []
    for number, (verb, key, target) in enumerate(steps):
        if verb == "APPEND" or key not in values:
            entries.append(("APPEND" if key in values else "SET", key, b"%d," % number))
            values[key] = values.get(key, b"") + b"%d," % number
        elif verb == "DEL" or key == target:
            entries.append(("DEL", key))
            expected.setdefault((0, key), values.pop(key))
        else:
            entries.append(("RENAME", key, target))
            values[target] = values.pop(key)
    assert undone(entries, 1).items() <= expected.items()


def test_an_age_needs_a_number_a_unit_and_ago():
    assert {parse_age(text) for text in ("90 minutes ago", "1.5h ago", " 5400  Sec AGO ")} == {5_400_000}
    assert parse_age("now") == 0
    assert {parse_age(text) for text in ("10 minutes", "10 ago", "-1 h ago", "1 month ago", "5 ms ago")} == {None}
