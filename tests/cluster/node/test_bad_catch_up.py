"""Tests invalid and excessive catch-up requests from a peer.

A fake peer sends two kinds of request to a real leader and follower. The leader answers LogPosition with records or
with an earlier position to try. Any node answers Fetch, on the records channel.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import dropwhile
from typing import Any

import pytest

from kvnode.log.record import Record, split
from kvnode.node.disk_ops import DIFFERS, ENDS
from kvnode.node.peers.wire import CONTROL, RECORDS
from kvnode.node.protocol.repair import CompareQuestion, Fetch, Fetched
from kvnode.node.repair.record_fetcher import FETCH_BYTES_MAX
from kvnode.raft import messages as m
from tests.support.cluster.fake_peer import Channel, FakePeer
from tests.support.cluster.fixtures import CLUSTERS
from tests.support.cluster.harness import Cluster, eventually

MIB = 1024 * 1024
FAKE_ID = "C"
VALUE = b"x" * 60_000
WRITES = 200
"""The writes total 12 MB. A leader keeps less in memory, so it must read from disk."""
FLOOD_SIZE = 100
GROWTH_BYTES_MAX = 24 * MIB
"""The allowed growth of a node's memory during a test, including replies in flight."""
INVALID_NUMBERS = [2**63, 2**64 - 1, -1, 1.0, "1", True, None]
POSITION, FETCH = 6, 20
"""The message codes in node/peers/wire.py."""


@pytest.fixture(scope="module")
def _pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("bad_catch_up") / "cluster")
    try:
        cluster.start()
        cluster.wait_until_all_vote()
        cluster.wait_for_leader()
        cluster.stop(FAKE_ID)
        client = cluster.client(cluster.wait_for_leader())
        for number in range(WRITES):
            client.set(f"key{number}", VALUE)
        pipeline = client.pipeline(transaction=False)
        for number in range(100):
            pipeline.set(f"small{number}", "1")
        pipeline.execute()
        cluster.wait_until_equal()
        yield cluster
        cluster.start(FAKE_ID)  # The fake peer's messages must not keep the real member from catching up.
        cluster.wait_until_equal()
    finally:
        cluster.close()


