"""Tests what a comparison with Redis cannot show for lists, sets and SORT: effects, limits, expiry and slices."""

from __future__ import annotations

from collections import Counter
from collections.abc import Generator
from random import Random

import pytest

from kvnode.reply import CommandError
from kvnode.store.command_table import resolve
from kvnode.store.commands.lists import SEARCH_SLICE
from kvnode.store.execution.arguments import KEYS_MAX
from kvnode.store.execution.slicing import WORK_SLICE
from kvnode.store.limits import Limits
from kvnode.store.sequence import Deque
from kvnode.store.table import SPREAD_MIN, Table, free_some
from kvnode.store.view import DETACHED
from tests.support.forms import size
from tests.support.leader import Leader, drain, words


def after(*requests, limits=None):
    leader = Leader(limits or Limits())
    for request in requests:
        reply = leader.execute(*(request.split() if isinstance(request, str) else request))
        assert not isinstance(reply, CommandError), reply
    leader.log()
    return leader


def effects_of(leader, request):
    leader.execute(*request.split())
    return [effect for entry in leader.log() for effect in (entry[1] if entry[0] == "TX" else [entry])]


# Effects


@pytest.mark.parametrize(
    ("request_", "effects"),
    [
        ("LPUSH l x y", [("LPUSH", b"l", b"x", b"y")]),
        ("BRPOP none l 0", [("RPOP", b"l", 1)]),
        ("LPOP l 9", [("LPOP", b"l", 4)]),
        ("LTRIM l 1 -2", [("LPOP", b"l", 1), ("RPOP", b"l", 1)]),
        ("LTRIM l 1 0", [("DEL", b"l")]),
        ("LREM l 0 a", [("LSPLICE", b"l", 2, 2), ("LSPLICE", b"l", 0, 1)]),
        ("LSET l -1 x", [("LSPLICE", b"l", 3, 1, b"x")]),
        ("LMOVE l m LEFT RIGHT", [("RPUSH", b"m", b"a"), ("LPOP", b"l", 1)]),
        ("SADD s a b b", [("SADD", b"s", b"b")]),
        ("SPOP s", [("SREM", b"s", b"a")]),
        ("SUNIONSTORE l s", [("DEL", b"l"), ("SADD", b"l", b"a")]),
        *[(each, []) for each in ("LPOP l 0", "LTRIM l 0 -1", "LREM l 0 x", "SADD s a", "SMOVE s s a", "SPOP s 0")],
    ],
)
def test_effects_record_the_result(request_, effects):
    assert effects_of(after("RPUSH l a b a a", "SADD s a"), request_) == effects


@pytest.mark.parametrize("request_", ["RPOPLPUSH l l", "LMOVE l l LEFT LEFT", "BLMOVE l l LEFT RIGHT 0"])
def test_rotating_one_element_keeps_the_expiry_time(request_):
    leader = after("RPUSH l a", "PEXPIRE l 5000", request_)
    assert leader.execute("PTTL", "l") == 5000
    leader.assert_state_is_reproducible()


@pytest.mark.parametrize("request_", ["RPOPLPUSH l s", "SMOVE s l a"])
def test_a_move_to_another_type_changes_nothing(request_):
    leader = after("RPUSH l a", "SADD s a")
    assert leader.execute(*request_.split()).text.startswith("WRONGTYPE")
    assert leader.log() == []


@pytest.mark.parametrize(
    "create", [["RPUSH", "k", *range(1_500)], ["SADD", "k", "a", ""], ["SADD", "k", *range(1_500)]]
)
def test_dump_and_restore_reproduce_the_value(create):
    leader = after(create)
    leader.execute("RESTORE", "r", 0, leader.execute("DUMP", "k"))
    assert leader.content()[b"r"] == leader.content()[b"k"]
    assert leader.execute("MEMORY", "USAGE", "r") == leader.execute("MEMORY", "USAGE", "k")
    leader.assert_state_is_reproducible()


def test_the_order_of_members_depends_on_the_members_alone():
    assert after("SADD s b c a").execute("SMEMBERS", "s").items == [b"a", b"b", b"c"]
    assert after("SADD s 10 -1 9").execute("SMEMBERS", "s").items == [b"-1", b"9", b"10"]


