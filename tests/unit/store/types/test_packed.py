"""Small collections are packed, which changes their memory and nothing else."""

import struct
import tracemalloc
from random import Random

import pytest

from kvnode.reply import Members, NullArray, Pairs, Resp3Value
from kvnode.store.digest import digest
from kvnode.store.keyspace import KeySpace
from kvnode.store.types.packed import EQUALS, ESCAPE, SEPARATOR, SMALL
from kvnode.store.view import Snapshot, View
from kvnode.versions import SUPPORTED
from tests.support.forms import size
from tests.support.key_space import plain
from tests.support.leader import Leader, drain, plain_reply
from tests.support.store.packing import pack_up_to

MARKS = [SEPARATOR, EQUALS, ESCAPE, ESCAPE + b"1", b"a" + SEPARATOR + b"b", b"a" + EQUALS + b"b"]
(SCORE_LIKE_A_MEMBER,) = struct.unpack("d", b"a" + SEPARATOR + b"b" + SEPARATOR + b"\0\0\0@")
POOLS = {
    "k": ["one", "one", "two"],
    "e": [b"", b"a", b"b", b"ab", b"1", b"10", *MARKS, b"x" * (SMALL.size - 4)],
    "i": range(-3, 5),
    "s": [0, "-0", 1, 1, -2.5, "inf", "-inf", SCORE_LIKE_A_MEMBER],
    "t": [1_000, 2_000, 2**46 - 1],
}
REQUESTS = {
    "list": "RPUSH k e e e; LPUSH k e; LPOP k; RPOP k i; LSET k i e; LINSERT k AFTER e e; LREM k i e; LTRIM k i i; "
    "LMOVE k k LEFT RIGHT; LRANGE k i i; LINDEX k i; LPOS k e RANK i; SORT k ALPHA",
    "set": "SADD k e; SADD k e e e e e; SREM k e; SREM k e e e e; SMOVE k k e; SISMEMBER k e; SMISMEMBER k e e e e; "
    "SMEMBERS k; SSCAN k 0; SINTER k k; SDIFFSTORE k k k; ZUNION 2 k k; SORT k ALPHA",
    "hash": "HSET k e e; HSET k e e e e e e e e; HDEL k e e; HDEL k e e e e; HGET k e; HMGET k e e e e; HGETALL k; "
    "HINCRBY k e i; HSCAN k 0; HPEXPIREAT k t FIELDS 4 e e e e; HPERSIST k FIELDS 2 e e; HPTTL k FIELDS 2 e e",
    "zset": "ZADD k s e; ZADD k s e s e s e s e; ZINCRBY k i e; ZREM k e e; ZPOPMIN k; ZPOPMAX k i; ZSCORE k e; "
    "ZRANK k e; ZREVRANGE k i i WITHSCORES; ZRANGEBYSCORE k s s; ZRANGEBYLEX k [a (b; ZREMRANGEBYRANK k i i; "
    "ZSCAN k 0; ZINTERSTORE k 2 k k; ZDIFF 2 k k",
}
GENERIC = "; DUMP k; OBJECT ENCODING k; COPY k k REPLACE"


def comparable(reply):
    if isinstance(reply, Resp3Value):
        return reply.data
    if isinstance(reply, list):
        return [*map(comparable, reply)]
    if isinstance(reply, (Members, Pairs)):
        return comparable(reply.items if isinstance(reply, Members) else reply.flat)
    return None if isinstance(reply, NullArray) else plain_reply(reply)


def history(kind, seed):
    """Return the replies to random requests and the digests, with commits and rollbacks in between."""
    random, leader, seen = Random(seed), Leader(version=SUPPORTED), []
    for _ in range(30):
        with Snapshot(View(leader.keyspace)) as snapshot:
            before = plain(snapshot.lookup(b"one"))
            for request in random.choices((REQUESTS[kind] + GENERIC).split(";"), k=8):
                args = [random.choice(POOLS.get(word, [word])) for word in request.split()]
                seen.append((args, comparable(leader.execute(*args))))
            assert plain(snapshot.lookup(b"one")) == before
        if random.random() < 0.3:
            leader.roll_back()
        leader.assert_state_is_reproducible()
        seen.append(drain(digest(View(leader.keyspace))))
    return seen


