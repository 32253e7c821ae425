"""CHANGES with BLOCK."""

import pytest

from kvnode.node import events as ev
from kvnode.node.feed import blocked, readers
from kvnode.node.peers.commit_notices import COMMITS_WANTED_MS
from kvnode.node.protocol.peers import CommitsWanted
from kvnode.store.commands.keys import keys
from tests.support.node.clients import codes, info_fields
from tests.support.node.feed import checkpoint, now, texts, write
from tests.support.node.secured import load_users, log_in
from tests.support.small_cluster import led_by


def block(cluster, at="B", options="BLOCK 0"):
    client = cluster.client(at).send(f"CHANGES $ {options}")
    cluster.settle()
    assert client.take() == []
    return client


def blocked_clients(cluster):
    return int(info_fields(cluster.client("B"), "clients")["blocked_clients"])


@pytest.mark.parametrize("at", "AB")
@pytest.mark.parametrize(
    ("requests", "expected"),
    [
        (["SET user:2 v"], "SET user:2 v"),
        (["SELECT 1", "MSET a 1 user:2 v"], "SET user:2 v"),
        (["RENAME user:1 b"], "DEL user:1"),
        (["RENAME a user:2"], "RELOAD user:2"),
        (["SELECT 1", "SET a 1", "MULTI", "FLUSHDB", "SET a 1", "EXEC"], "FLUSHDB"),
    ],
)
def test_a_change_arrives_without_a_timer(monkeypatch, at, requests, expected):
    monkeypatch.setattr(keys, "RENAME_COPIES_BYTES_MAX", 0)
    cluster = led_by("A")
    write(cluster, "SET user:1 v")
    client = block(cluster, at, "PREFIX user: BLOCK 0")
    write(cluster, "SET a 1")
    write(cluster, *requests)
    assert [texts(changes) for _, changes in client.take()] == [[expected]]


def test_the_leader_hurries_only_while_a_follower_has_readers():
    cluster = led_by("A")
    client = block(cluster)
    for applied_seq in (2, 2):
        cluster.run(COMMITS_WANTED_MS + 25)
        write(cluster, "SET a 1")
        assert cluster["B"].applier.applied_seq == applied_seq
    assert len(client.take()) == 1


def test_a_large_commit_waits_for_the_next_record_or_the_timer():
    cluster = led_by("A")
    client = block(cluster)
    write(cluster, *["SET a 1"] * 17)
    assert client.take() == []
    cluster.run(10)
    assert len(client.take()[0][1]) == 17


def test_an_older_cluster_gets_no_new_message():
    cluster = led_by("A", cluster_version_max=2)
    cluster["A"]._message_handlers[CommitsWanted] = lambda *_: pytest.fail("an older release cannot decode this")
    client = block(cluster)
    write(cluster, "SET a 1")
    cluster.run(10)
    assert texts(client.take()[0][1]) == ["SET a 1"]


def test_readers_of_other_keys_do_not_read_the_record(monkeypatch):
    cluster = led_by("A")
    load_users(cluster, b"user app on >app-pw ~app:* +@all")
    clients = [log_in(cluster, "B", "app").send("CHANGES $ BLOCK 0"), block(cluster, "B", "PREFIX b BLOCK 0")]
    monkeypatch.setattr(readers, "Page", lambda *_: pytest.fail("a reader was woken"))
    write(cluster, "SET a 1", "PUBLISH b m")
    cluster.run(100)
    assert [client.take() for client in clients] == [[], []]


@pytest.mark.parametrize("limit", ["PREFIX_BYTES_MAX", "SEARCHED_BYTES_MAX"])
def test_a_reader_that_was_woken_in_vain_keeps_waiting(monkeypatch, limit):
    monkeypatch.setattr(blocked, limit, 1)
    cluster = led_by("A")
    client = block(cluster, "B", "PREFIX ab BLOCK 0")
    write(cluster, "SET aa 1")
    write(cluster, "SET ab 2")
    assert [texts(changes) for _, changes in client.take()] == [["SET ab 2"]]


def test_a_timeout_returns_the_current_cursor_and_spares_later_commands():
    cluster = led_by("A", request_timeout_ms=300)
    client = block(cluster, "B", "PREFIX quiet BLOCK 1000").send("INCR a")
    write(cluster, "SET a 1")
    cursor = now(cluster.client("A"))
    cluster.run(990)
    assert (client.take(), blocked_clients(cluster)) == ([], 1)
    cluster.run(70)
    assert (client.take(), blocked_clients(cluster)) == ([[cursor.encode(), []], 2], 0)


@pytest.mark.parametrize("cause", ["checkpoint", "size"])
def test_a_quiet_reader_gets_a_new_cursor_before_compaction(monkeypatch, cause):
    cluster = led_by("A")
    client = block(cluster, "B", "PREFIX quiet BLOCK 0")
    write(cluster, "SET a 1")
    if cause == "checkpoint":
        checkpoint(cluster)
    else:
        monkeypatch.setattr(readers, "SKIPPED_BYTES_MAX", 10)
        cluster.run(60)
    assert client.take() == [[now(cluster.client("A")).encode(), []]]


@pytest.mark.parametrize("at", "ABC")
def test_a_reader_outlasts_a_failover_and_misses_the_lost_write(at):
    cluster = led_by("A")
    client = block(cluster, at)
    cluster.partition("A")
    cluster.client("A").send("SET lost 1")
    cluster.elect("B")
    write(cluster, "SET kept 1")
    cluster.heal()
    cluster.run(300)
    assert [texts(changes) for _, changes in client.take()] == [["SET kept 1"]]


def test_client_unblock():
    cluster = led_by("A")
    first, second, admin = block(cluster), block(cluster), cluster.client("B")
    assert b"flags=b" in admin.ask(f"CLIENT LIST ID {first.id}")
    assert [admin.ask(f"CLIENT UNBLOCK {each}") for each in (first.id, f"{second.id} ERROR", first.id)] == [1, 1, 0]
    assert (first.take()[0][1], codes(second.take())) == ([], ["-UNBLOCKED"])


def test_departed_readers_leave_nothing_behind():
    cluster = led_by("A")
    gone, killed = block(cluster), block(cluster)
    gone.close()
    assert cluster.client("B").ask(f"CLIENT KILL ID {killed.id}") == 1
    write(cluster, "SET a 1")
    assert (killed.is_closed, killed.take()) == (True, [])
    assert (cluster["B"].services.readers.count, blocked_clients(cluster)) == (0, 0)


def test_a_reader_does_not_delay_a_shutdown():
    cluster = led_by("A")
    client = block(cluster)
    cluster.hosts["B"].post(ev.SHUTDOWN)
    cluster.run(300)
    assert codes(client.take()) == ["-CLUSTERDOWN"]
    assert cluster["B"].is_drained
