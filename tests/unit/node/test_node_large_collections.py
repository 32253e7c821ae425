"""Tests that short requests on large collections stay within the limits of records and turns."""

from kvnode.node import applying
from tests.support.small_cluster import led_by


def test_a_write_whose_effects_exceed_a_record_is_rolled_back():
    cluster = led_by("A", key_bytes_max=2**20)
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
    evaluation.take = taken.append
    assert "the limit is" in client.ask([b"XREADGROUP", b"GROUP", b"g", b"c" * 2_000, b"STREAMS", b"s", b">"])
    assert taken == []


def test_a_follower_applies_a_large_trim_over_several_turns(monkeypatch):
    cluster = led_by("A")
    client, key = cluster.client("A"), b"k" * 2_000  # The key makes the record large enough to be split.
    client.ask([b"RPUSH", key, *[b"x"] * 50_000])
    cluster.run(60)
    monkeypatch.setattr(applying, "ENTRIES_PER_TURN", 100)
    follower, lengths = cluster.hosts["B"], set()
    turn = follower.turn

    def note_length():
        turn()
        lengths.add(cluster["B"].applier.keyspace.lookup(key).count)

    follower.turn = note_length
    client.ask([b"LTRIM", key, b"0", b"0"])
    cluster.run(60)
    assert len(lengths) > 4
    assert min(lengths) == 1
