"""Tests which invalidations a connection gets, and their order among its replies. Node A leads, and B follows."""

import pytest

from kvnode.node.tracking import changes, stamps, tracker
from kvnode.node.tracking import tracking as delivery
from kvnode.store.commands.keys import keys
from tests.support.node.tracking import ALL, OK, any_node, exchange, invalidation, totals, tracking, write
from tests.support.small_cluster import led_by

K = invalidation("k")
QUEUED = b"QUEUED"
GET_K = "EVAL return(redis.call('GET','k')) 0"
any_mode = pytest.mark.parametrize("mode", ["", "BCAST PREFIX k"])


@any_node
def test_each_kind_of_change_invalidates_once_and_at_once(node, monkeypatch):
    monkeypatch.setattr(keys, "RENAME_COPIES_BYTES_MAX", 0)
    cluster = led_by("A")
    client = tracking(cluster, node)
    renames = ("RENAME k other", "RENAME other k")
    for change in ("SET k 1; SET k 2", "EXPIRE k 99", *renames, "DEL k", "HSET k a b", "SELECT 3; MSET a 1 k 2"):
        client.ask("TYPE k")
        write(cluster, "SET unread 1; PUBLISH k message")
        assert client.take() == []
        write(cluster, change, "C")
        assert client.take() == [K], change
    for flush in ("FLUSHDB", "FLUSHALL"):
        client.ask("TYPE k")
        write(cluster, f"{flush}; SET k 1")
        assert client.take() == [ALL]


@any_node
def test_a_key_that_expires_is_invalidated(node):
    cluster = led_by("A")
    write(cluster, "SET k v PX 100")
    client = tracking(cluster, node, reads="k")  # A follower forwards this read.
    cluster.run(90)
    assert client.take() == []
    cluster.run(70)
    assert client.take() == [K]


@any_node
@any_mode
def test_a_pipeline_gets_the_invalidations_of_its_own_writes_in_place(node, mode):
    cluster = led_by("A")
    client = tracking(cluster, node, mode)
    assert exchange(client, "GET k; SET k 1; GET k; SET k 2; GET k") == [None, OK, K, b"1", OK, K, b"2"]
    write(cluster, "SET k 3")
    assert client.take() == [K]


@any_node
def test_a_transaction_is_invalidated_only_if_it_writes_after_reading(node):
    client = tracking(led_by("A"), node)
    assert exchange(client, "MULTI; GET k; SET k 1; EXEC")[3:] == [[None, OK], K]
    assert exchange(client, "MULTI; SET k 2; GET k; EXEC")[3:] == [[OK, b"2"]]
    assert exchange(client, "DEL k") == [1, K]


@any_node
@any_mode
def test_noloop_skips_only_the_connections_own_writes(node, mode):
    cluster = led_by("A")
    client = tracking(cluster, node, f"{mode} NOLOOP")
    assert exchange(client, "GET k; SET k 1; DEL k; GET k") == [None, OK, 1, None]
    cluster.stop_disk(*"ABC")
    exchange(cluster.client("A"), "SET k theirs")
    exchange(client, "SET k ours NX")  # Its reply has the seq of the other client's write.
    cluster.start_disk(*"ABC")
    cluster.settle()
    assert client.take() == [K, None]


@any_node
def test_the_keys_that_a_script_reads_are_tracked(node, monkeypatch):
    cluster = led_by("A")
    client = tracking(cluster, node, "NOLOOP")
    for script in (GET_K, GET_K.replace("EVAL", "EVAL_RO"), "EVAL redis.call('SET','k',1)redis.call('GET','k') 0"):
        client.ask(script)
        write(cluster, "SET k 1")
        assert client.take() == [K]
    monkeypatch.setattr(stamps, "SCRIPT_KEYS_BYTES_MAX", 10)
    assert exchange(client, GET_K) == [b"1", ALL]


def test_functions_counters_and_positions_are_tracked():
    cluster = led_by("A")
    client = tracking(cluster, "B")
    library = b"#!lua name=l\nredis.register_function('f', function() return redis.call('EXISTS', 'k') end)"
    assert client.ask([b"FUNCTION", b"LOAD", library]) == b"l"
    cases = {"PFCOUNT k": "PFADD k a", "PFCOUNT x k": "PFADD k b", "FCALL f 0": "DEL k", "GEOPOS k a": "GEOADD k 1 1 a"}
    for read, change in cases.items():
        client.ask(read)
        write(cluster, change)
        assert client.take() == [K], read


@any_node
def test_the_handshake_and_the_cached_read_of_rueidis(node):
    cluster = led_by("A")
    client = cluster.client(node)
    handshake = "HELLO 3; CLIENT TRACKING ON OPTIN; CLIENT SETINFO LIB-NAME rueidis; CLIENT SETINFO LIB-VER 1.0.80"
    assert exchange(client, handshake)[1:] == [OK] * 3
    assert "cluster support disabled" in client.ask("CLUSTER SLOTS")
    replies = exchange(client, "GET before; CLIENT CACHING YES; MULTI; PTTL k; GET k; EXEC; GET after")
    assert replies == [None, OK, OK, QUEUED, QUEUED, [-2, None], None]
    write(cluster, "MSET before 1 k 1 after 1")
    assert client.take() == [K]


@any_node
def test_optout_skips_one_command(node):
    cluster = led_by("A")
    client = tracking(cluster, node, "OPTOUT")
    exchange(client, "CLIENT CACHING NO; GET a; GET b; MULTI; GET k; CLIENT CACHING NO; EXEC")
    write(cluster, "MSET a 1 b 1 k 1")
    assert client.take() == [invalidation("b"), K]


