"""Tests for peer links: handshake refusals, their rate-limited log lines and the size limits of each channel."""

from __future__ import annotations

from typing import Any

import pytest

from kvnode.log.identity import cluster_id
from kvnode.net.frames import Frames, frame, unpack
from kvnode.node import events as ev
from kvnode.node.disk_ops import ENDS
from kvnode.node.peers import links, peers, wire
from kvnode.node.peers.wire import CHANNELS, CONTROL, DATA, RECORDS
from kvnode.versions import SUPPORTED
from tests.support.small_cluster import Cluster, Host, led_by

MIB = 1024 * 1024
OURS = cluster_id("ABC")
THEIRS = cluster_id("ABC", "other name")


def hello(**fields: Any) -> list[Any]:
    good = {"magic": wire.MAGIC, "version": 1, "cluster": OURS, "sender": "B", "receiver": "A", "channel": DATA}
    return list((good | fields).values())


@pytest.fixture
def host() -> Host:
    """Node A, whose peers are down."""
    return Cluster("ABC", down="BC").hosts["A"]


def dial(host: Host, handshake: list[Any], *data: bytes, address: str = "somewhere:1") -> list[Any]:
    """Connect with this handshake, and return the host's first reply."""
    link_id = host.next_id()
    host.post(ev.LINK_ACCEPTED, link_id, address)
    for each in (frame(handshake), *data):
        host.post(ev.LINK_BYTES, link_id, each)
    host.turn()
    written = b"".join(data for link, data in host.outputs.link_writes if link == link_id)
    answer = unpack(Frames(1000).feed(written)[0])
    return [*answer, "closed"] if link_id in host.outputs.link_closes else answer


def dropped(host: Host) -> list[dict[str, object]]:
    return [fields for level, event, fields in host.log_events if (level, event) == ("warning", "link dropped")]


# Handshakes


REFUSED = ["refused", "another cluster or another set of members", "closed"]


@pytest.mark.parametrize(
    ("members", "name", "detail"),
    [
        (None, "other name", "'B' did not send its configuration"),
        (["A", 5], "other name", "'B' did not send its configuration"),
        ("ABD", "", "'B' has the members A, B, D and no cluster name"),
        ("ABD", "ours", "'B' has the members A, B, D and the cluster name 'ours'"),
        ("ABC", "other name", "'B' has the members A, B, C and the cluster name 'other name'"),
    ],
)
def test_cluster_mismatch_is_logged_but_not_revealed_to_the_peer(members: Any, name: str, detail: str) -> None:
    host = Cluster("ABC", down="BC", cluster_name="ours").hosts["A"]
    handshake = hello(cluster=cluster_id(members if isinstance(members, str) else "ABC", name))
    if members is not None:
        handshake += [list(members), name]
    assert dial(host, handshake) == REFUSED
    (line,) = dropped(host)
    ours = "this node has the members A, B, C and the cluster name 'ours'"
    assert line["reason"] == f"another cluster or another set of members: {detail}; {ours}"


def test_cluster_mismatch_is_logged_once_until_it_changes(host: Host) -> None:
    for _ in range(300):
        assert dial(host, [*hello(cluster=THEIRS), ["A", "B", "C"], "theirs"]) == REFUSED
        host.cluster.run(100)
    assert [line["reason"].count("the cluster name 'theirs'") for line in dropped(host)] == [1]
    dial(host, [*hello(cluster=cluster_id("AB")), ["A", "B"], ""])
    assert len(dropped(host)) == 2


def test_handshake_includes_a_short_member_list(host: Host) -> None:
    host.post(ev.LINK_DIALED, 1000, "B", DATA, "B:1")
    host.turn()
    (written,) = (data for link, data in host.outputs.link_writes if link == 1000)
    extra_fields = ["A", "B", "C"], "", SUPPORTED, int(host.wall_ms), SUPPORTED, "", host.up.compatibility.run_id
    assert unpack(Frames(1000).feed(written)[0]) == [*hello(sender="A", receiver="B"), *extra_fields]


@pytest.mark.parametrize(
    "fields",
    [
        *({"version": version} for version in (1.0, True, None, "1")),
        *({"receiver": receiver, "channel": RECORDS} for receiver in (None, 0, [], b"", b"A")),
        *({"sender": sender} for sender in (["B"], b"B", {"B": "B"}, None)),
        *({"channel": channel} for channel in (["data"], b"data", {}, "")),
    ],
    ids=repr,
)
def test_handshake_field_of_the_wrong_type_is_refused(host: Host, fields: dict[str, Any]) -> None:
    assert dial(host, hello(**fields))[::2] == ["refused", "closed"]


def test_tools_may_connect_concurrently_but_only_to_the_records_channel(host: Host) -> None:
    ends = frame([wire._TYPES.index(wire.Fetch), 1, 0, 0, 100])
    for _ in range(2):
        handshake = hello(sender="", receiver="", channel=RECORDS)
        assert dial(host, handshake, ends) == ["welcome", wire.VERSION]
    assert len({peer for peer, _ in host.node.peers.links.accepted}) == 2
    for channel in (CONTROL, DATA):
        assert dial(host, hello(sender="", channel=channel))[::2] == ["refused", "closed"]