def test_a_blocking_command_waits_for_its_source_keys():
    for request, keys in [
        ("BLPOP a b 1.5", "a b"),
        ("BLMOVE a b LEFT LEFT 1.5", "a"),
        ("BLMPOP 1.5 2 a b LEFT", "a b"),
    ]:
        command = words(*request.split())
        wait = resolve(command).wait_of(command)
        assert ([demand.key for demand in wait.demands], wait.timeout_ms) == (words(*keys.split()), 1500)
        assert wait.demands[0].supply(after("RPUSH a x y").keyspace.lookup(b"a")) == 2


# Limits


@pytest.mark.parametrize(
    "request_",
    [
        f"RPUSH l a {'x' * 51}",
        f"LSET l 0 {'x' * 51}",
        f"LINSERT l AFTER a {'x' * 51}",
        f"SADD s new {'x' * 51}",
        "RPUSH long-key a",
        "RPOPLPUSH l long-key",
        "SADD long-key a",
        "SMOVE s long-key a",
        "SUNIONSTORE long-key s",
        "SORT l ALPHA STORE long-key",
        "LRANGE l 0 -1",
        "LPOP l 3",
        "LMPOP 1 l RIGHT COUNT 4",
        "SMEMBERS s",
        "SPOP s 3",
        "SPOP s 4",
        "SUNION s s",
        f"SORT numbers {'GET missing* ' * 2}",
        pytest.param(f"SORT l {'ALPHA ' * 2_000}", id="SORT with 2,000 options"),
    ],
)
def test_a_request_over_a_limit_changes_nothing(request_):
    large = " ".join(letter * 50 for letter in "xyz")
    limits = Limits(key_bytes_max=7, value_bytes_max=50, reply_bytes_max=99)
    leader = after(f"RPUSH l a {large}", f"SADD s a {large}", "RPUSH numbers 1 2 3 4 5 6 7", limits=limits)
    assert "the limit" in leader.execute(*request_.split()).text
    assert leader.log() == []


def test_a_huge_negative_count_is_refused():
    assert "must be at least" in after("SADD s a").execute("SRANDMEMBER", "s", -(10**12)).text


@pytest.mark.parametrize(("name", "end"), [("LMPOP", "LEFT"), ("ZMPOP", "MIN")])
def test_a_multi_pop_reports_a_syntax_error_before_the_key_limit(name, end):
    request = [name, KEYS_MAX + 1, *range(KEYS_MAX + 1)]
    assert Leader().ask(*request, "MIDDLE") == "-ERR syntax error"
    assert Leader().ask(*request, end).startswith("-ERR too many keys")


# Slices


@pytest.fixture
def long_list():
    return after(["RPUSH", "l", *range(SEARCH_SLICE + 100)])


def test_commands_near_the_ends_of_a_long_list_run_at_once(long_list):
    near_tail = SEARCH_SLICE + 90
    for request in ("LREM l 1 5", f"LREM l -1 {near_tail}", "LRANGE l -100 -1", "LTRIM l 2 -3", "LPOS l 7"):
        assert not isinstance(long_list.start(*request.split()), Generator), request
    assert long_list.execute("LLEN", "l") == SEARCH_SLICE + 94


def test_a_long_search_is_not_affected_by_later_writes(long_list):
    long_read = long_list.start("LPOS", "l", SEARCH_SLICE + 50)
    assert next(long_read) == DETACHED
    long_list.execute("LSET", "l", SEARCH_SLICE + 50, "changed")
    long_list.execute("LPOP", "l", 10)
    assert drain(long_read) == SEARCH_SLICE + 50


LONG_READS = ["SMEMBERS a", "SUNION a b", "SINTER a b", "SDIFF a b", "SORT_RO a GET w*"]


@pytest.mark.parametrize("request_", size(LONG_READS[1::3], LONG_READS))
def test_a_long_read_of_several_keys_sees_one_moment(request_):
    leader = after(["SADD", "a", *range(3 * WORK_SLICE)], ["SADD", "b", *range(100, 2 * WORK_SLICE)], "SET w1 old")
    expected = repr(leader.execute(*request_.split()))
    long_read = leader.start(*request_.split())
    assert next(long_read) == DETACHED
    leader.execute("SPOP", "a", 1_000)
    leader.execute("SADD", "b", *range(-100, 100))
    leader.execute("SET", "w1", "new")
    is_same = repr(drain(long_read)) == expected  # pytest would take long to show the difference
    assert is_same


