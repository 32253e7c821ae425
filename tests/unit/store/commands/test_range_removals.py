"""Tests that a command which removes many elements is logged as ranges from cluster version 3 on, and not before."""

from itertools import chain
from random import Random

import msgpack
import pytest

from kvnode import versions
from kvnode.invariant import InvariantError
from kvnode.net.replies import encode
from kvnode.store.keyspace import EFFECTS
from kvnode.store.table import free_some
from kvnode.store.types.sorted_sets import SortedSet
from tests.support.forms import size
from tests.support.leader import Leader

COUNT = 2_600
KEY = b"k" * 100
LIMIT = 4_096


def name(number):
    return b"%0100d" % number


def sorted_set(leader):
    leader.ask("ZADD", KEY, *chain.from_iterable((number, name(number)) for number in range(COUNT)))


def names(leader):
    leader.ask("ZADD", KEY, *chain.from_iterable((0, name(number)) for number in range(COUNT)))


def list_(leader):
    leader.ask("RPUSH", KEY, *chain.from_iterable((b"x", name(number)) for number in range(COUNT)))


def stream(leader):
    """Consumer `a` owns a long run of pending entries, and then alternates with `b`. Another group has some too."""
    for number in range(COUNT):
        leader.evaluation.apply(("XADD", KEY, b"%d-0" % (number + 1), b"f", b"v"))
    for group in ("g", "other"):
        leader.ask("XGROUP", "CREATE", KEY, group, 0)
    leader.ask("XREADGROUP", "GROUP", "other", "a", "COUNT", 10, "STREAMS", KEY, ">")
    for consumer, count in [("a", 1_100), *[("b", 100), ("a", 50)] * 10]:
        leader.ask("XREADGROUP", "GROUP", "g", consumer, "COUNT", count, "STREAMS", KEY, ">")


REMOVALS = [
    (sorted_set, "ZREMRANGEBYSCORE {} 5 2500"),
    (sorted_set, "ZREMRANGEBYRANK {} 0 -2"),
    (sorted_set, "ZREMRANGEBYRANK {} 100 199"),
    (names, "ZREMRANGEBYLEX {} (" + name(0).decode() + " +"),
    (sorted_set, "ZPOPMIN {} 2500"),
    (sorted_set, "ZPOPMAX {} 2500"),
    (sorted_set, "BZMPOP 0 1 {} MAX COUNT 2500"),
    (list_, "LREM {} 0 x"),
    (list_, "LREM {} 2100 x"),
    (list_, "LREM {} -100 x"),
    (stream, "XGROUP DELCONSUMER {} g a"),
    (stream, "XGROUP DESTROY {} g"),
]


def leader_at(version, fill):
    leader = Leader(version=version)
    fill(leader)
    leader.commit()
    return leader


def effects_in(entries):
    return [effect for entry in entries for effect in (entry[1] if entry[0] == "TX" else [entry])]


@pytest.mark.parametrize(("fill", "request_"), REMOVALS, ids=[request_[:30] for _, request_ in REMOVALS])
def test_a_range_has_the_same_result_as_its_elements_and_can_be_undone(fill, request_):
    command = request_.format(KEY.decode()).split()
    old, new = leader_at(versions.COLLECTIONS, fill), leader_at(versions.RANGE_REMOVALS, fill)
    expected = encode(old.execute(*command), 2)
    entries = old.commit()
    assert len(msgpack.packb(entries)) > LIMIT
    assert max(EFFECTS[effect[0]].version for effect in effects_in(entries)) == versions.COLLECTIONS

    new.keyspace.limits.transaction_bytes_max = LIMIT
    assert encode(new.execute(*command), 2) == expected
    new.roll_back()
    assert new.keyspace.memory == new.follower.memory
    assert encode(new.execute(*command), 2) == expected
    assert len(msgpack.packb(new.commit())) < LIMIT // 2
    assert new.content() == old.content()
    new.assert_state_is_reproducible()


