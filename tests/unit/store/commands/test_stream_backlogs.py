"""Tests that stream reads return as many entries as fit, where a client comes back for the rest."""

from itertools import count

import pytest

from kvnode.store.commands.streams import replies
from kvnode.store.limits import Limits
from kvnode.store.types import sorted_table
from tests.support.leader import Leader

IDS = [b"%d-0" % number for number in range(1, 41)]
PER_REPLY = 9
"""The entries of 1,000 bytes that fit in a reply."""


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(sorted_table, "CHUNK_MAX", 4)
    monkeypatch.setattr(replies, "SLICE_ROWS", 4)


def backlog(keys="s", value=b"v" * 1_000, reply_bytes_max=10_000):
    leader = Leader(Limits(reply_bytes_max=reply_bytes_max))
    for key in keys:
        for id_ in IDS:
            leader.ask("XADD", key, id_, "f", value)
        leader.ask("XGROUP", "CREATE", key, "g", 0)
    return leader


def ids_of(rows):
    return [entry[0] for entry in rows.elements()]


def read(leader, request):
    """Return the ids in the reply of XREAD or XREADGROUP, by key."""
    reply = leader.execute(*request.split(), may_fail_late=True)
    assert not isinstance(reply, Exception), reply
    flat = getattr(reply, "flat", [])
    return {key.decode(): ids_of(rows) for key, rows in zip(flat[::2], flat[1::2], strict=True)}


def deliver_all(leader, keys="s"):
    for key in keys:
        while read(leader, f"XREADGROUP GROUP g c STREAMS {key} >"):
            pass


def deliveries(leader):
    """Return the owner and the delivery count of each pending entry."""
    rows = leader.execute("XPENDING", "s", "g", "-", "+", 100)
    return [(row[1], row[3]) for row in rows.elements()]


@pytest.mark.parametrize("options", ["", "COUNT 30", "NOACK"])
def test_a_group_receives_each_entry_once_and_moves_only_past_those_in_the_reply(options):
    leader, received = backlog(), []
    while found := read(leader, f"XREADGROUP GROUP g c {options} STREAMS s >"):
        assert len(found["s"]) == min(PER_REPLY, len(IDS) - len(received))
        received += found["s"]
        assert len(deliveries(leader)) == (0 if options == "NOACK" else len(received))
    assert received == IDS
    leader.assert_state_is_reproducible()


@pytest.mark.parametrize("command", ["XREAD", "XREADGROUP GROUP g c"])
def test_a_reader_continues_after_the_last_id(command):
    leader, received = backlog(), [b"0-0"]
    deliver_all(leader)
    while ids := read(leader, f"{command} STREAMS s {received[-1].decode()}").get("s"):
        received += ids
    assert received[1:] == IDS


def test_only_the_returned_history_counts_as_delivered_again():
    leader = backlog()
    deliver_all(leader)
    leader.ask("XDEL", "s", IDS[0])
    assert read(leader, "XREADGROUP GROUP g c STREAMS s 0") == {"s": IDS[: PER_REPLY + 1]}
    assert deliveries(leader) == [(b"c", 1)] + [(b"c", 2)] * PER_REPLY + [(b"c", 1)] * (len(IDS) - PER_REPLY - 1)


@pytest.mark.parametrize(
    ("command", "id_"), [("XREAD", "0"), ("XREADGROUP GROUP g c", ">"), ("XREADGROUP GROUP g c", "0")]
)
def test_the_first_stream_leaves_room_for_an_entry_of_each_later_one(command, id_):
    leader = backlog("stu")
    if id_ == "0":
        deliver_all(leader, "stu")
    found = read(leader, f"{command} STREAMS s t u {id_} {id_} {id_}")
    assert found == {"s": IDS[: PER_REPLY - 2], "t": IDS[:1], "u": IDS[:1]}


def test_streams_without_room_are_left_out_but_a_history_is_never_reported_empty():
    leader = backlog("st", b"v" * 6_000)
    assert read(leader, "XREAD STREAMS s t 0 0") == {"s": IDS[:1]}
    assert read(leader, "XREADGROUP GROUP g c STREAMS s t > >") == {"s": IDS[:1]}
    assert read(leader, "XREADGROUP GROUP g c STREAMS t s > >") == {"t": IDS[:1]}
    reply = leader.execute("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", "t", 0, 0, may_fail_late=True)
    assert "reply is too long" in str(reply)


def test_autoclaim_returns_the_first_entry_without_room_as_its_cursor():
    leader, cursor, claimed = backlog(), b"-", []
    deliver_all(leader)
    while cursor != b"0-0":
        cursor, rows, _ = leader.execute("XAUTOCLAIM", "s", "g", "d", 0, cursor)
        assert len(ids_of(rows)) == min(PER_REPLY, len(IDS) - len(claimed))
        claimed += ids_of(rows)
        assert deliveries(leader).count((b"d", 2)) == len(claimed)
    assert claimed == IDS
    assert leader.execute("XAUTOCLAIM", "s", "g", "e", 0, "-", "JUSTID")[0] == b"0-0"


@pytest.mark.parametrize(
    "request_", ["XREAD STREAMS s 0", "XREADGROUP GROUP g c STREAMS s >", "XREADGROUP GROUP g c STREAMS s 0"]
)
def test_an_entry_that_is_too_long_by_itself_is_an_error(request_):
    leader = backlog()
    read(leader, "XREADGROUP GROUP g c COUNT 1 STREAMS s >")
    leader.keyspace.limits.reply_bytes_max = 500
    assert "output_bytes_max" in str(leader.execute(*request_.split(), may_fail_late=True))
    assert "output_bytes_max" in str(leader.execute("XAUTOCLAIM", "s", "g", "d", 0, "-", may_fail_late=True))


@pytest.mark.parametrize("command", [["XRANGE", "s", "-", "+"], ["XCLAIM", "s", "g", "d", 0, *IDS]], ids=lambda c: c[0])
def test_a_reply_that_clients_take_as_complete_is_refused(command):
    leader = backlog()
    deliver_all(leader)
    assert "reply is too long" in str(leader.execute(*command, may_fail_late=True))
    assert deliveries(leader) == [(b"c", 1)] * len(IDS)


def test_a_reply_has_a_limited_number_of_entries(monkeypatch):
    monkeypatch.setattr(replies, "REPLY_ROWS_MAX", 10)
    assert read(backlog(value=b"v"), "XREAD STREAMS s 0") == {"s": IDS[:10]}


def test_a_write_ends_before_it_reaches_its_time_limit():
    leader = backlog(value=b"v")
    deliver_all(leader)
    leader.ask("XGROUP", "SETID", "s", "g", 0)
    ticks = count()
    leader.keyspace.limits.transaction_time_max_ms = 2_000
    leader.evaluation.host.stopwatch = lambda: next(ticks) / 10
    for id_ in ">0":
        found = read(leader, f"XREADGROUP GROUP g c STREAMS s {id_}")["s"]
        assert 0 < len(found) < len(IDS)
        assert found == IDS[: len(found)]
    cursor, rows, _ = leader.execute("XAUTOCLAIM", "s", "g", "d", 3_600_000, "-")
    assert (cursor in IDS[1:], rows.flat) == (True, [])
