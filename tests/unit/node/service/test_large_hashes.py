"""Tests that slow reads of large hashes are answered in order, on any node and in any connection mode."""

from __future__ import annotations

import pytest

from kvnode.store.table import SPREAD_MIN
from tests.support.small_cluster import led_by

FIELDS = [b"%d" % number for number in range(3 * SPREAD_MIN)]


@pytest.mark.parametrize("mode", [[], ["READONLY"], ["CLIENT REPLYSEQ ON"]], ids=["linearizable", "local", "seq"])
@pytest.mark.parametrize("at", ["A", "B"])
def test_a_pipeline_with_reads_of_large_hashes_is_answered_in_order(at: str, mode: list[str]) -> None:
    cluster = led_by("A")
    writer = cluster.client("A")
    assert writer.ask([b"HSET", b"h", *(word for field in FIELDS for word in (field, field))]) == len(FIELDS)
    assert writer.ask("HSET small 1 1") == 1
    cluster.run(10)
    client = cluster.client(at)
    for request in mode:
        client.ask(request)
    client.send("HGET h 1", "HLEN h", "HKEYS h", "HKEYS small", "HKEYS h", "HKEYS h", "HGETALL small", "HGETALL h")
    client.send("HSCAN h 0 COUNT 5", [b"HMGET", b"h", *FIELDS], "HRANDFIELD small", "HRANDFIELD h 500", "HGET h 2")
    cluster.run(100)
    replies = [reply[1] if "CLIENT REPLYSEQ ON" in mode else reply for reply in client.take()]
    one, length, keys, small, again, once_more, pair, pairs, scanned, named, random, randoms, two = replies
    assert [one, length, small, pair, random, two] == [b"1", len(FIELDS), [b"1"], [b"1", b"1"], b"1", b"2"]
    assert sorted(keys) == sorted(again) == sorted(once_more) == sorted(FIELDS)
    assert sorted(pairs) == sorted(2 * FIELDS)
    assert len(scanned[1]) == 10
    assert named == FIELDS
    assert len(set(randoms)) == 500


def test_a_read_of_a_large_hash_sees_the_writes_before_it() -> None:
    cluster = led_by("A")
    client = cluster.client("A")
    client.send([b"HSET", b"h", *(word for field in FIELDS[:999] for word in (field, b""))], "HSET h a 1 b 1 c 1")
    client.send("HDEL h a", "HKEYS h", "HDEL h b", "HVALS h", [b"HDEL", b"h", b"c", *FIELDS], "HKEYS h")
    cluster.run(100)
    *_, keys, _, values, _, none = client.take()
    assert sorted(keys) == sorted([*FIELDS[:999], b"b", b"c"])
    assert len(values) == 1_000
    assert none == []


def test_a_local_read_at_the_leader_waits_for_the_writes_that_it_saw() -> None:
    cluster = led_by("A")
    writer, reader = cluster.client("A"), cluster.client("A")
    writer.ask("HSET h a 1")
    reader.ask("READONLY")
    committed = reader.ask("DUMP h")
    cluster.hold("A>B A>C")
    writer.send("HSET h b 2")
    cluster.run(10)
    assert reader.ask("DUMP other") is None
    reader.send("DUMP h")
    cluster.run(10)
    assert reader.replies == []
    cluster.run(3_000)  # The leader steps down, rolls the write back and reads again.
    assert reader.take() == [committed]
