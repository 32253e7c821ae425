"""Tests what a comparison with Redis cannot: time, the log, limits, long commands, waiting and dumps."""

from __future__ import annotations

from collections.abc import Generator
from itertools import chain
from random import Random

import hiredis
import msgpack
import pytest

from kvnode.net.replies import RESP2, encode
from kvnode.packing import pack_fields
from kvnode.store.command_table import resolve
from kvnode.store.commands.keys import dumps
from kvnode.store.commands.streams.groups import SEEN_STEP_MS
from kvnode.store.execution.blocking import EVERYONE
from kvnode.store.keyspace import KeySpace
from kvnode.store.limits import Limits
from kvnode.store.types.stream_value import FIELDS_MAX, NAME_BYTES_MAX
from kvnode.store.types.streams import STREAM
from kvnode.store.view import DETACHED
from tests.support.forms import size
from tests.support.leader import Leader, drain

TOP = 2**64 - 1
BAD_PAYLOAD = "-ERR DUMP payload version or checksum are wrong"


def parsed(reply):
    reader = hiredis.Reader()
    reader.feed(encode(reply, RESP2))
    found = reader.gets()
    return f"-{found}" if isinstance(found, hiredis.ReplyError) else found


def ask(leader, request, *more):
    return parsed(leader.execute(*request.split(), *more, may_fail_late=True))


def ids(entries):
    return [entry[0] for entry in entries]


def with_entries(count, *requests, leader=None):
    """Return a leader with the entries 1-0 to `count`-0 in the stream s, and the group g at its start."""
    leader = leader or Leader()
    leader.keyspace.now_ms = 1_000_000
    for number in range(1, count + 1):
        leader.ask("XADD", "s", str(number), "f", "v")
    for request in "XGROUP CREATE s g 0 MKSTREAM", *requests:
        ask(leader, request)
    leader.commit()
    return leader


def wait_of(request):
    args = request.encode().split()
    return resolve(args).wait_of(args)


def test_generated_ids_increase_when_time_goes_back():
    leader = Leader()
    found = []
    for leader.keyspace.now_ms in 50, 50, 20, 51:
        found.append(ask(leader, "XADD s * f v"))
    assert found == [b"50-0", b"50-1", b"50-2", b"51-0"]
    ask(leader, f"XADD s 60-{TOP} f v")
    assert ask(leader, "XADD s * f v") == b"61-0"


def test_an_empty_stream_keeps_its_last_id_and_its_ttl():
    leader = with_entries(3, "PEXPIRE s 500", "XDEL s 3", "XTRIM s MAXLEN 0")
    assert [ask(leader, "XLEN s"), ask(leader, "PTTL s"), ask(leader, "COPY s t")] == [0, 500, 1]
    assert "equal or smaller" in ask(leader, "XADD t 3 f v")


def test_approximate_trimming_removes_batches_within_its_limit():
    leader = with_entries(450)
    assert ask(leader, "XTRIM s MAXLEN ~ 400") == 0
    assert ask(leader, "XTRIM s MAXLEN ~ 0 LIMIT 150") == 100
    assert ask(leader, "XTRIM s MINID ~ 350 LIMIT 0") == 200
    assert ask(leader, "XADD s MAXLEN ~ 51 451 f v") == b"451-0"
    assert ask(leader, "XTRIM s MAXLEN ~ 0") == 51
    assert leader.commit()[:3] == [
        ("XTRIM", b"s", 100),
        ("XTRIM", b"s", 200),
        ("TX", [("XADD", b"s", b"451-0", b"f", b"v"), ("XTRIM", b"s", 100)]),
    ]
    for _ in range(5):
        ask(leader, "XADD large MAXLEN ~ 2 * f", bytes(5_000))
    assert ask(leader, "XLEN large") == 2


def test_a_large_trim_is_one_step_that_can_be_rolled_back():
    leader = with_entries(2_000)
    assert ask(leader, "XTRIM s MAXLEN 2") == 1_998
    assert len(leader.evaluation.journal.open.steps) == 3
    ask(leader, "XADD s 3000 f v")
    leader.roll_back()
    leader.assert_state_is_reproducible()
    assert ask(leader, "XTRIM s MINID 2000") == 1_999
    leader.commit()
    leader.assert_state_is_reproducible()


def test_an_idle_consumer_is_created_and_then_rarely_logged():
    leader = with_entries(0)
    logged = []
    for step_ms in 0, 1, SEEN_STEP_MS - 2, 1, -2 * SEEN_STEP_MS:
        leader.keyspace.now_ms += step_ms
        assert ask(leader, "XREADGROUP GROUP g c STREAMS s >") is None
        logged.append(len(leader.commit()))
    assert logged == [1, 0, 0, 1, 1]
    ask(leader, "XADD s * f v")
    leader.keyspace.now_ms += 7
    assert ask(leader, "XINFO CONSUMERS s g") == [[b"name", b"c", b"pending", 0, b"idle", 7]]
    ask(leader, "XREADGROUP GROUP g c STREAMS s >")
    assert ask(leader, "XINFO CONSUMERS s g") == [[b"name", b"c", b"pending", 1, b"idle", 0]]


