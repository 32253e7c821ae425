"""Tests that an invalid peer message only closes the link and logs one line, and never crashes the node.

C is down, and the tests impersonate it to the leader A and the follower B.
"""

from __future__ import annotations

import tracemalloc
from collections.abc import Iterator
from typing import Any

import msgpack
import pytest

from kvnode.log.record import encode as encode_record
from kvnode.log.record import frame as frame_record
from kvnode.net.frames import FrameError, frame
from kvnode.node import events as ev
from kvnode.node.peers import links, wire
from kvnode.node.peers.record_validation import RUN_BYTES_MAX
from kvnode.raft import messages as m
from kvnode.versions import SUPPORTED
from tests.support.forms import size
from tests.support.small_cluster import Cluster, led_by

TYPES = [
    None,
    True,
    False,
    0,
    -1,
    2**63,
    2**64 - 1,
    1.0,
    "1",
    "x" * 40,
    b"1",
    b"x" * 300,
    [],
    [1],
    [None] * 20,
    {},
    {"a": 1},
    msgpack.ExtType(5, b"1"),
    msgpack.Timestamp(1, 1),
]
"""A value of every msgpack type."""
COMPARE_ANSWER = 23
RECORD = encode_record(0, 1, 1, 1, 0, [("SET", b"k", b"v")])
EVENT = [1, 1, "start", "C started.", 1, 1]
GOOD: list[tuple[str, Any]] = [
    ("data", [0, 1, 0, 0, 0, 1, 0, 1, RECORD.raw]),
    ("control", m.AppendReply(1, 1, True)),
    ("control", m.Heartbeat(1, 1, 1, False, 0)),
    ("control", m.HeartbeatReply(1, 1, True, True)),
    ("control", m.ReadIndexRequest(1, 1)),
    ("control", m.ReadIndexReply(1, 1, 1)),
    ("control", m.LogPosition(1, 0, 0, 0, True)),
    ("control", m.ConflictHint(1, 0, 0)),
    ("control", m.Damaged(1, 0)),
    ("control", m.HigherTerm(1)),
    ("control", m.PreVoteRequest(1, 0, 0)),
    ("control", m.PreVoteReply(1, False)),
    ("control", m.VoteRequest(1, 0, 0, False)),
    ("control", m.VoteReply(1, False)),
    ("control", m.TimeoutNow(1)),
    ("control", wire.AdmissionQuestion(1)),
    ("control", wire.AdmissionAnswer(1, False, 1)),
    ("control", wire.AdmissionTarget(1, 1, 1)),
    ("control", wire.MembersTarget(1, 1, 1, 1, ["A"])),
    ("control", wire.MemberRequest(1, 1, "D", True)),
    ("control", wire.MemberReply(1, 1, False, "ERR no")),
    ("control", wire.CommitsWanted(1)),
    ("control", wire.ScriptRunning(1, False)),
    ("control", wire.KillScript(1)),
    ("control", wire.ScriptEnded(1, True)),
    ("data", wire.StampsWanted([7])),
    ("data", wire.Stamps(7, 0, [[5, 1, True, True, [b"k"]]])),
    ("control", wire.ClientsDelayed(3, 2, 1)),
    ("control", wire.WorkerCountsWanted()),
    ("data", wire.WorkerCounts([[0, "rq", b"rq:queue:mail", b"", 1, 0]], True)),
    ("data", wire.WorkerHosts(["10.0.0.9"])),
    ("data", wire.UnprotectedQueues([[0, b"jobs", False]])),
    ("data", wire.Forward(1, [[7, 2, False, 0, 1000, [[b"GET", b"k"]]]])),
    ("data", wire.ForwardReplies([[7, 1, b"+OK\r\n", 1]])),
    ("data", wire.RelayRequest(1, b"default", "", True, [b"INFO", b"cpu"])),
    ("data", wire.RelayReply(1, b"+OK\r\n")),
    ("records", wire.Fetch(1, 0, 0, 1)),
    ("answers", wire.Fetched(1, RECORD.raw, "", False)),
    ("control", wire.CompareQuestion(1, 1, [1])),
    ("control", wire.CompareAnswer(1, [1], True)),
    ("control", wire.Resync(1, 0, 0, 1, 1, "because")),
    ("control", wire.AbsentMembers(1, ["B"], ["B"])),
    ("control", wire.ArchiveProgress(1, 1, 1)),
    ("control", wire.ArchiverReport(1, 1, "ok", 1)),
    ("control", wire.StatusQuery(1, "run", 1)),
    ("control", wire.StatusReport(1, "run", "0.3.0", "leader", "", *[1] * 14, [1], [True], [EVENT], False)),
]
"""A valid message of each type, with its channel. `answers` is the records channel that the node has dialed."""