@pytest.fixture
def pair(_pair: Cluster, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Check after the test that no node has restarted, the term is unchanged and memory has barely grown."""
    request.node.stash[CLUSTERS] = [_pair]
    pids, term = {id: _pair.pid(id) for id in _pair.running}, _pair.info("A")["term"]
    before = {id: _pair.resident_bytes(id) for id in _pair.running}
    yield _pair
    assert {id: _pair.pid(id) for id in _pair.running} == pids
    assert _pair.client("A").set("well", "1")
    assert _pair.info("A")["term"] == term, "the leader has changed"
    for id in _pair.running:
        assert _pair.resident_bytes(id) - before[id] < GROWTH_BYTES_MAX
    _pair.wait_until_equal()


@pytest.fixture
def peer(pair: Cluster) -> Iterator[FakePeer]:
    member = FakePeer(pair, FAKE_ID)
    try:
        yield member
    finally:
        member.close()


@pytest.fixture
def leader(pair: Cluster) -> str:
    return pair.wait_for_leader()


def ask(channel: Channel, fetch: Fetch) -> Fetched:
    channel.send(fetch)
    answer = channel.take()
    assert isinstance(answer, Fetched)
    assert answer.token == fetch.token
    return answer


def fetch_all(peer: FakePeer, node: str) -> list[Record]:
    """Fetch the node's whole log in chunks."""
    records: list[Record] = []
    seq = checksum = 0
    with peer.dial(node, RECORDS) as channel:
        for token in range(10_000):
            answer = ask(channel, Fetch(token, seq, checksum, MIB))
            if not answer.records:
                assert answer.why == ENDS
                return records
            records += split(answer.records)
            seq, checksum = records[-1].last_seq, records[-1].checksum
    raise AssertionError("the fetch never reached the end of the log")


def position_of(record: Record) -> tuple[int, int, int]:
    return record.last_seq, record.term, record.checksum


def check_dropped(peer: FakePeer, node: str, channel_name: str, arrays: list[list[Any]]) -> None:
    """Check that each message closes its connection without a reply. test_bad_peers.py checks the server log."""
    for array in arrays:
        with peer.dial(node, channel_name) as channel:
            channel.send(array)
            assert channel.wire.rest() == b"", array


# Invalid requests


def test_invalid_log_positions_get_a_conflict_hint_and_no_records(peer: FakePeer, leader: str) -> None:
    """Some invalid positions get no reply at all. Only a valid position starts replication."""
    records = fetch_all(peer, leader)
    term = peer.cluster.info(leader)["term"]
    end, middle = records[-1], records[len(records) // 2]
    batch = next(record for record in records if record.last_seq > record.first_seq)
    before_batch = records[records.index(batch) - 1]
    nowhere = (0, 0)
    rows = [
        ("the largest number", (2**63 - 1, term, 1), (end.last_seq, end.term)),
        ("one beyond the end", (end.last_seq + 1, term, 1), (end.last_seq, end.term)),
        ("the right seq, a newer term", (middle.last_seq, 2**53 - 1, middle.checksum), (middle.last_seq, middle.term)),
        ("the right seq, an older term", (middle.last_seq, 0, middle.checksum), nowhere),
        ("before the first, in a term", (0, term, 0), nowhere),
        ("inside of a record", (batch.first_seq, batch.term, batch.checksum), position_of(before_batch)[:2]),
    ]
    with peer.dial(leader, CONTROL) as channel:
        peer.wait_for(m.Heartbeat, matches=lambda heartbeat: heartbeat.probe)
        for name, position, answer in rows:
            since = len(peer.received)
            channel.send(m.LogPosition(term, *position, voting=True))
            hint = peer.wait_for(m.ConflictHint, since)
            assert (hint.at_or_before, hint.term_there) == answer, name
        since = len(peer.received)
        channel.send(m.LogPosition(term, middle.last_seq, middle.term, middle.checksum ^ 1, voting=True))
        assert middle.last_seq in peer.wait_for(CompareQuestion, since).seqs
        if term > 1:
            channel.send(m.LogPosition(term - 1, 0, 0, 0, voting=True))
        channel.send(m.ReadIndexRequest(term, 77))
        peer.wait_for(m.ReadIndexReply)
        assert peer.count(m.ConflictHint, since) == 0
        assert not any(isinstance(each, m.Append) and each.records for _, each in peer.received)  # Probes are fine.
        channel.send(m.LogPosition(term, *position_of(middle), voting=True))
        append = peer.wait_for(m.Append, matches=lambda append: bool(append.records))
        assert (append.prev_seq, append.prev_term) == (middle.last_seq, middle.term)
        expected = records[records.index(middle) + 1 :]
        assert [record.raw for record in append.records] == [record.raw for record in expected][: len(append.records)]


def test_malformed_log_position_drops_the_link(peer: FakePeer, leader: str) -> None:
    term = peer.cluster.info(leader)["term"]
    good = [POSITION, term, 0, 0, 0, True]
    bad = [[*good[:field], value, *good[field + 1 :]] for field in range(1, 6) for value in INVALID_NUMBERS]
    check_dropped(peer, leader, CONTROL, [good[:-1], *(array for array in bad if array[-1] is not True)])


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_fetch_handles_out_of_range_positions_and_sizes(peer: FakePeer, leader: str, role: str) -> None:
    node = leader if role == "leader" else next(id for id in "AB" if id != leader)
    records = fetch_all(peer, node)
    first, end = records[0], records[-1]
    batch = next(record for record in records if record.last_seq > record.first_seq)
    rows = [
        ("the largest number", (2**63 - 1, end.checksum, MIB), ENDS),
        ("the end", (end.last_seq, end.checksum, MIB), ENDS),
        ("beyond the end", (end.last_seq + 1, end.checksum, MIB), ENDS),
        ("another checksum", (first.last_seq, first.checksum ^ 1, MIB), DIFFERS),
        ("inside of a record", (batch.first_seq, batch.checksum, MIB), DIFFERS),
        ("no bytes", (0, 0, 0), [first]),
        ("more bytes than are given", (0, 0, 2**63 - 1), None),
    ]
    with peer.dial(node, RECORDS) as channel:
        for token, (name, question, expected) in enumerate(rows):
            answer = ask(channel, Fetch(token, *question))
            if isinstance(expected, str):
                assert (answer.records, answer.why) == (b"", expected), name
                continue
            given = split(answer.records)
            assert [each.raw for each in given] == [each.raw for each in records[: len(given)]], name
            assert len(answer.records) <= FETCH_BYTES_MAX, name
            assert expected is None or len(given) == len(expected), name


def test_malformed_fetch_drops_the_link(peer: FakePeer, leader: str) -> None:
    good = [FETCH, 1, 0, 0, MIB]
    bad = [[*good[:field], value, *good[field + 1 :]] for field in range(1, 5) for value in INVALID_NUMBERS]
    check_dropped(peer, leader, RECORDS, [good[:-1], *bad])


# Floods of requests


def test_repeated_log_positions_start_only_one_replication_stream(peer: FakePeer, leader: str) -> None:
    records = fetch_all(peer, leader)
    term = peer.cluster.info(leader)["term"]
    with peer.dial(leader, CONTROL) as channel:
        peer.wait_for(m.Heartbeat, matches=lambda heartbeat: heartbeat.probe)
        begins = [m.LogPosition(term, 0, 0, 0, voting=True)] * FLOOD_SIZE
        others = [m.LogPosition(term, *position_of(record), voting=True) for record in records[:FLOOD_SIZE]]
        channel.send(*begins, *others, m.ReadIndexRequest(term, 77))
        peer.wait_for(m.ReadIndexReply)
        peer.wait_for(m.Append)
    received = (each for _, each in peer.received if isinstance(each, m.Append))
    appends = list(dropwhile(lambda append: append.prev_seq, received))  # Skip any earlier probe.
    assert [append.prev_seq for append in appends] == [0, *(append.last_seq for append in appends)][:-1]
    sent = [record.raw for append in appends for record in append.records]
    assert sent == [record.raw for record in records][: len(sent)]


def test_burst_of_fetches_gets_correct_replies_in_order(peer: FakePeer, leader: str) -> None:
    """The node may drop some of the requests (see node/peers/links.py), but it must serve later ones."""
    records = fetch_all(peer, leader)
    asked = [Fetch(token, *position_of(records[token])[::2], MIB) for token in range(FLOOD_SIZE)]
    answered: list[int] = []
    with peer.dial(leader, RECORDS) as channel:
        channel.send(*asked)
        while FLOOD_SIZE not in answered:
            if not channel.is_readable(0.2):
                channel.send(Fetch(FLOOD_SIZE, 0, 0, 1))
            answer = channel.take()
            answered.append(answer.token)
            if answer.token < FLOOD_SIZE:
                assert split(answer.records)[0].first_seq == records[answer.token].last_seq + 1
    assert answered[:-1] == sorted(set(answered[:-1]))
    assert answered[0] == 0


def wait_for_turns(cluster: Cluster, node: str) -> None:
    """Wait until the node has received the request, and has most likely read the records for it."""
    until = cluster.info(node, "stats")["turns"] + 2
    eventually(lambda: cluster.info(node, "stats")["turns"] >= until, "turns pass")


def test_unread_fetch_replies_use_bounded_memory(peer: FakePeer, leader: str) -> None:
    """The requests are paced, so that the node can answer each one before the next arrives."""
    cluster = peer.cluster
    before = cluster.resident_bytes(leader)
    with peer.dial(leader, RECORDS) as channel:
        for token in range(2 * GROWTH_BYTES_MAX // MIB):
            channel.send(Fetch(token, 0, 0, MIB))
            wait_for_turns(cluster, leader)
        assert cluster.resident_bytes(leader) - before < GROWTH_BYTES_MAX
        assert split(channel.take().records)[0].first_seq == 1


@pytest.mark.parametrize("channel_name", [CONTROL, RECORDS])
def test_only_the_newest_of_many_connections_from_a_peer_stays_open(
    peer: FakePeer, leader: str, channel_name: str
) -> None:
    cluster, node = peer.cluster, leader
    term = cluster.info(node)["term"]
    peer.wait_for(m.Heartbeat)
    before = cluster.descriptors(node)
    question = Fetch(1, 0, 0, MIB) if channel_name == RECORDS else m.LogPosition(term, 0, 0, 0, voting=True)
    channels = [Channel(cluster.connect_to_peer_port(node)) for _ in range(FLOOD_SIZE)]
    try:
        for channel in channels:
            channel.wire.send(peer.hello(node, channel_name))
            channel.send(question)
        for channel in channels[:-1]:
            channel.wire.rest()
        eventually(lambda: cluster.descriptors(node) <= before + 2, "connections that were replaced are closed")
        if channel_name == RECORDS:
            assert channels[-1].take_array()[:2] == ["welcome", 1]
            assert split(channels[-1].take().records)[0].first_seq == 1
        else:
            channels[-1].send(m.ReadIndexRequest(term, 77))
            peer.wait_for(m.ReadIndexReply)
    finally:
        for channel in channels:
            channel.wire.close()
