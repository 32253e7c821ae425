"""The TTLs of hash fields in the store. tests/differential compares the replies and errors with Redis."""

from random import Random

import pytest

from kvnode.store.commands.keys import keys
from kvnode.store.commands.keys.dumps import BAD_PAYLOAD, encode_payload
from kvnode.store.digest import digest
from kvnode.store.execution.spec import ARGUMENTS_PER_SLICE
from kvnode.store.field_expiry import expire_earliest
from kvnode.store.limits import Limits
from kvnode.store.types.hashes import times_of
from kvnode.store.view import Snapshot, View
from tests.support.forms import size
from tests.support.leader import Leader, drain


def with_a_hash(**limits):
    leader = Leader(Limits(**limits), version=4)
    leader.keyspace.now_ms = 1000
    leader.ask("HSET", "h", "a", 1, "b", 2)
    assert leader.ask("HPEXPIREAT", "h", 5001, "FIELDS", 1, "a") == [1]
    return leader


def ask(leader, text):
    return leader.ask(*text.split())


@pytest.mark.parametrize(
    ("request_", "reply", "times"),
    [
        ("HTTL h FIELDS 3 a b c", [5, -1, -2], [5001, -1]),
        ("HEXPIRE h 9 NX FIELDS 4 a b b c", [0, 1, 0, -2], [5001, 10_000]),
        ("HEXPIRE h 9 GT FIELDS 2 a b", [1, 0], [10_000, -1]),
        ("HEXPIRE h 9 LT FIELDS 2 a b", [0, 1], [5001, 10_000]),
        ("HEXPIRE h 0 XX FIELDS 3 a a b", [2, -2, 0], [-2, -1]),
        ("HPERSIST h FIELDS 3 a a c", [1, -1, -2], [-1, -1]),
        ("HSET h a 3", 0, [-1, -1]),
        ("HINCRBY h a 1", 2, [5001, -1]),
        ("HINCRBYFLOAT h a 0.5", b"1.5", [5001, -1]),
        ("HGETEX h FIELDS 2 b c PX 5", [b"2", None], [5001, 1005]),
        ("HGETEX h PERSIST FIELDS 1 a", [b"1"], [-1, -1]),
        ("HGETDEL h FIELDS 2 a a", [b"1", None], [-2, -1]),
        ("HSETEX h KEEPTTL FIELDS 2 a 3 b 4", 1, [5001, -1]),
        ("HSETEX h FXX EXAT 7 FIELDS 2 a 3 b 4", 1, [7000, 7000]),
        ("HSETEX h NX EX 7 FIELDS 1 b 4", 0, [5001, -1]),
        ("HSETEX h XX EX 7 FIELDS 1 b 4", 1, [5001, 8000]),
        ("HSETEX g XX FIELDS 1 b 4", 0, [5001, -1]),
        ("HSETEX g NX FIELDS 1 b 4", 1, [5001, -1]),
        ("HSETEX h FNX EX 7 FIELDS 2 c 3 b 4", 0, [5001, -1]),
    ],
)
def test_replies_and_expiry_times(request_, reply, times):
    leader = with_a_hash()
    assert ask(leader, request_) == reply
    assert ask(leader, "HPEXPIRETIME h FIELDS 2 a b") == times
    leader.assert_state_is_reproducible()


def test_a_hash_without_ttls_takes_no_more_memory():
    leader, plain = with_a_hash(), Leader(version=4)
    ask(plain, "HSET h a 1 b 2")
    assert leader.keyspace.memory > plain.keyspace.memory
    ask(leader, "HPERSIST h FIELDS 1 a")
    assert leader.keyspace.memory == plain.keyspace.memory
    assert ask(leader, "DUMP h") == ask(plain, "DUMP h")


def test_the_digest_covers_expiry_times():
    leader, digests = with_a_hash(), set()
    for change in ("HEXPIRE h 1 FIELDS 1 a", "HEXPIRE h 2 FIELDS 1 a", "HPERSIST h FIELDS 1 a"):
        ask(leader, change)
        digests.add(drain(digest(View(leader.keyspace))))
    assert len(digests) == 3


