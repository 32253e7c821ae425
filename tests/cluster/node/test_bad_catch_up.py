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
from kvnode.node.disk.disk_ops import DIFFERS, ENDS
from kvnode.node.peers.wire import CONTROL, RECORDS
from kvnode.node.repair.messages import CompareQuestion, Fetch, Fetched
from kvnode.node.repair.record_fetcher import FETCH_BYTES_MAX
from kvnode.raft import messages as m
from tests.support.cluster.fixtures import CLUSTERS
from tests.support.cluster.harness import Cluster, eventually
from tests.support.cluster.played_member import Channel, PlayedMember

MIB = 1024 * 1024
PLAYED = "C"
VALUE = b"x" * 60_000
WRITES = 200
"""The writes total 12 MB. A leader keeps less in memory, so it must read from disk."""
HUNDRED = 100
RISE_MAX = 24 * MIB
"""The allowed growth of a node's memory during a test, including replies in flight."""
NO_NUMBERS = [2**63, 2**64 - 1, -1, 1.0, "1", True, None]
POSITION, FETCH = 6, 20
"""The message codes in node/peers/wire.py."""


@pytest.fixture(scope="module")
def _two(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("bad_catch_up") / "cluster")
    try:
        cluster.start()
        cluster.wait_until_all_vote()
        cluster.wait_for_leader()
        cluster.stop(PLAYED)
        client = cluster.client(cluster.wait_for_leader())
        for number in range(WRITES):
            client.set(f"key{number}", VALUE)
        pipeline = client.pipeline(transaction=False)
        for number in range(100):
            pipeline.set(f"small{number}", "1")
        pipeline.execute()
        cluster.wait_until_equal()
        yield cluster
        cluster.start(PLAYED)  # The fake peer's messages must not keep the real member from catching up.
        cluster.wait_until_equal()
    finally:
        cluster.close()


@pytest.fixture
def two(_two: Cluster, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Check after the test that no node has restarted, the term is unchanged and memory has barely grown."""
    request.node.stash[CLUSTERS] = [_two]
    pids, term = {id: _two.pid(id) for id in _two.running}, _two.info("A")["term"]
    before = {id: _two.resident_bytes(id) for id in _two.running}
    yield _two
    assert {id: _two.pid(id) for id in _two.running} == pids
    assert _two.client("A").set("well", "1")
    assert _two.info("A")["term"] == term, "the leader has changed"
    for id in _two.running:
        assert _two.resident_bytes(id) - before[id] < RISE_MAX
    _two.wait_until_equal()


@pytest.fixture
def played(two: Cluster) -> Iterator[PlayedMember]:
    member = PlayedMember(two, PLAYED)
    try:
        yield member
    finally:
        member.close()


@pytest.fixture
def leader(two: Cluster) -> str:
    return two.wait_for_leader()


def ask(channel: Channel, fetch: Fetch) -> Fetched:
    channel.send(fetch)
    answer = channel.take()
    assert isinstance(answer, Fetched)
    assert answer.token == fetch.token
    return answer


def fetch_all(played: PlayedMember, node: str) -> list[Record]:
    """Fetch the node's whole log in chunks."""
    records: list[Record] = []
    seq = checksum = 0
    with played.dial(node, RECORDS) as channel:
        for token in range(10_000):
            answer = ask(channel, Fetch(token, seq, checksum, MIB))
            if not answer.records:
                assert answer.why == ENDS
                return records
            records += split(answer.records)
            seq, checksum = records[-1].last_seq, records[-1].checksum
    raise AssertionError("a log without end")


def place(record: Record) -> tuple[int, int, int]:
    return record.last_seq, record.term, record.checksum


def check_dropped(played: PlayedMember, node: str, channel_name: str, arrays: list[list[Any]]) -> None:
    """Check that each message closes its connection without a reply. test_bad_peers.py checks the server log."""
    for array in arrays:
        with played.dial(node, channel_name) as channel:
            channel.send(array)
            assert channel.wire.rest() == b"", array


# Invalid requests


def test_positions_that_are_not_there(played: PlayedMember, leader: str) -> None:
    """Some invalid positions get no reply at all. Only a valid position starts replication."""
    records = fetch_all(played, leader)
    term = played.cluster.info(leader)["term"]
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
        ("inside of a record", (batch.first_seq, batch.term, batch.checksum), place(before_batch)[:2]),
    ]
    with played.dial(leader, CONTROL) as channel:
        played.hears(m.Heartbeat, fits=lambda heartbeat: heartbeat.probe)
        for name, position, answer in rows:
            since = len(played.heard)
            channel.send(m.LogPosition(term, *position, voting=True))
            back_up = played.hears(m.ConflictHint, since)
            assert (back_up.at_or_before, back_up.term_there) == answer, name
        since = len(played.heard)
        channel.send(m.LogPosition(term, middle.last_seq, middle.term, middle.checksum ^ 1, voting=True))
        assert middle.last_seq in played.hears(CompareQuestion, since).seqs
        if term > 1:
            channel.send(m.LogPosition(term - 1, 0, 0, 0, voting=True))
        channel.send(m.ReadIndexRequest(term, 77))
        played.hears(m.ReadIndexReply)
        assert played.count(m.ConflictHint, since) == 0
        assert not any(isinstance(each, m.Append) and each.records for _, each in played.heard)  # Probes are fine.
        channel.send(m.LogPosition(term, *place(middle), voting=True))
        append = played.hears(m.Append, fits=lambda append: bool(append.records))
        assert (append.prev_seq, append.prev_term) == (middle.last_seq, middle.term)
        expected = records[records.index(middle) + 1 :]
        assert [record.raw for record in append.records] == [record.raw for record in expected][: len(append.records)]