# Server log


def test_repeated_warning_is_logged_once_and_then_with_a_count(host: Host) -> None:
    for port in range(100):
        dial(host, hello(receiver="C"), address=f"10.0.0.1:{port}")
    dial(host, hello(receiver="C"), address="10.0.0.2:1")
    assert [line["address"] for line in dropped(host)] == ["10.0.0.1:0", "10.0.0.2:1"]
    host.cluster.run(links.REPEAT_MS + 100)
    assert [(line["address"], line["times"]) for line in dropped(host)[2:]] == [("10.0.0.1:99", 99)]
    host.cluster.run(3 * links.REPEAT_MS)
    assert len(dropped(host)) == 3
    dial(host, hello(receiver="C"), address="10.0.0.1:100")
    assert len(dropped(host)) == 4


def test_distinct_warnings_are_rate_limited(host: Host) -> None:
    for version in range(2, 1000):
        dial(host, hello(version=version))
    assert len(dropped(host)) == links.LINES_MAX + 1
    host.cluster.run(links.REPEAT_MS + 100)
    assert dropped(host)[links.LINES_MAX + 1 :] == [
        {"member": "?", "address": "somewhere:1", "reason": "various other reasons", "times": 998 - links.LINES_MAX - 1}
    ]


# Channel restrictions


def is_open_after(host: Host, channel: str, data: bytes, *, is_dialed: bool) -> bool:
    """Return whether a new link stays open after B sends `data`."""
    link_id = host.next_id()
    if is_dialed:
        host.post(ev.LINK_DIALED, link_id, "B", channel, "B:1")
        host.post(ev.LINK_BYTES, link_id, frame(["welcome", wire.VERSION]))
    else:
        host.post(ev.LINK_ACCEPTED, link_id, "B:1")
        host.post(ev.LINK_BYTES, link_id, frame(hello(channel=channel)))
    host.post(ev.LINK_BYTES, link_id, data)
    host.turn()
    return link_id not in host.outputs.link_closes


@pytest.mark.parametrize("channel", CHANNELS)
@pytest.mark.parametrize("is_dialed", [False, True])
def test_large_frames_are_accepted_only_on_channels_that_carry_records(
    host: Host, channel: str, is_dialed: bool
) -> None:
    takes_records = (channel, is_dialed) in ((DATA, False), (RECORDS, True))
    for size, fits in ((wire.CONTROL_BYTES_MAX, True), (wire.CONTROL_BYTES_MAX + 1, False), (100 * MIB, False)):
        assert is_open_after(host, channel, size.to_bytes(4, "big"), is_dialed=is_dialed) == (fits or takes_records), (
            size
        )


@pytest.mark.parametrize("is_dialed", [False, True])
def test_fetch_requests_and_replies_are_accepted_in_one_direction_only(host: Host, is_dialed: bool) -> None:
    question, answer = wire.Fetch(1, 0, 0, 1), wire.Fetched(1, b"", ENDS, False)
    assert is_open_after(host, RECORDS, wire.encode(question), is_dialed=is_dialed) == (not is_dialed)
    assert is_open_after(host, RECORDS, wire.encode(answer), is_dialed=is_dialed) == is_dialed


def test_large_forwarded_replies_are_split_across_messages() -> None:
    """The replies of one turn can add up to more than the frame limit."""
    cluster = led_by("A")
    clients = [cluster.client("B") for _ in range(8)]
    value = b"x" * peers.REPLIES_BYTES_MAX
    assert clients[0].ask([b"SET", b"big", value]) == b"OK"
    cluster.hold("A>B")
    for number, client in enumerate(clients):
        client.send(f"SET key{number} 1", "GET big")
    cluster.settle()
    answers = cluster.messages("A>B", wire.ForwardReplies)
    assert [len(answer.outcomes) for answer in answers] == [1] * len(clients)
    cluster.release("A>B")
    cluster.settle()
    assert [client.take() for client in clients] == [[b"OK", value]] * len(clients)


def test_a_redis_client_on_the_peer_port_gets_an_error_reply(host: Host) -> None:
    host.post(ev.LINK_ACCEPTED, 1000, "somewhere:1")
    host.post(ev.LINK_BYTES, 1000, b"*1\r\n$4\r\nPING\r\n")
    host.turn()
    assert [data for link, data in host.outputs.link_writes if link == 1000] == [links.WRONG_PORT]
    assert 1000 in host.outputs.link_closes


def test_dialing_a_client_port_logs_the_cause(host: Host) -> None:
    host.post(ev.LINK_DIALED, 1000, "B", DATA, "B:1")
    host.post(ev.LINK_BYTES, 1000, b"-ERR Protocol error\r\n")
    host.turn()
    assert "client port, not a peer port" in str(dropped(host)[0]["reason"])