def test_a_snapshot_keeps_the_expiry_times():
    leader = with_a_hash()
    with Snapshot(View(leader.keyspace)) as snapshot:
        ask(leader, "HEXPIRE h 9 FIELDS 2 a b")
        assert times_of(snapshot.lookup(b"h")).sorted_items() == [b"a", 5001]


def test_dump_and_restore_keep_the_expiry_times():
    leader = with_a_hash()
    assert leader.ask("RESTORE", "g", 0, ask(leader, "DUMP h")) == b"OK"
    assert ask(leader, "HPEXPIRETIME g FIELDS 2 a b") == [5001, -1]


@pytest.mark.parametrize(
    "end", ["0", "1", "x", "b 9 1", "a 0 1", "a -9 1", "a 09 1", f"a {2**46} 1", "a 9 2", "a 9 -1"]
)
def test_a_dump_with_invalid_expiry_times_is_refused(end):
    payload = encode_payload("hash", f"a v {end}".encode().split())
    assert with_a_hash().ask("RESTORE", "g", 0, payload) == f"-{BAD_PAYLOAD}"


def test_a_reply_that_is_too_long_deletes_nothing():
    leader = with_a_hash(reply_bytes_max=1)
    assert ask(leader, "HGETDEL h FIELDS 2 a b").startswith("-ERR reply is too long")
    assert ask(leader, "HLEN h") == 2


def test_wide_requests_run_in_slices():
    leader, count = with_a_hash(), ARGUMENTS_PER_SLICE + 1
    fields, items = range(count), [part for number in range(count) for part in (number, "v")]
    assert leader.ask("HSETEX", "h", "FNX", "FIELDS", count + 1, *items, "a", "v") == 0
    assert leader.ask("HSETEX", "h", "FNX", "FIELDS", count, *items, "EX", 5) == 1
    assert leader.ask("HEXPIRE", "h", 9, "GT", "FIELDS", count, *fields) == [1] * count
    assert leader.ask("HTTL", "h", "FIELDS", count, *fields) == [9] * count
    leader.assert_state_is_reproducible()
    assert leader.ask("HPERSIST", "h", "FIELDS", count, *fields) == [1] * count
    assert leader.ask("HGETDEL", "h", "FIELDS", count, *fields) == [b"v"] * count
    assert (leader.sliced_commands, ask(leader, "HLEN h")) == (6, 2)


CHANGES = [
    "HSET {key} {field} 1",
    "HSET {key} {field} " + "x" * 1100,
    "HSETEX {key} PX {ms} FIELDS 2 {field} 1 z 2",
    "HPEXPIRE {key} {ms} FIELDS 1 {field}",
    "HPERSIST {key} FIELDS 2 {field} z",
    "HINCRBY {key} {field} 1",
    "HDEL {key} {field}",
    "PEXPIRE {key} {ms}",
    "RENAME {key} h",
    "COPY {key} g REPLACE",
    "SET {key} text PX 1",
]


@pytest.mark.parametrize("seed", range(size(2, 5, long=40)))
def test_rollbacks_and_replay_keep_the_times_their_index_and_the_memory_count(seed, monkeypatch):
    monkeypatch.setattr(keys, "RENAME_COPIES_BYTES_MAX", 1 << 20 if seed % 2 else 0)
    random, leader = Random(seed), with_a_hash()
    for _ in range(400):
        leader.keyspace.now_ms += 1
        values = {"key": random.choice("gh"), "field": random.choice("abc"), "ms": random.randrange(30)}
        ask(leader, random.choice(CHANGES).format(**values))
        if random.random() < 0.1:
            expire_earliest(leader.evaluation)
        random.choice([leader.roll_back, leader.assert_state_is_reproducible, *[leader.log] * 4])()
        for key in (b"g", b"h"):
            times = times_of(leader.keyspace.lookup(key)).sorted_items()[1::2]
            assert leader.keyspace.db.field_expiries.time_of(key) == min(times, default=0)
            is_whole = times and len(times) == leader.keyspace.lookup(key).count
            assert leader.keyspace.db.hash_expiries.time_of(key) == (max(times) if is_whole else 0)