def test_an_entry_is_delivered_to_one_consumer():
    leader = with_entries(2)
    replies = [ask(leader, f"XREADGROUP GROUP g {name} COUNT 1 STREAMS s >") for name in "abc"]
    assert [reply and ids(reply[0][1]) for reply in replies] == [[b"1-0"], [b"2-0"], None]


def test_a_claim_needs_enough_idle_time_and_takes_the_entry_from_its_owner():
    leader = with_entries(1, "XREADGROUP GROUP g a STREAMS s >")
    leader.keyspace.now_ms -= 50
    assert ask(leader, "XPENDING s g - + 9") == [[b"1-0", b"a", 0, 1]]
    leader.keyspace.now_ms += 149
    assert ask(leader, "XCLAIM s g b 100 1") == []
    assert leader.commit() == []
    leader.keyspace.now_ms += 1
    assert ids(ask(leader, "XCLAIM s g b 100 1 1")) == [b"1-0"]
    assert ask(leader, "XPENDING s g") == [1, b"1-0", b"1-0", [[b"b", b"1"]]]


DELETIONS = ["XGROUP DELCONSUMER s g a", "XGROUP DESTROY s g"]


@pytest.mark.parametrize("deletion", size(DELETIONS[:1], DELETIONS))
def test_pending_entries_are_deleted_with_their_consumer(deletion):
    leader = with_entries(2_000, "XREADGROUP GROUP g a STREAMS s >", deletion, "XGROUP CREATE s g 0")
    assert ask(leader, "XPENDING s g")[0] == 0
    leader.assert_state_is_reproducible()


def test_counters_stop_at_the_largest_integer():
    most = 2**63 - 1
    leader = with_entries(1, f"XSETID s 1 ENTRIESADDED {most}", f"XGROUP SETID s g 0 ENTRIESREAD {most}")
    for request in "XADD s * f v", "XREADGROUP GROUP g c STREAMS s >", f"XCLAIM s g c 0 1 RETRYCOUNT {most}":
        ask(leader, request)
    ask(leader, "XCLAIM s g c 0 1")
    ask(leader, "XREADGROUP GROUP g c STREAMS s 0")
    assert ask(leader, "XPENDING s g - + 1") == [[b"1-0", b"c", 0, most]]
    leader.commit()
    leader.assert_state_is_reproducible()


@pytest.mark.parametrize(
    ("request_", "more"),
    [
        ("XADD s *", [b""] * (2 * FIELDS_MAX + 2)),
        ("XADD s * f", [bytes(1_001)]),
        ("XADD", [bytes(70_000), b"*", b"f", b"v"]),
        ("XGROUP CREATE", [bytes(70_000), b"g", b"0", b"MKSTREAM"]),
        ("XGROUP CREATE s", [bytes(NAME_BYTES_MAX + 1), b"0"]),
        ("XGROUP CREATECONSUMER s g", [bytes(NAME_BYTES_MAX + 1)]),
        ("XREADGROUP GROUP g", [bytes(NAME_BYTES_MAX + 1), b"COUNT", b"1", b"STREAMS", b"s", b">"]),
        ("XCLAIM s g", [bytes(NAME_BYTES_MAX + 1), b"0", b"1", b"FORCE"]),
        ("XCLAIM s g c 0", [*range(1, 51), "FORCE", "LASTID", "9"]),  # It moves the group before it fails.
        ("XREAD STREAMS", [b"1"] * 4_002),
        ("XRANGE s - +", []),
        ("XINFO STREAM s FULL COUNT 0", []),
    ],
)
def test_a_request_beyond_a_limit_changes_nothing(request_, more):
    leader = with_entries(50, leader=Leader(Limits(value_bytes_max=1_000, reply_bytes_max=1_000)))
    before = leader.content()
    assert "the limit is" in ask(leader, request_, *more)
    assert (leader.content(), leader.commit()) == (before, [])


LONG_READS = [
    "XRANGE s - +",
    "XREVRANGE s + -",
    "XREAD STREAMS s s 0 5",
    "XPENDING s g - + 9999",
    "XINFO STREAM s FULL COUNT 0",
]


@pytest.mark.parametrize("request_", size(LONG_READS[::3], LONG_READS))
def test_a_long_read_does_not_see_later_changes(request_):
    leader = with_entries(2_100, "XREADGROUP GROUP g c STREAMS s >")
    expected, args = ask(leader, request_), request_.encode().split()
    long_read = resolve(args).evaluate(leader.evaluation, args)
    assert isinstance(long_read, Generator)
    assert next(long_read) is DETACHED
    for change in "XDEL s 1 2099", "XADD s * f v", "XACK s g 2 2098":
        ask(leader, change)
    assert parsed(drain(long_read)) == expected