@pytest.mark.parametrize("kind", REQUESTS)
def test_no_reply_dump_or_digest_depends_on_the_form(monkeypatch, kind):
    for seed in range(size(2, 5, long=40)):
        histories = []
        for count in (0, 5, 128):
            pack_up_to(monkeypatch, count)
            histories.append(history(kind, seed))
        assert histories[0] == histories[1] == histories[2]


@pytest.mark.parametrize("name", [b"", *MARKS])
def test_a_random_pick_returns_the_name_unchanged(name):
    ask = Leader(version=SUPPORTED).execute
    assert ask("SADD", "s", name) == ask("HSET", "h", name, name) == ask("ZADD", "z", 1, name) == 1
    assert ask("SRANDMEMBER", "s") == ask("HRANDFIELD", "h") == ask("ZRANDMEMBER", "z") == name


def test_a_score_is_not_taken_for_a_member():
    ask = Leader(version=SUPPORTED).execute
    ask("ZADD", "z", SCORE_LIKE_A_MEMBER, "m")
    assert ask("ZREM", "z", "a") == ask("ZREM", "z", "b") == 0


@pytest.mark.parametrize("last", [b"a!", b"a\0"])
def test_a_field_is_listed_before_those_that_it_starts(last):
    ask = Leader(version=SUPPORTED).execute
    ask("HSET", "h", last, "", "a", "z", "", "z")
    assert ask("HGETALL", "h").flat == [b"", b"z", b"a", b"z", last, b""]


def entry(verb, key, numbers):
    width = 2 if verb in ("HSET", "ZADD", "HEXPIREAT") else 1
    return verb, key, *[b"%d" % (1_000_000 + number) for number in numbers for _ in range(width)]


@pytest.fixture
def traced():
    tracemalloc.start()
    yield lambda: tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()


@pytest.mark.parametrize(
    ("verbs", "count", "bytes_max"),
    [("SADD", 100, 1_100), ("ZADD", 5, 320), ("HSET", 50, 1_100), ("RPUSH", 10, 320), ("HSET HEXPIREAT", 5, 750)],
)
def test_small_collections_take_little_memory_and_count_what_they_take(traced, verbs, count, bytes_max):
    keyspace, keys = KeySpace(), 100
    before = traced()
    for number in range(keys):
        keyspace.apply([entry(verb, b"key:%d" % number, range(count)) for verb in verbs.split()])
    assert traced() - before < keys * bytes_max
    assert keyspace.memory == pytest.approx(traced() - before, rel=0.25)


@pytest.mark.parametrize(("verb", "removal"), [("SADD", "SPOP"), ("ZADD", "ZPOPMIN"), ("RPUSH", "LPOP")])
def test_a_collection_that_is_capped_at_the_limit_is_changed_in_place(verb, removal):
    leader = Leader(version=SUPPORTED)
    leader.execute(*entry(verb, b"k", range(SMALL.count)))
    value = leader.keyspace.lookup(b"k")
    leader.execute(*entry(verb, b"k", [-1]))
    leader.assert_state_is_reproducible()
    leader.execute(removal, "k")
    assert leader.keyspace.lookup(b"k") is value


def test_field_ttls_cost_the_writes_of_other_keys_nothing(monkeypatch):
    leader = Leader(version=SUPPORTED)
    leader.execute("HSETEX", "timed", "EX", 10, "FIELDS", 1, "f", "v")
    monkeypatch.setattr(leader.keyspace, "index_fields", None)
    for request in ("SET k v", "DEL k", "HSET k f v", "HSET k g v", "SET k v"):
        leader.execute(*request.split())