def test_the_entries_name_positions():
    leader = leader_at(versions.RANGE_REMOVALS, lambda leader: None)
    leader.ask("ZADD", "z", 1, "a", 2, "b", 3, "c", 4, "d")
    leader.ask("RPUSH", "l", *"axbxxcx")
    leader.ask("XADD", "s", 1, "f", "v")
    leader.ask("XGROUP", "CREATE", "s", "g", 0)
    leader.ask("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">")
    leader.commit()
    for request in ("ZREMRANGEBYSCORE z 2 3", "LREM l 3 x", "LREM l 0 x", "XGROUP DELCONSUMER s g c"):
        leader.ask(*request.split())
    assert effects_in(leader.commit()) == [
        ("ZREMRANGE", b"z", 1, 2),
        ("LREM", b"l", 1, 4),
        ("LSPLICE", b"l", 3, 1),
        ("XACKFIRST", b"s", b"g", b"c", 1),
        ("XDELCONSUMER", b"s", b"g", b"c"),
    ]


@pytest.mark.parametrize("count", [3, 30_000])
def test_removing_all_elements_of_a_list_deletes_its_key(count):
    leader = leader_at(versions.RANGE_REMOVALS, lambda leader: leader.ask("RPUSH", "l", *[b"x"] * count))
    assert leader.ask("LREM", "l", 0, "x") == count
    assert leader.content() == {}
    leader.roll_back()
    assert leader.ask("LLEN", "l") == count


def test_a_few_matches_that_are_far_apart_are_removed():
    elements = [b"x" * 4_096 if number % 500 == 0 else b"y" for number in range(6_000)]
    leader = leader_at(versions.RANGE_REMOVALS, lambda leader: leader.ask("RPUSH", "l", *elements))
    assert leader.ask("LREM", "l", 0, b"x" * 4_096) == 12
    assert leader.ask("LRANGE", "l", 0, -1) == [b"y"] * 5_988
    leader.assert_state_is_reproducible()


@pytest.mark.parametrize(
    ("fill", "entry"),
    [
        (sorted_set, ("ZREMRANGE", KEY, 1, COUNT)),
        (sorted_set, ("ZREMRANGE", KEY, COUNT, 1)),
        (sorted_set, ("ZREMRANGE", KEY, -2, 1)),
        (sorted_set, ("ZREMRANGE", b"missing", 0, 1)),
        (sorted_set, ("LREM", KEY, 0, 1)),
        (list_, ("ZREMRANGE", KEY, 0, 1)),
        (list_, ("LREM", KEY, 1, 2 * COUNT)),
        (list_, ("LREM", KEY, 0, 0)),
        (stream, ("XACKFIRST", KEY, b"other", b"a", 11)),
    ],
)
@pytest.mark.usefixtures("both_forms")
def test_a_range_that_does_not_exist_stops_the_node(fill, entry):
    with pytest.raises(InvariantError):
        leader_at(versions.RANGE_REMOVALS, fill).follower.apply([entry])


@pytest.mark.parametrize("seed", range(size(2, 5, long=22)))
@pytest.mark.usefixtures("both_forms")
def test_random_ranges_leave_a_sorted_set_and_its_copies_intact(seed):
    random, count = Random(seed), 9_000
    model = sorted((float(random.randrange(500)), b"%d" % number) for number in range(count))
    fields = chain.from_iterable(random.sample(model, count))
    leader = leader_at(versions.RANGE_REMOVALS, lambda leader: leader.ask("ZADD", "z", *fields))
    zset, copies = leader.keyspace.lookup(b"z"), []
    while len(model) > 1:
        if random.random() < 0.4:
            copies.append((zset.copy(), model.copy()))
        length = min(random.choice((1, 70, 450, 999, 2_500)), len(model) - 1)
        start = random.choice((0, len(model) - length, random.randint(0, len(model) - length)))
        assert leader.ask("ZREMRANGEBYRANK", "z", start, start + length - 1) == length
        del model[start : start + length]
        zset = leader.keyspace.lookup(b"z")
        if isinstance(zset, SortedSet):
            assert (zset.order.count, zset.order.maxes) == (len(model), [pairs[-1] for pairs in zset.order.lists])
        assert zset.between(0, zset.count) == model
        free_some(leader.keyspace.garbage)
    leader.roll_back()
    for copy, expected in copies:
        assert copy.between(0, copy.count) == expected
        assert sorted((copy.get(member), member) for member in copy.names()) == expected