def array_of(message: Any) -> list[Any]:
    found: list[Any] = message if isinstance(message, list) else msgpack.unpackb(wire.encode(message)[4:])
    return found


def field_paths(value: Any, path: tuple[int, ...] = ()) -> Iterator[tuple[int, ...]]:
    """Yield the index path of each value in a nested array."""
    for position, each in enumerate(value):
        yield (*path, position)
        if isinstance(each, list):
            yield from field_paths(each, (*path, position))


def changed(value: list[Any], path: tuple[int, ...], new: Any) -> list[Any]:
    position, *rest = path
    inner = changed(value[position], tuple(rest), new) if rest else new
    return [*value[:position], inner, *value[position + 1 :]]


def invalid_variants(good: list[Any]) -> Iterator[list[Any]]:
    """Yield the message with each field replaced by each wrong type, and truncated at each field."""
    for path in field_paths(good):
        old = good
        for position in path:
            old = old[position]
        is_number = type(old) is int
        for new in TYPES:
            fits = new == 0 and path != (0,) if is_number and type(new) is int else type(new) is type(old)
            is_no_checksum = new is None and len(path) == 2 and good[0] == COMPARE_ANSWER
            if not fits and not is_no_checksum:
                yield changed(good, path, new)
    for length in range(len(good)):
        yield good[:length]


class FakePeer:
    """Sends messages to one node as member C."""

    def __init__(self, cluster: Cluster, node: str) -> None:
        self.host = cluster.hosts[node]
        self.cluster = cluster

    def send(self, channel: str, *arrays: Any) -> bool:
        """Send the messages on a new link, and return whether it stays open."""
        link_id = self.host.next_id()
        if channel == "answers":
            self.host.post(ev.LINK_DIALED, link_id, "C", "records", "C:1")
            handshake: list[Any] = ["welcome", wire.VERSION, SUPPORTED, ""]
        else:
            self.host.post(ev.LINK_ACCEPTED, link_id, "C:1")
            handshake = [wire.MAGIC, wire.VERSION, self.cluster.cluster_id, "C", self.host.id, channel]
            handshake += [None, None, SUPPORTED, None, SUPPORTED, ""]
        self.host.post(ev.LINK_BYTES, link_id, frame(handshake))
        for array in arrays:
            body = msgpack.packb(array)
            self.host.post(ev.LINK_BYTES, link_id, len(body).to_bytes(4, "big") + body)
        self.host.turn()
        is_open = link_id not in self.host.outputs.link_closes
        self.host.post(ev.LINK_CLOSED, link_id)
        return is_open

    def dropped(self) -> int:
        """Return the number of dropped links in the server log."""
        found = [
            fields for level, event, fields in self.host.log_events if (level, event) == ("warning", "link dropped")
        ]
        return sum(int(str(fields.get("times", 1))) for fields in found)


@pytest.fixture
def cluster() -> Cluster:
    cluster = led_by("A")
    assert cluster.client("A").ask("SET before 1") == b"OK"
    cluster.run(200)
    cluster.crash("C")
    return cluster


def check_healthy(cluster: Cluster) -> None:
    assert cluster.leaders == ["A"]
    assert cluster["A"].raft.term == cluster["B"].raft.term == 1
    assert cluster.client("B").ask("SET after 1") == b"OK"
    cluster.run(200)
    assert cluster.local("B", "after") == cluster.local("A", "after") == b"1"


@pytest.mark.parametrize("node", size(["B"], ["A", "B"]))
@pytest.mark.parametrize(("channel", "message"), GOOD, ids=[type(message).__name__ for _, message in GOOD])
def test_field_of_the_wrong_type_drops_the_link(cluster: Cluster, node: str, channel: str, message: Any) -> None:
    peer = FakePeer(cluster, node)
    count = 0
    for array in invalid_variants(array_of(message)):
        assert not peer.send(channel, array), array
        count += 1
    assert count > 15
    cluster.run(links.REPEAT_MS + 100)
    assert peer.dropped() == count
    check_healthy(cluster)


