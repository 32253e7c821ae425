"""A reader that is catching up holds back compaction for as long as it advances."""

import pytest

from kvnode.node.repair import pins
from tests.support.node.feed import checkpoint, compact, page, read, texts, write
from tests.support.small_cluster import led_by

WRITES = [f"SET k{number} v" for number in range(6)]


@pytest.fixture
def cluster(monkeypatch):
    """`compact` takes 600 ms."""
    monkeypatch.setattr(pins, "PIN_IDLE_MS", 900)
    monkeypatch.setattr(pins, "PIN_MS_MAX", 1500)
    cluster = led_by("A", retain_bytes=0)
    write(cluster, *WRITES)
    checkpoint(cluster)
    write(cluster, *WRITES)
    return cluster


def in_the_log(client):
    return page(client, page(client, 0)[0], "COUNT 1")[0]


def is_compacted(client, cursor):
    return "COMPACTED" in client.ask(f"CHANGES {cursor} COUNT 1")


def test_an_advancing_reader_keeps_its_snapshot_and_then_the_log(cluster):
    client, cursor, seen = cluster.client("B"), 0, []
    expected = ["FLUSHALL", *WRITES, "READY", *WRITES, *[f"SET filler {number}" for number in range(1, 6)]]
    while len(seen) < len(expected):
        cursor, changes = page(client, cursor, "COUNT 1")
        seen += texts(changes)
        compact(cluster)
    assert seen == expected
    assert cluster["B"].raft.index.base_seq > 2 * len(WRITES), "The log behind the reader is deleted."
    assert read(client, cursor)[-1] == f"SET filler {2 * len(expected)}"


def test_a_reader_that_stays_away_loses_the_log(cluster):
    cursor = in_the_log(cluster.client("B"))
    compact(cluster)
    compact(cluster)
    assert is_compacted(cluster.client("B"), cursor)


@pytest.mark.parametrize("is_in_snapshot", [False, True])
def test_a_stuck_reader_loses_its_hold_and_one_ahead_of_it_does_not(cluster, is_in_snapshot):
    client = cluster.client("B")
    cursor = in_the_log(client)
    stuck = page(client, 0, "COUNT 1")[0] if is_in_snapshot else cursor
    compact(cluster)
    cursor, outcomes = page(client, cursor, "COUNT 6")[0], []
    for _ in range(5):
        outcomes.append(is_compacted(client, stuck))
        cursor, _ = page(client, cursor, "COUNT 1")
        compact(cluster)
    assert (outcomes[1], outcomes[-1]) == (False, True)


def test_a_reader_holds_a_limited_number_of_records(cluster, monkeypatch):
    monkeypatch.setattr(pins, "RECORDS_MAX", 3)
    cursor = in_the_log(cluster.client("B"))
    compact(cluster)
    assert is_compacted(cluster.client("B"), cursor)


def test_a_full_disk_ends_the_hold(cluster):
    client = cluster.client("B")
    cursor = in_the_log(client)
    compact(cluster)
    assert not is_compacted(client, cursor)
    cluster.fill_disk("B")
    write(cluster, "SET k v")
    cluster.run(300)
    assert cluster["B"].raft.index.base_seq == cluster["B"].checkpoints.seq