def test_xread_resolves_the_last_id_once():
    leader = with_entries(2)
    wait = wait_of("XREAD BLOCK 5 STREAMS s missing s $ $ 7")
    wait.resolve(leader.execute(*wait.question))
    assert (wait.timeout_ms, wait.attempt[-3:]) == (5, [b"2-0", b"0-0", b"7"])
    assert [demand.supply(leader.keyspace.lookup(demand.key)) for demand in wait.demands] == [0, 0, 0]
    ask(leader, "XADD s 3 f v")
    assert [demand.supply(leader.keyspace.lookup(demand.key)) for demand in wait.demands] == [EVERYONE, 0, 0]
    assert parsed(leader.execute(*wait.attempt)) == [[b"s", [[b"3-0", [b"f", b"v"]]]]]


def test_xreadgroup_waits_for_undelivered_entries_or_the_end_of_its_group():
    leader = with_entries(3)
    (demand,) = wait_of("XREADGROUP GROUP g c BLOCK 0 STREAMS s >").demands
    supplies = []
    for request in "XLEN s", "XREADGROUP GROUP g c STREAMS s >", "XGROUP DESTROY s g", "DEL s", "SET s text":
        ask(leader, request)
        supplies.append(demand.supply(leader.keyspace.lookup(b"s")))
    assert supplies == [3, 0, EVERYONE, EVERYONE, EVERYONE]


@pytest.mark.parametrize(
    "request_",
    ["XREAD STREAMS s $", "XREAD BLOCK 0 STREAMS s x", "XREAD BLOCK -1 STREAMS s $", "XREADGROUP GROUP g c STREAMS s >",
     "XREADGROUP GROUP g c BLOCK 0 STREAMS s t > 0"],
)  # fmt: skip
def test_other_reads_do_not_wait(request_):
    assert wait_of(request_) is None


def test_restore_accepts_the_largest_dump(monkeypatch):
    leader = with_entries(3, "XREADGROUP GROUP g c STREAMS s >")
    count, size_bytes = STREAM.extent(leader.keyspace.lookup(b"s"))
    assert size_bytes == sum(map(len, chain.from_iterable(STREAM.dump(leader.keyspace.lookup(b"s")))))
    monkeypatch.setattr(dumps, "ELEMENTS_MAX", count)
    assert ask(leader, "RESTORE t 0", ask(leader, "DUMP s")) == b"OK"
    assert ask(leader, "XINFO STREAM t FULL") == ask(leader, "XINFO STREAM s FULL")
    assert ask(leader, "MEMORY USAGE t") == ask(leader, "MEMORY USAGE s")
    ask(leader, "XADD s * f v")
    assert "too many elements" in ask(leader, "DUMP s")


def dump_items():
    """The header, the counts, two entries, a group, a consumer and two pending entries."""
    stream = with_entries(2, "XREADGROUP GROUP g c STREAMS s >").keyspace.lookup(b"s")
    return list(chain.from_iterable(STREAM.dump(stream)))


@pytest.mark.parametrize(
    ("at", "item"),
    [
        (0, bytes(40)),
        (1, b"\xff" * 32),
        (2, bytes(16)),
        (4, bytes(15) + b"\1"),
        (4, b"\xff" * 16),
        *[(3, pack_fields(fields)) for fields in ([], [b"f"], [b"f", 1], [b"f", [b"v"]], ["f", "v"], b"f")],
        (3, pack_fields([b"f", b"v"]) + b"\0"),
        (3, pack_fields([b"f", b"v"])[:-1]),
        (6, b"other"),
        (7, b"\xfe" * 24),
        (9, b"\xff" * 8),
        (11, bytes(16) + b"unknown"),
        (11, b"\xff" * 16 + b"c"),
    ],
)
def test_restore_refuses_an_invalid_stream(at, item):
    items = dump_items()
    items[at] = item
    data = dumps.HEAD + msgpack.packb(["stream", *items])
    assert ask(Leader(), "RESTORE s 0", data + dumps._crc(data)) == BAD_PAYLOAD


def test_a_corrupt_dump_is_refused_or_loads_unchanged():
    random, original, loaded = Random(0), dump_items(), 0
    for _ in range(2_000):
        items, at = list(original), random.randrange(len(original))
        cut = random.randrange(len(items[at]))
        changed = items[at][:cut] + random.randbytes(random.randrange(2)) + items[at][cut + random.randrange(3) :]
        items[at : at + 1] = random.choice([[], [changed], [changed], [changed, changed]])
        try:
            entries = list(STREAM.load(b"s", items))
        except ValueError:
            continue
        keyspace = KeySpace()
        keyspace.apply(entries)
        assert list(chain.from_iterable(STREAM.dump(keyspace.lookup(b"s")))) == items
        loaded += 1
    assert loaded > 100