@pytest.mark.parametrize("node", ["A", "B"])
def test_valid_message_of_each_type_is_accepted(cluster: Cluster, node: str) -> None:
    """This shows that the previous test's messages are rejected because of the changed field."""
    peer = FakePeer(cluster, node)
    for channel, message in GOOD:
        assert peer.send(channel, array_of(message)) or isinstance(message, (list, m.Heartbeat, m.ConflictHint)), (
            message
        )
    cluster.run(200)
    check_healthy(cluster)


# Records with valid checksums and invalid contents

ENTRIES: list[list[Any]] = [
    ["SET", b"k", b"v"],
    ["UPD", b"before", b"v" * 300],
    ["DEL", b"before"],
    ["APPEND", b"before", b"v"],
    ["FLUSHALL"],
    ["NOOP"],
    ["TX", [["SET", b"k", b"v"], ["DEL", b"k"]]],
]
"""A valid entry for each basic operation."""


def unknown_entries() -> Iterator[Any]:
    yield from (value for value in TYPES if value != [])
    yield from ([verb, b"k", b"v"] for verb in ("GET", "set", "SETX", "GEOADD", "TX", b"SET", None, 1))
    for verb, length in ((b"TX", 2), (b"NOOP", 4), (b"FLUSHALL", 8)):
        yield [int.from_bytes(verb, "big"), *([[]] if length == 2 else [])]  # This integer has the name's bytes.
    yield from (["TX", [inner]] for inner in (["TX", []], ["NOOP"], ["SET", b"k"], [], b"SET", ["TX", [["DEL", b"k"]]]))
    yield from (["EXPIREAT", b"k"], ["EXPIREAT", b"k", -1], ["EXPIREAT", b"k", b"1"], ["SETRANGE", b"k", b"v", 1])
    yield from (
        ["HSET", b"k"],
        ["HSET", b"k", b"f"],
        ["HSET", b"k", b"f", b"v", b"f"],
        ["HDEL", b"k"],
        ["HDEL", b"k", 1],
    )
    yield from (["LEVEL"], ["LEVEL", b"1"], ["TX", [["LEVEL", 1]]], ["PERSIST", b"k", 1])
    for good in ENTRIES:
        yield [*good, b"more"]
        yield good[:-1]
        for path in field_paths(good):
            yield from (changed(good, path, new) for new in TYPES if type(new) is not bytes and new != [])


def payloads(index: Any, entries: Any) -> list[Any]:
    """Return the payload of a record that would continue the log."""
    return [index.last_checksum, index.last_seq + 1, 1, 10, index.last_seq, entries, None]


def check_refused(cluster: Cluster, payload: list[Any]) -> None:
    """Send the payload from A to B with a valid checksum. Check that B drops the link and appends nothing."""
    index = cluster["B"].raft.index
    before = (index.last_seq, index.last_checksum)
    raw = frame_record(msgpack.packb(payload))[0]
    append = m.Append(1, index.last_seq, index.last_term, index.last_seq, 0, 0, index.last_seq + 1)
    link = cluster.links["A", "B", "data"]
    link.in_flight[cluster.hosts["B"]].append(wire.encode_append(append, raw))
    cluster.settle()
    assert link.ids[cluster.hosts["B"]] not in cluster.hosts["B"].connections, payload
    assert (index.last_seq, index.last_checksum) == before, payload
    cluster.run(1)


def test_record_with_an_invalid_entry_is_refused(cluster: Cluster) -> None:
    for entry in unknown_entries():
        check_refused(cluster, payloads(cluster["B"].raft.index, [["SET", b"k", b"v"], entry]))
    reasons = {str(fields["reason"]) for _, event, fields in cluster.hosts["B"].log_events if event == "link dropped"}
    assert all("cannot apply a record" in reason for reason in reasons)
    assert any("'GEOADD' with 3 fields): the sender may be running a newer release" in reason for reason in reasons)
    check_healthy(cluster)


def test_a_record_with_a_malformed_deletion_is_refused(cluster: Cluster) -> None:
    for verb, *count in (["EMPTY"], ["EMPTY", b"1"], ["EMPTY", -1], ["RENAMED", 1]):
        check_refused(cluster, payloads(cluster["B"].raft.index, [[verb, b"before", *count]]))
    check_healthy(cluster)


def test_a_record_with_a_field_of_another_type_is_refused(cluster: Cluster) -> None:
    good = payloads(cluster["B"].raft.index, [["SET", b"k", b"v"]])
    for position in range(7):
        for new in TYPES:
            if not (type(new) is int and new == 0) and not (position == 6 and new is None):
                check_refused(cluster, [*good[:position], new, *good[position + 1 :]])
    for time_ms in (2**53, 2**63 - 1):
        check_refused(cluster, [*good[:3], time_ms, *good[4:]])
    check_healthy(cluster)