def test_positions_that_are_no_numbers(played: PlayedMember, leader: str) -> None:
    term = played.cluster.info(leader)["term"]
    good = [POSITION, term, 0, 0, 0, True]
    bad = [[*good[:field], value, *good[field + 1 :]] for field in range(1, 6) for value in NO_NUMBERS]
    check_dropped(played, leader, CONTROL, [good[:-1], *(array for array in bad if array[-1] is not True)])


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_fetches_of_what_is_not_there(played: PlayedMember, leader: str, role: str) -> None:
    node = leader if role == "leader" else next(id for id in "AB" if id != leader)
    records = fetch_all(played, node)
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
    with played.dial(node, RECORDS) as channel:
        for token, (name, question, expected) in enumerate(rows):
            answer = ask(channel, Fetch(token, *question))
            if isinstance(expected, str):
                assert (answer.records, answer.why) == (b"", expected), name
                continue
            given = split(answer.records)
            assert [each.raw for each in given] == [each.raw for each in records[: len(given)]], name
            assert len(answer.records) <= FETCH_BYTES_MAX, name
            assert expected is None or len(given) == len(expected), name


def test_fetches_that_are_no_numbers(played: PlayedMember, leader: str) -> None:
    good = [FETCH, 1, 0, 0, MIB]
    bad = [[*good[:field], value, *good[field + 1 :]] for field in range(1, 5) for value in NO_NUMBERS]
    check_dropped(played, leader, RECORDS, [good[:-1], *bad])


# Floods of requests


def test_a_hundred_positions_are_answered_by_one_stream(played: PlayedMember, leader: str) -> None:
    records = fetch_all(played, leader)
    term = played.cluster.info(leader)["term"]
    with played.dial(leader, CONTROL) as channel:
        played.hears(m.Heartbeat, fits=lambda heartbeat: heartbeat.probe)
        begins = [m.LogPosition(term, 0, 0, 0, voting=True)] * HUNDRED
        others = [m.LogPosition(term, *place(record), voting=True) for record in records[:HUNDRED]]
        channel.send(*begins, *others, m.ReadIndexRequest(term, 77))
        played.hears(m.ReadIndexReply)
        played.hears(m.Append)
    heard = (each for _, each in played.heard if isinstance(each, m.Append))
    appends = list(dropwhile(lambda append: append.prev_seq, heard))  # Skip any earlier probe.
    assert [append.prev_seq for append in appends] == [0, *(append.last_seq for append in appends)][:-1]
    sent = [record.raw for append in appends for record in append.records]
    assert sent == [record.raw for record in records][: len(sent)]


def test_a_hundred_fetches_in_one_write(played: PlayedMember, leader: str) -> None:
    """The node may drop some of the requests (see node/peers/links.py), but it must serve later ones."""
    records = fetch_all(played, leader)
    asked = [Fetch(token, *place(records[token])[::2], MIB) for token in range(HUNDRED)]
    answered: list[int] = []
    with played.dial(leader, RECORDS) as channel:
        channel.send(*asked)
        while HUNDRED not in answered:
            if not channel.is_readable(0.2):
                channel.send(Fetch(HUNDRED, 0, 0, 1))
            answer = channel.take()
            answered.append(answer.token)
            if answer.token < HUNDRED:
                assert split(answer.records)[0].first_seq == records[answer.token].last_seq + 1
    assert answered[:-1] == sorted(set(answered[:-1]))
    assert answered[0] == 0


def let_turns_pass(cluster: Cluster, node: str) -> None:
    """Wait until the node has received the request, and has most likely read the records for it."""
    until = cluster.info(node, "stats")["turns"] + 2
    eventually(lambda: cluster.info(node, "stats")["turns"] >= until, "turns pass")


def test_fetches_whose_answers_are_not_read(played: PlayedMember, leader: str) -> None:
    """The requests are paced, so that the node can answer each one before the next arrives."""
    cluster = played.cluster
    before = cluster.resident_bytes(leader)
    with played.dial(leader, RECORDS) as channel:
        for token in range(2 * RISE_MAX // MIB):
            channel.send(Fetch(token, 0, 0, MIB))
            let_turns_pass(cluster, leader)
        assert cluster.resident_bytes(leader) - before < RISE_MAX
        assert split(channel.take().records)[0].first_seq == 1


@pytest.mark.parametrize("channel_name", [CONTROL, RECORDS])
def test_a_hundred_connections_that_ask_at_once(played: PlayedMember, leader: str, channel_name: str) -> None:
    cluster, node = played.cluster, leader
    term = cluster.info(node)["term"]
    played.hears(m.Heartbeat)
    before = cluster.descriptors(node)
    question = Fetch(1, 0, 0, MIB) if channel_name == RECORDS else m.LogPosition(term, 0, 0, 0, voting=True)
    channels = [Channel(cluster.connect_to_peer_port(node)) for _ in range(HUNDRED)]
    try:
        for channel in channels:
            channel.wire.send(played.hello(node, channel_name))
            channel.send(question)
        for channel in channels[:-1]:
            channel.wire.rest()
        eventually(lambda: cluster.descriptors(node) <= before + 2, "connections that were replaced are closed")
        if channel_name == RECORDS:
            assert channels[-1].take_array()[:2] == ["welcome", 1]
            assert split(channels[-1].take().records)[0].first_seq == 1
        else:
            channels[-1].send(m.ReadIndexRequest(term, 77))
            played.hears(m.ReadIndexReply)
    finally:
        for channel in channels:
            channel.wire.close()
