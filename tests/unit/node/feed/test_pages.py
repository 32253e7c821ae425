"""What CHANGES returns, and where its pages end."""

import pytest

from kvnode.node.feed import page as page_module
from kvnode.node.feed import readers, source
from kvnode.store.commands.keys import keys
from tests.support.node.clients import RawClient, script
from tests.support.node.feed import checkpoint, now, page, pages, read, texts, write
from tests.support.node.scrubbing import evict_tail
from tests.support.small_cluster import led_by


@pytest.fixture
def cluster():
    return led_by("A")


@pytest.mark.parametrize(("protocol", "null"), [(2, b"$-1"), (3, b"_")])
def test_the_encoding_is_stable(cluster, protocol, null):
    client = RawClient(cluster, "B").send(f"HELLO {protocol}")
    write(cluster, "SELECT 3", "SET k v PXAT 1800000000000", "FLUSHDB")
    before, record = len(client.received), cluster.hosts["A"].records[-1]
    client.send("CHANGES 1")
    cluster.settle()
    expected = b"""*2 $10 3-%08x *3
        *6 :2 :TIME :3 $3 SET $1 k $1 v
        *6 :2 :TIME :3 $8 EXPIREAT $1 k :1800000000000
        *5 :3 :TIME :3 $7 FLUSHDB %b""" % (record.checksum, null)
    assert client.received[before:] == b"\r\n".join([*expected.replace(b"TIME", b"%d" % record.time_ms).split(), b""])


def test_changes_are_effects_on_keys(cluster):
    write(cluster, "INCR n", "PUBLISH c m", script("redis.call('HINCRBY', 'h', 'f', 2)"), "DEL none", "PEXPIRE n 50")
    cluster.elect("C")
    cluster.run(500)
    *first, expiry, deletion = read(cluster.client("B"), "0")
    assert first == ["FLUSHALL", "READY", "SET n 1", "HSET h f 2"]
    assert (expiry[:11], deletion) == ("EXPIREAT n ", "DEL n")


@pytest.mark.parametrize("at", "AB")
def test_a_pipelined_call_sees_the_write_before_it(cluster, at):
    client = cluster.client(at).send("SET a 1", "CHANGES 1", "SET b 2")
    cluster.settle()
    assert texts(client.take()[1][1]) == ["SET a 1"]


def test_a_read_gives_the_seq_to_follow_from(cluster):
    client = cluster.client("A")
    client.ask("CLIENT REPLYSEQ ON")
    client.send("SET a 1", "GET a", "SET a 2")
    cluster.settle()
    seq, value = client.take()[1]
    assert (value, read(cluster.client("B"), seq)) == (b"1", ["SET a 2"])


@pytest.mark.parametrize("whole_bytes_max", [0, source.WHOLE_BYTES_MAX])
@pytest.mark.parametrize("count", [1, 2])
def test_a_page_ends_between_entries(cluster, monkeypatch, whole_bytes_max, count):
    monkeypatch.setattr(source, "WHOLE_BYTES_MAX", whole_bytes_max)
    write(cluster, "MSET a 1 b 2 c 3", "SET d 4", "MSET e 5 f 6", "SET g 7")
    evict_tail(cluster, "B")
    found = pages([cluster.client(id) for id in "ABC"], "1", f"COUNT {count}")
    assert [b"".join(change[4] for change in each) for each in found] == {
        1: [b"abc", b"d", b"ef", b"g"],
        2: [b"abc", b"def", b"g"],
    }[count]


def test_the_log_is_read_across_segments_and_into_the_cache():
    cluster = led_by("A", segment_bytes=4096)
    requests = [f"SET k{i} {'v' * 500}" for i in range(40)]
    for i, request in enumerate(requests):
        write(cluster, request)
        if i == 30:
            cluster.crash("B")
            cluster.start("B")
    cluster.run(200)
    assert texts(page(cluster.client("B"), 1)[1]) == requests


def test_the_cursor_advances_over_other_keys_in_bounded_steps(cluster, monkeypatch):
    monkeypatch.setattr(page_module, "PAGE_BYTES", 1000)
    for _ in range(5):
        write(cluster, f"SET other {'v' * 1000}")
    write(cluster, "HSET user:1 f v", "FLUSHALL")
    found = pages([cluster.client("B")], "1", "PREFIX user: KEYSONLY")
    assert list(map(texts, found)) == [[]] * 5 + [["HSET user:1", "FLUSHALL"]]


