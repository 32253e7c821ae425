"""Tests which deletions `kvnode recover` lists."""

import pytest

from kvclient.migration.pieces import temporary_name
from kvnode.admin.recover.finding.deletions import ELEMENT_SPANS_MAX, LISTED_MAX, Kind, recent_deletions
from kvnode.admin.recover.finding.flushes import flush_seqs
from kvnode.admin.recover.finding.selection import Scope
from kvnode.cli.timestamps import parse_age
from tests.support.undoing import log

ALL = Scope(None, None)


def listed(*timed, scope=ALL):
    found, _ = recent_deletions(log(*timed), scope, lambda _: None)
    return [(each.undone.first_seq, each.undone.last_seq, each.flush or each.keys or each.elements) for each in found]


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
    (before, large, *small), omitted = recent_deletions(log(*sorted(routine + burst)), ALL, lambda _: None)
    assert (large.undone.option, large.keys, large.others) == ("--undo 12-61,63-112,114-163,165-214", 200, 3)
    assert [each.time_ms // 1000 for each in (before, *small)] == [*range(10, 15), *range(60 - LISTED_MAX, 60)]
    assert omitted == 55 - LISTED_MAX


NAMES = [b"%d" % number for number in range(200)]
DELIVERY = "TX", [("RPOP", b"celery", 1), ("HSET", b"kvnode:receipts", b"1", b"")]


@pytest.mark.parametrize(
    "effect",
    [
        *((verb, b"k", *NAMES) for verb in ("HDEL", "SREM", "ZREM", "XDEL")),
        *((verb, b"k", 200) for verb in ("LPOP", "RPOP", "XTRIM")),
        *((verb, b"k", 3, 200) for verb in ("LSPLICE", "LREM", "ZREMRANGE")),
    ],
    ids=lambda effect: effect[0],
)
def test_a_large_removal_of_elements_is_listed(effect):
    assert listed((1, effect)) == [(1, 1, 200)]


def test_a_removal_in_batches_or_one_by_one_is_one_burst():
    batches = [(1, ("HDEL", b"k", *NAMES[at : at + 99])) for at in (0, 99, 198)]
    assert listed(*batches) == [(1, 3, 200)]
    assert listed(*((1, ("HDEL", b"k", name)) for name in NAMES)) == [(1, 200, 200)]
    assert listed((1, ("LPOP", b"k", 200)), (1, ("LPOP", b"k", 1))) == [(1, 1, 200)]
    assert listed((1, ("HDEL", b"k", b"f")), scope=Scope(b"k", None)) == [(1, 1, 1)]


def test_the_routine_of_workers_and_expiry_is_not_listed():
    routine = [
        DELIVERY,
        ("TX", [("ZREM", b"delayed", *NAMES), ("LPUSH", b"wait", *NAMES)]),
        ("TX", [("LPUSH", b"active", b"1"), ("RPOP", b"wait", 1)]),
        ("HSET", b"unacked", b"1", b""),
        ("TX", [("HDEL", b"unacked", b"1"), ("ZREM", b"unacked_index", b"1")]),
        ("TX", [("XADD", b"events", b"1-1", b"", b""), ("XTRIM", b"events", 100)]),
        ("HEXPIREAT", b"h", *(each for name in NAMES for each in (name, b"1"))),
        ("HDEL", b"h", *NAMES),
    ]
    assert listed(*((2, entry) for entry in routine * 30)) == []


def test_a_purge_of_one_key_stays_in_the_list_among_many_later_deletions():
    timed = [(1, ("LPUSH", b"celery", *NAMES)), (1, DELIVERY), (1, ("DEL", b"celery"))]
    found, _ = recent_deletions(
        log(*timed, *((1000 * at, ("DEL", b"a%d" % at)) for at in range(50))), ALL, lambda _: None
    )
    assert (found[0].undone.option, found[0].elements) == ("--undo 3", 199)


def test_the_command_for_a_burst_leaves_out_the_workers_entries():
    finish = "TX", [("DEL", b"q:lock"), ("HSET", b"q:stats", b"done", b"1")]
    for rounds, option in ((2, "--undo 1,4"), (20, "--undo 1-58 --deletions-only")):
        entries = [("DEL", b"q:job"), ("LPOP", b"wait", 1), finish] * rounds
        found, _ = recent_deletions(log(*((1, entry) for entry in entries)), ALL, lambda _: None)
        assert [each.undone.option for each in found if each.kind is Kind.KEYS] == [option]


def test_an_age_needs_a_number_a_unit_and_ago():
    assert {parse_age(text) for text in ("90 minutes ago", "1.5h ago", " 5400  Sec AGO ")} == {5_400_000}
    assert parse_age("now") == 0
    assert {parse_age(text) for text in ("10 minutes", "10 ago", "-1 h ago", "1 month ago", "5 ms ago")} == {None}


def test_evictions_are_not_listed_and_invalidations_displace_no_other_deletion():
    assert listed(*((1, ("EVICT", b"page:" + name)) for name in NAMES)) == []
    invalidations = [(5000 * number, ("DEL", b"page:%d" % number)) for number in range(1, 20)]
    found = listed((1, ("SETTING", b"config:cache_keys", b"=page:*")), (1, ("DEL", b"order:1")), *invalidations)
    assert [seq for seq, *_ in found] == [2, 20, 21]


@pytest.mark.parametrize("batches", [30, ELEMENT_SPANS_MAX + 5])
def test_the_command_for_a_long_removal_of_elements_undoes_no_step_of_a_worker(batches):
    steps = ("ZREM", b"rq:scheduled:default", *NAMES[:20]), ("LSPLICE", b"rq:queue:default:intermediate", 0, 1)
    found, _ = recent_deletions(log(*((1, step) for step in steps * batches)), ALL, lambda _: None)
    purge = found[0]
    scope = Scope(None if purge.is_exact else purge.pattern, None)
    undone = [step for seq, step in enumerate(steps * batches, 1) if seq in purge.undone and scope.has(0, step[1])]
    assert undone == [steps[0]] * batches
