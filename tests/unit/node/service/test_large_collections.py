"""Tests that short requests on large collections stay within the limits of records and turns."""

import pytest

from kvnode.log.record import encode
from kvnode.node import events as ev
from kvnode.node.applying import Applier
from kvnode.store.effects import wrap
from kvnode.store.keyspace import KeySpace
from tests.support.key_space import content
from tests.support.small_cluster import led_by


def test_a_write_whose_effects_exceed_a_record_is_rolled_back():
    cluster = led_by("A", key_bytes_max=2**20, cluster_version_max=2)
    client, key = cluster.client("A"), b"k" * 200_000
    client.ask([b"RPUSH", key, *[b"x", b"y"] * 700])
    assert "writes too much data" in client.ask([b"LREM", key, b"0", b"x"])
    assert client.ask([b"LLEN", key]) == 1_400
    assert client.ask([b"LREM", key, b"1", b"x"]) == 1


def test_a_long_consumer_name_is_refused_before_entries_are_delivered():
    cluster = led_by("A")
    client = cluster.client("A").send("XADD s 1 f v", "XGROUP CREATE s g 0")
    cluster.settle()
    client.take()
    evaluation, taken = cluster["A"].applier.evaluation, []
    evaluation.apply = taken.append
    assert "the limit is" in client.ask([b"XREADGROUP", b"GROUP", b"g", b"c" * 2_000, b"STREAMS", b"s", b">"])
    assert taken == []


def scored(count, width=1):
    return [word for number in range(count) for word in (b"%d" % number, b"%0*d" % (width, number))]


def fill_backlog(client):
    """Add 60 KB to `z`, which exceeds the limit of SMALL_TRANSACTIONS."""
    words = scored(600, 100)
    for start in range(0, len(words), 40):
        assert client.ask([b"ZADD", b"z", *words[start : start + 40]]) == 20


SMALL_TRANSACTIONS = {"batch_bytes_max": 4_096, "transaction_bytes_max": 8_192}
REMOVAL = [b"ZREMRANGEBYSCORE", b"z", b"1", b"+inf"]
SCRIPT = [b"EVAL", b"return redis.call(unpack(ARGV))", b"0"]


@pytest.mark.parametrize(
    ("requests", "reply"),
    [([REMOVAL], 599), (["MULTI", REMOVAL, "EXEC"], [599]), ([SCRIPT + REMOVAL], 599)],
    ids=["command", "transaction", "script"],
)
def test_a_range_above_the_size_limit_is_removed_and_replayed(requests, reply):
    cluster = led_by("A", **SMALL_TRANSACTIONS)
    client = cluster.client("B")
    fill_backlog(client)
    client.send(*requests)
    cluster.run(100)
    assert client.take()[-1] == reply
    cluster.crash("A", "B", "C")
    cluster.start("A", "B", "C")
    cluster.elect("C")
    assert cluster.client("A").ask("ZRANGE z 0 -1") == [b"0" * 100]


def test_a_range_is_removed_on_full_disks():
    cluster = led_by("A")
    client = cluster.client("A")
    assert client.ask([b"ZADD", b"z", *scored(1_500, 1_000)]) == 1_500
    cluster.fill_disk("A", "B", "C", reserve=10)
    for member in "CBA":
        cluster.hosts[member].post(ev.DISK_FULL, "No space left on device")
        cluster.run(100)
    assert client.ask("SET k v").startswith("-MISCONF")
    cluster.hosts["A"].reader_is_stopped = True  # A checkpoint would replace the records.
    client.send(REMOVAL)
    cluster.run(200)
    assert client.take() == [1_499]
    assert ("ZREMRANGE", b"z", 1, 1_499) in cluster.log("A")


@pytest.mark.parametrize(
    ("database", "fill", "removal"),
    [
        (0, [b"RPUSH", b"k", *[b"x"] * 50_000], "LTRIM k 0 0"),
        (0, [b"RPUSH", b"k", b"y", *[b"x"] * 41_000], "LREM k 0 x"),
        (3, [b"ZADD", b"k", *scored(8_500)], "ZREMRANGEBYRANK k 1 -1"),
    ],
    ids=["LTRIM", "LREM", "ZREMRANGEBYRANK"],
)
def test_a_follower_applies_a_short_record_with_long_ranges_over_several_turns(database, fill, removal):
    cluster = led_by("A")
    client = cluster.client("A")
    client.ask(f"SELECT {database}")
    client.ask(fill)
    cluster.run(60)
    cluster.hosts["B"].work_ms = 25
    follower, lengths = cluster.hosts["B"], set()
    turn = follower.turn

    def note_length():
        turn()
        lengths.add(cluster["B"].applier.keyspace.lookup_in(database, b"k").count)

    follower.turn = note_length
    client.ask(removal)
    cluster.run(60)
    assert len(lengths) > 4
    assert min(lengths) == 1


@pytest.mark.parametrize("is_transaction", [False, True])
@pytest.mark.parametrize("template", ["LSET l 0 {}", "SETRANGE s {} x", "XADD x MAXLEN 1 * f {}"])
def test_a_follower_ends_its_turn_when_effects_turn_out_to_be_slow(template, is_transaction):
    cluster = led_by("A")
    client = cluster.client("A")
    client.ask("RPUSH l a")
    follower, halfway = cluster.hosts["B"], []
    turn = follower.turn

    def note_progress():
        turn()
        halfway.append(cluster["B"].applier.is_halfway)

    follower.turn, follower.work_ms = note_progress, 25
    requests = [template.format(number) for number in range(20)]
    client.send(*(["MULTI", *requests, "EXEC"] if is_transaction else requests))
    cluster.run(200)
    assert sum(halfway) >= 18
    assert content(cluster["B"].applier.keyspace) == content(cluster["A"].applier.keyspace)


def test_a_replay_frees_deleted_values_as_it_goes():
    cluster = led_by("A")
    client = cluster.client("A")
    for request in ([b"RPUSH", b"l", *[b"x"] * 1_500], "DEL l", "SET k 1", "SET k 2"):
        client.ask(request)
    applier = Applier(KeySpace())
    for record in cluster.hosts["A"].records:
        applier.recover(record)
    assert applier.keyspace.lookup(b"k") == b"1"
    assert applier.keyspace.garbage == []


@pytest.mark.parametrize("database", [0, 3])
def test_the_effects_of_a_large_record_are_freed_in_slices(database):
    effects = [wrap(database, ("SADD", b"s", *[bytes(50)] * 1_000))] * 50
    applier = Applier(KeySpace())
    applier.append(encode(0, 1, 1, 0, 0, [("TX", effects)]))
    while applier.applied_seq < 1:
        applier.budget = 1
        applier.apply(1)
    assert len(list(iter(applier.keyspace.free_some, False))) >= 4