@pytest.mark.parametrize(
    ("options", "expected"),
    [("KEYSONLY", ["RENAME a b"]), ("PREFIX a", ["DEL a"]), ("PREFIX b", ["RELOAD b"]), ("PREFIX c", [])],
)
def test_a_large_rename_names_only_visible_keys(cluster, monkeypatch, options, expected):
    monkeypatch.setattr(keys, "RENAME_COPIES_BYTES_MAX", 0)
    write(cluster, "SET a 1", "RENAME a b")
    assert read(cluster.client("B"), 2, options) == expected


def test_a_copied_stream_has_no_internal_layout(cluster):
    write(cluster, "XADD s 1-1 f v", "XADD s 2-1 g w", "XGROUP CREATE s team 0")
    write(cluster, "XREADGROUP GROUP team ada COUNT 1 STREAMS s >")
    read_ms = cluster.hosts["A"].records[-1].time_ms
    checkpoint(cluster)
    assert read(cluster.client("B"), "0")[1:-1] == [
        "XSETID s 2-1 2 0-0",
        "XLOAD s 1-1 f v",
        "XLOAD s 2-1 g w",
        "XGROUP s team 1-1 1",
        f"XCONSUMER s team ada {read_ms}",
        f"XCLAIM s team ada {read_ms} 1-1 1",
    ]


def test_an_entry_that_does_not_fit_is_named_and_can_be_passed():
    cluster = led_by("A", output_bytes_max=2000, value_bytes_max=2000)
    write(cluster, "SET a 1", f"MSET b {'v' * 1500} c {'v' * 1500}", f"SET d {'v' * 2000}")
    client = cluster.client("B")
    cursor, changes = page(client, 1)
    assert texts(changes) == ["SET a 1"]
    assert client.ask(f"CHANGES {cursor}").startswith("-ERR the changes at seq 3 exceed 2000 bytes")
    assert read(client, cursor, "KEYSONLY") == ["SET b", "SET c", "SET d"]
    assert read(client, 3) == [f"SET d {'v' * 2000}"]
    assert client.ask("CONFIG SET output_bytes_max 4000") == b"OK"
    assert len(read(client, cursor)) == 3


def test_a_large_entry_takes_several_turns():
    cluster = led_by("A", "A")
    count = 2 * readers.WORK_PER_TURN
    write(cluster, [b"MSET", *[b"%d" % (i // 2) for i in range(2 * count)]])
    client = cluster.client("A").send("CHANGES 1")
    for _ in range(2):
        cluster.hosts["A"].turn()
    assert client.take() == []
    cluster.settle()
    assert len(client.take()[0][1]) == count


def test_a_reader_that_waits_for_the_disk_does_not_delay_a_current_one(cluster):
    write(cluster, "SET a 1")
    evict_tail(cluster, "B")
    cluster.hosts["B"].reader_is_stopped = True
    late = [cluster.client("B").send("CHANGES 1") for _ in range(3)]
    assert read(cluster.client("B"), now(cluster.client("A"))) == []
    assert len([op for op in cluster.hosts["B"].reads if "Feed" in type(op).__name__]) == 1
    cluster.run(4100)
    assert all(client.take()[0].startswith("-CLUSTERDOWN this node's disk") for client in late)
    late[0].send("CHANGES 0")
    cluster.settle()
    cluster.hosts["B"].reader_is_stopped = False
    cluster.settle()
    assert texts(late[0].take()[0][1]) == ["FLUSHALL", "READY", "SET a 1"]


def test_invalid_arguments_get_an_error_that_names_them(cluster):
    client = cluster.client("B")
    for cursor in (b"", b"-1", b"1.5", b"0-0", b"1-xyz", b"9" * 5000, b"1\n", b"\xff", b"0-00000000-1-0-0"):
        assert client.ask([b"CHANGES", cursor]).startswith("-ERR invalid cursor '")
    for count in (0, -1, 100_001, 10**30, "many"):
        assert client.ask(f"CHANGES 0 COUNT {count}") == "-ERR COUNT must be an integer from 1 to 100000"
    assert client.ask("CHANGES 0 BLOCK -1").startswith("-ERR BLOCK must be")
    assert client.ask("CHANGES 0 PREFIX a PREFIX b") == "-ERR CHANGES takes only one PREFIX"
    assert client.ask("CHANGES 0 PREFIX") == "-ERR syntax error"
    assert "not allowed from script" in client.ask(script("return redis.call('CHANGES', '0')"))
    client.ask("MULTI")
    assert "inside a transaction" in client.ask("CHANGES 0")