def test_a_store_of_few_large_members_changes_nothing_before_it_runs_in_slices():
    leader = after(["SADD", "s", *(letter * 600_000 for letter in "ab")], "SET target old")
    long_write = leader.start("SUNIONSTORE", "target", "s")
    assert leader.log() == []
    assert drain(long_write) == 2


def test_a_large_pop_returns_distinct_members_and_removes_exactly_those():
    leader = after(["SADD", "s", *range(3_000)])
    popped = leader.execute("SPOP", "s", 2_990).items
    assert sorted(popped + leader.execute("SMEMBERS", "s").items, key=int) == words(*range(3_000))
    leader.assert_state_is_reproducible()


@pytest.mark.parametrize("count", [900, -900, 1_400, -1_400, 2_900])
def test_random_members_are_distinct_unless_the_count_is_negative(count):
    picked = after(["SADD", "s", *range(3_000)]).execute("SRANDMEMBER", "s", count)
    assert len(picked) == abs(count)
    assert set(picked) <= set(words(*range(3_000)))
    assert (len(set(picked)) == len(picked)) == (count > 0)


def test_a_difference_that_shrinks_a_large_set_to_a_few_members():
    leader = after(["SADD", "a", *range(3_000)], ["SADD", "b", *range(5, 4_000)])
    assert leader.execute("SDIFF", "a", "b").items == words(*range(5))


def test_a_scan_of_a_large_set_returns_each_member_once():
    leader, cursor, found = after(["SADD", "s", *range(2_500)]), None, []
    while cursor != b"0":
        cursor, page = leader.execute("SSCAN", "s", cursor or 0, "COUNT", 300)
        assert len(page) <= 300
        found += page
    assert sorted(found, key=int) == words(*range(2_500))


# The containers


@pytest.mark.parametrize("chunk_max", [2, 16, 2_048])
def test_a_deque_and_its_copies_behave_like_lists(monkeypatch, chunk_max):
    monkeypatch.setattr("kvnode.store.sequence.CHUNK_MAX", chunk_max)
    monkeypatch.setattr("kvnode.store.sequence.SPREAD_MIN", 0)
    random, garbage = Random(0), []
    pairs = [(Deque(garbage), [])]
    for step in range(3_000):
        deque, model = random.choice(pairs)
        most = random.choice([1, 1, 3, 40])
        at = random.choice([0, len(model), random.randint(0, len(model)), random.randint(0, len(model))])
        count = random.randint(0, min(2 * most, len(model) - at))
        added = words(*range(step, step + random.randint(0, most)))
        assert deque.splice(at, count, added) == model[at : at + count]
        model[at : at + count] = added
        if step % 7 == 0 and model:  # Reading moves the cursor, so most changes follow one another directly.
            begin, end = sorted(random.choices(range(len(model) + 1), k=2))
            assert deque.read(begin, end) == model[begin:end]
            assert deque.item(step % len(model)) == model[step % len(model)]
            pairs = [*pairs[-2:], (deque.copy(), model.copy())]
            free_some(garbage)
        assert list(deque.iterate()) == list(deque.iterate(True))[::-1] == model
        assert (deque.count, deque.size) == (len(model), sum(map(len, model)))


@pytest.mark.system
def test_picks_stay_uniform_while_a_large_table_changes():
    random, table = Random(0), Table([])
    names = words(*range(3 * SPREAD_MIN))
    for name in names[:2_000]:
        table.put(name, b"")
    for _ in range(2_000):
        table.pick(random)
    for name in names[2_000:]:
        table.put(name, b"")
    for name in names[:100] * 10:
        table.put(name, None)
        table.put(name, b"")
    for name in names[100:200]:
        table.put(name, None)
    picks = Counter(table.pick(random) for _ in range(25 * table.count))
    assert picks.keys() == {*names[:100], *names[200:]}
    assert max(picks.values()) < 60