@pytest.mark.parametrize(
    "entries",
    [b"\x90" * 2**20, b"\x91" * 1000 + b"\x90" * 2**20, b"\xdd\x00\x0f\x00\x00" * 1000 + b"\x90" * 2**20],
    ids=["empty arrays", "deep arrays", "long arrays in long arrays"],
)
def test_record_that_would_exhaust_memory_is_not_unpacked(entries: bytes) -> None:
    """The checksum is valid, because any sender can compute one."""
    payload = b"\x97\x00\x01\x01\x01\x00\xdd\x00\x10\x00\x00" + entries + b"\xc0"
    body = wire.encode_append(m.Append(1, 0, 0, 0, 0, 0, 2**20), frame_record(payload)[0])[4:]
    tracemalloc.start()
    try:
        with pytest.raises(FrameError, match="cannot apply"):
            wire.decode(body)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 3 * len(body)


def test_append_with_too_many_records_is_rejected() -> None:
    records = RECORD.raw * (RUN_BYTES_MAX // len(RECORD.raw) + 1)
    with pytest.raises(FrameError, match="too many records in one message"):
        wire.decode(wire.encode_append(m.Append(1, 0, 0, 0, 0, 0, 2**20), records)[4:])


@pytest.mark.parametrize("entry", ENTRIES, ids=[entry[0] for entry in ENTRIES])
def test_valid_entries_are_accepted(cluster: Cluster, entry: list[Any]) -> None:
    body = wire.encode_append(
        m.Append(1, 0, 0, 0, 0, 0, 2), frame_record(msgpack.packb([0, 1, 1, 1, 0, [entry] * 2, None]))[0]
    )[4:]
    decoded = wire.decode(body)
    assert isinstance(decoded, m.Append)
    assert (len(decoded.records), decoded.damage) == (1, None)


def test_malformed_members_entry_drops_the_link(cluster: Cluster) -> None:
    raft = cluster["B"].raft
    end, checksum = raft.index.last_seq, raft.index.last_checksum
    good = ["MEMBERS", end + 1, b"A=h:1,B=h:2,C=h:3", b"D=h:4", b"E"]

    def is_accepted(*entries: Any) -> bool:
        record = encode_record(checksum, end + 1, 2, 1, 0, entries)
        return FakePeer(cluster, "B").send("data", [0, 2, end, 1, 0, 1, 0, record.last_seq, record.raw])

    for field, values in {
        1: [0, end, end + 2, -1, None, b"3"],
        2: [b"", b"A", b"A=", b"A=h", b"=h:1", b" A=h:1", b"A=h:1=2", b"A=h:1,", b"A=h:1,A=h:2", b"\xff=h:1", "A=h:1"],
        3: [b"D", b"A=h:4", b"D=h:4,F=h:5", None],
        4: [b"A", b"D", b"E,E", b"\xff", 1, b"E,", b"E\r\nrole:leader"],
    }.items():
        for value in values:
            assert not is_accepted(changed(good, (field,), value)), value
    for entries in (
        [good[:4]],
        [[*good, b""]],
        [good, ["NOOP"]],
        [["NOOP"], good],
        [["TX", [good]]],
        [["IN", 1, good]],
    ):
        assert not is_accepted(*entries), entries
    assert raft.index.last_seq == end
    assert is_accepted(good)
    assert raft.membership.learner == "D"


def test_malformed_member_request_changes_nothing(cluster: Cluster) -> None:
    for member in ("", "=", "D=", "D=[::1%é]:1", "D=[::1%a=b]:1", "D=h:1,E=h:2", "\r\n", "x" * 1000):
        for is_removal in (False, True):
            cluster.inject("B", "A", wire.MemberRequest(1, 1, member, is_removal))
    check_healthy(cluster)
    assert cluster["A"].raft.membership.seq == 0


@pytest.mark.parametrize("node", ["A", "B"])
def test_no_message_from_a_member_that_is_being_removed_stops_a_node(cluster: Cluster, node: str) -> None:
    cluster.stop_disk("B")
    cluster.client("A").send("MEMBER REMOVE C")
    cluster.run_until(lambda: "C" not in cluster[node].raft.members)
    for channel, message in GOOD:
        FakePeer(cluster, node).send(channel, array_of(message))
    cluster.start_disk("B")
    check_healthy(cluster)