@any_mode
@pytest.mark.parametrize("change", ["DEL k", "FLUSHALL"])
@pytest.mark.parametrize("is_forgotten", [False, True])
def test_an_invalidation_follows_a_reply_that_was_held_during_the_change(mode, change, is_forgotten, monkeypatch):
    if is_forgotten:
        monkeypatch.setattr(changes, "RECENT_BYTES_MAX", 1)
    cluster = led_by("A")
    write(cluster, "SET k old")
    client = tracking(cluster, "A", mode, reads="k")
    reads = cluster["A"].services.reads
    with monkeypatch.context() as patch:
        patch.setattr(reads, "run_long", lambda: None)
        assert exchange(client, "GET k; MGET k" + " x" * 2_000) == [b"old"]
        (pending,) = reads._long
        reads._run_slice(reads._long.pop(), pending.long_read)  # This takes the snapshot.
        write(cluster, f"{change}; MSET a 1 b 2")
        assert client.take() in ([K], [ALL])
    cluster.run(50)
    reply, *rest = client.take()
    assert reply[0] == b"old"
    assert K in rest or ALL in rest


@any_node
def test_a_blocked_connection_gets_invalidations_and_its_read_is_tracked(node):
    cluster = led_by("A")
    client = tracking(cluster, node, reads="k")
    assert exchange(client, "XREAD BLOCK 0 STREAMS s 0") == []
    write(cluster, "SET k 1")
    assert client.take() == [K]
    write(cluster, "XADD s 1 a b")
    assert len(client.take()) == 1
    write(cluster, "DEL s")
    assert client.take() == [invalidation("s")]


@any_node
def test_invalidations_arrive_under_client_reply_off(node):
    assert exchange(tracking(led_by("A"), node), "CLIENT REPLY OFF; SET a 1; GET k; SET k 1") == [K]


@any_node
def test_a_broadcast_names_the_keys_with_its_prefixes(node):
    cluster, long = led_by("A"), "p" * 70
    write(cluster, "SET a:before 1")
    client = tracking(cluster, node, f"BCAST PREFIX a: PREFIX {long}1 PREFIX {long}2")
    write(cluster, f"MSET a:1 1 a 1 b 1 {long}2 1 {long}3 1")
    assert client.take() == [invalidation("a:1", f"{long}2")]
    assert totals(cluster, node) == [1, 0, 0, 3]
    assert "up to 1024 bytes" in client.ask(f"CLIENT TRACKING ON BCAST PREFIX {'x' * 1025}")


@pytest.mark.parametrize("end", ["CLIENT TRACKING OFF", "RESET", "QUIT"])
def test_nothing_stays_after_the_last_connection_stops(end):
    cluster = led_by("A")
    clients = [tracking(cluster, "B", mode, reads="k other") for mode in ("", "", "BCAST")]
    assert totals(cluster, "B") == [3, 2, 4, 1]
    for client in clients:
        client.ask(end)
    write(cluster, "SET k 1")
    assert totals(cluster, "B") == [0, 0, 0, 0]
    assert not any(client.take() for client in clients)
    assert not cluster["B"].services.tracking.is_active


def test_the_key_that_was_read_longest_ago_is_evicted_with_an_invalidation():
    cluster = led_by("A", tracking_table_max_keys=2)
    client = tracking(cluster, "B", "NOLOOP", reads="a k a")
    assert exchange(client, "GET b") == [None, K]
    write(cluster, "CONFIG SET tracking-table-max-keys 1", "B")
    assert client.take() == [invalidation("a")]


def test_the_table_is_bounded_in_bytes():
    cluster = led_by("A", tracking_table_max_keys=0)
    cluster["B"].config.update(client_memory_bytes_max=800_000)
    cluster["B"].sessions.memory.measure()
    client = tracking(cluster, "B")
    replies = [reply for number in range(30) for reply in exchange(client, f"GET {number:05000}")]
    assert totals(cluster, "B")[1] == 9
    assert [reply for reply in replies if reply] == [invalidation(f"{number:05000}") for number in range(21)]


def test_a_read_of_too_many_keys_invalidates_everything(monkeypatch):
    monkeypatch.setattr(tracker, "COMMAND_KEYS_MAX", 2)
    assert exchange(tracking(led_by("A"), "B"), "MGET a b c") == [[None] * 3, ALL]


@any_node
def test_a_large_record_is_scanned_over_several_turns(node, monkeypatch):
    monkeypatch.setattr(delivery, "WORK_PER_TURN", 100)
    cluster, names = led_by("A"), [b"k%d" % number for number in range(1_100)]
    listener, writer = tracking(cluster, node, "BCAST"), tracking(cluster, node, "BCAST NOLOOP")
    assert writer.ask([b"MSET", *(word for name in names for word in (name, b"v"))]) == OK
    messages = listener.take()
    assert [key for _, some in messages for key in some] == names
    assert len(messages) > 20


def test_a_node_that_cannot_keep_up_invalidates_everything(monkeypatch):
    cluster = led_by("A", request_timeout_ms=200)
    client = tracking(cluster, "B", reads="k")
    monkeypatch.setattr(cluster["B"].services.tracking, "run", lambda: None)
    write(cluster, "SET k 1")
    cluster.run(160)
    assert client.take() == [ALL]
