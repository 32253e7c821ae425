"""Tests that no client sees an uncommitted or partial write, although all reads share the leader's live key space."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from kvnode.node.disk_health import FREE_SPACE_STABLE_MS
from kvnode.node.turn import SLICE_COST
from kvnode.raft import messages as m
from kvnode.store.commands.keys.keys import RENAME_COPIES_BYTES_MAX
from kvnode.store.execution.spec import ARGUMENTS_PER_SLICE
from kvnode.store.table import SPREAD_MIN
from kvnode.store.types.strings import IN_PLACE_BYTES
from tests.support.small_cluster import Client, Cluster, led_by

FIELDS = [b"%d" % number for number in range(SPREAD_MIN + 1)]
LARGE_HASH = [b"HSET", b"h", *(word for field in FIELDS for word in (field, b"old"))]
LONG = b"a" * IN_PLACE_BYTES
WRITE = "MULTI", "SET new 1", "HSET h 0 new", "EXEC"

DEFERRED_READS = pytest.mark.parametrize(
    ("mode", "read"),
    [
        ("READONLY", "GET new"),
        ("READONLY", "HGETALL h"),
        ("READWRITE", "KEYS *"),
        ("READWRITE", "DBSIZE"),
        ("READWRITE", "HGETALL h"),
        ("READWRITE", "DEBUG DIGEST"),
    ],
)


def with_data(**settings: Any) -> Cluster:
    cluster = led_by("A", **settings)
    assert cluster.client("A").ask(LARGE_HASH) == len(FIELDS)
    cluster.run(10)
    return cluster


def connect(cluster: Cluster, *modes: str) -> Client:
    client = cluster.client("A")
    for mode in modes:
        client.ask(mode)
    return client


def write_without_commit(cluster: Cluster, *, is_logged: bool = True) -> None:
    """Evaluate WRITE on A. The followers confirm reads but store nothing, so it stays in a record or the open batch."""
    cluster.stop_disk("B", "C")
    if not is_logged:
        cluster.client("A").send("SET h2 1", "DEL h2")  # This record takes the only place in flight.
        cluster.settle()
    cluster.client("A").send(*WRITE)
    cluster.run(10)
    assert cluster.local("A", "new") == b"1"
    assert bool(cluster["A"].applier.evaluation.effects) != is_logged


def replace_leader(cluster: Cluster) -> None:
    """Elect B without the records that the followers have not stored. A does not hear of it yet."""
    cluster.partition("A")
    cluster.crash("B", "C")
    cluster.start("B", "C")
    cluster.elect("B")


def add_slow_key(client: Client) -> None:
    """Create a hash whose digest takes several turns."""
    assert client.ask([b"HSET", b"k", *(b"%d" % (number // 2) for number in range(60_000))]) == 30_000


def turn_until(cluster: Cluster, condition: Callable[[], object]) -> None:
    """Run turns on A alone."""
    for _ in range(100):
        cluster.hosts["A"].turn()
        if condition():
            return
    raise AssertionError(f"the condition was never met: {cluster!r}")


# Deferred reads on the leader


@DEFERRED_READS
@pytest.mark.parametrize("is_logged", [True, False], ids=["logged", "open"])
def test_a_deferred_read_is_held_until_what_it_saw_is_committed(mode: str, read: str, is_logged: bool) -> None:
    cluster = with_data()
    reader = connect(cluster, mode)
    before = reader.ask(read)
    write_without_commit(cluster, is_logged=is_logged)
    reader.send(read)
    cluster.run(20)
    assert reader.replies == []
    cluster.start_disk("B", "C")
    cluster.run(20)
    (held,) = reader.take()
    assert held == reader.ask(read) != before


@DEFERRED_READS
@pytest.mark.parametrize("is_logged", [True, False], ids=["logged", "open"])
def test_a_deferred_read_runs_again_after_leadership_is_lost(mode: str, read: str, is_logged: bool) -> None:
    cluster = with_data()
    reader = connect(cluster, mode)
    before = reader.ask(read)
    write_without_commit(cluster, is_logged=is_logged)
    reader.send(read)
    cluster.run(20)
    for client in list(cluster.hosts["A"].clients.values()):
        if client is not reader:
            client.close()  # Otherwise A would retry the lost write.
    replace_leader(cluster)
    cluster.heal()
    cluster.run(200)
    assert reader.take() == [before]


def test_pipelined_local_reads_time_out_together_while_a_write_cannot_commit() -> None:
    cluster = with_data()
    reader = connect(cluster, "READONLY")
    write_without_commit(cluster)
    reader.send(*["DBSIZE", "PING"] * 50)
    cluster.run(cluster["A"].context.config.request_timeout_ms + 200)
    assert [str(reply).split()[0] for reply in reader.take()[::2]] == ["-CLUSTERDOWN"] * 50


def test_a_read_that_is_confirmed_in_the_turn_that_ends_leadership_sees_no_lost_write() -> None:
    """The new leader's commit seq covers the seq of the lost write before A has rolled that write back."""
    cluster = with_data()
    reader, writer, host = connect(cluster), connect(cluster), cluster.hosts["A"]
    cluster.stop_disk("B", "C")
    writer.send("SET lost 1")
    cluster.settle()
    writer.close()
    cluster.hold("B>A C>A")
    reader.send("DBSIZE")
    cluster.settle()
    confirmation = cluster.messages("B>A")
    replace_leader(cluster)
    assert cluster.client("B").ask("HSET h 0 new") == 0
    assert cluster["A"].raft.leading
    index = cluster["B"].raft.index
    records = [record for record in cluster.hosts["B"].records if record.term == cluster["B"].raft.term]
    prev_seq = records[0].first_seq - 1
    append = m.Append(index.last_term, prev_seq, index.term_at(prev_seq), index.last_seq, 0, 0, index.last_seq, records)
    for message in confirmation:
        host.up.on_peer_message("B", message)
    host.up.on_peer_message("B", append)
    assert host.up.raft.commit_seq == index.last_seq
    cluster.heal()
    cluster.run(200)
    assert reader.take() == [1]


@pytest.mark.parametrize("read", ["DBSIZE", "KEYS *", "HGETALL h"])
def test_a_deferred_read_reports_the_seq_of_the_state_that_it_saw(read: str) -> None:
    cluster = with_data()
    reader = connect(cluster, "CLIENT REPLYSEQ ON")
    write_without_commit(cluster, is_logged=False)
    reader.send(read)
    cluster.run(20)
    assert reader.replies == []
    cluster.start_disk("B", "C")
    cluster.run(20)
    assert reader.take() == [[cluster["A"].raft.commit_seq, connect(cluster).ask(read)]]


def test_a_local_read_of_an_unchanged_key_reports_only_a_seq_at_which_it_is_valid() -> None:
    """The seq must not be below that of the write before it on the same connection."""
    cluster = with_data()
    client = connect(cluster, "READONLY", "CLIENT REPLYSEQ ON")
    cluster.stop_disk("B", "C")
    client.send("SET new 1", "GET other")
    cluster.run(20)
    cluster.start_disk("B", "C")
    cluster.run(20)
    seq = cluster["A"].raft.commit_seq
    assert client.take() == [[seq, b"OK"], [seq, None]]


# A leader that cannot log


def read_then_fill_disks(cluster: Cluster, reader: Client, *requests: str) -> None:
    """Let the requests see WRITE, whose record then finds no space on any disk."""
    cluster.stop_disk("A")
    write_without_commit(cluster)
    reader.send(*requests)
    cluster.run(20)
    assert reader.replies == []
    cluster.fill_disk("A", "B", "C")
    cluster.start_disk("A", "B", "C")
    cluster.run(150)
    assert cluster.leaders == ["A"]


@DEFERRED_READS
def test_a_deferred_read_runs_again_when_the_disks_fill_up(mode: str, read: str) -> None:
    cluster = with_data()
    reader = connect(cluster, mode)
    before = reader.ask(read)
    read_then_fill_disks(cluster, reader, read)
    assert reader.take() == [before]
    assert reader.ask(read) == before


def test_reads_that_were_evaluated_on_arrival_run_again_when_the_disks_fill_up() -> None:
    cluster = with_data()
    reader = connect(cluster)
    before = reader.ask("HLEN h")
    read_then_fill_disks(cluster, reader, "HLEN h", "ECHO between", "HLEN h")
    assert reader.take() == [before, b"between", before]


@pytest.mark.parametrize("read", ["DBSIZE", "KEYS *", "HGETALL h"])
def test_a_skipped_reply_is_skipped_again_after_a_rollback(read: str) -> None:
    cluster = with_data()
    reader = connect(cluster)
    read_then_fill_disks(cluster, reader, "CLIENT REPLY SKIP", read, "ECHO next")
    assert reader.take() == [b"next"]


@pytest.mark.parametrize("read", ["DBSIZE", "KEYS *", "HGETALL h"])
def test_a_read_that_ran_again_reports_the_committed_seq(read: str) -> None:
    cluster = with_data()
    reader = connect(cluster, "CLIENT REPLYSEQ ON")
    before = reader.ask(read)
    read_then_fill_disks(cluster, reader, read)
    assert reader.take() == [before]
    assert before[0] == cluster["A"].raft.commit_seq


def test_a_long_read_of_a_committed_snapshot_continues_through_a_rollback(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = led_by("A", "A")
    reader, writer, host = connect(cluster), connect(cluster), cluster.hosts["A"]
    add_slow_key(writer)
    assert writer.ask([b"HSET", b"z", *LARGE_HASH[2:]]) == len(FIELDS)
    before = reader.ask("DEBUG DIGEST")
    snapshots = host.up.applier.keyspace.db.snapshots
    monkeypatch.setattr("kvnode.node.turn.COMMANDS_PER_TURN", SLICE_COST)
    cluster.fill_disk("A")
    reader.send("DEBUG DIGEST")
    turn_until(cluster, lambda: snapshots)
    (snapshot,) = snapshots
    writer.send("HSET z 0 new")
    turn_until(cluster, lambda: host.ops)
    host.run_disk_ops()
    turn_until(cluster, lambda: not host.up.applier.led_term)
    assert snapshots == [snapshot]
    cluster.settle()
    assert reader.take() == [before]


def test_a_long_read_of_an_uncommitted_write_restarts_after_a_rollback(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = led_by("A", "A")
    reader, writer, host = connect(cluster), connect(cluster), cluster.hosts["A"]
    add_slow_key(writer)
    before = reader.ask("DEBUG DIGEST")
    monkeypatch.setattr("kvnode.node.turn.COMMANDS_PER_TURN", SLICE_COST)
    cluster.fill_disk("A")
    writer.send("SET z new")
    turn_until(cluster, lambda: host.ops)
    reader.send("DEBUG DIGEST")
    turn_until(cluster, lambda: host.up.applier.keyspace.db.snapshots)
    host.run_disk_ops()
    turn_until(cluster, lambda: not host.up.applier.led_term)
    assert reader.replies == []
    cluster.run(100)
    assert reader.take() == [before]


def test_a_rewound_leader_evaluates_again_only_after_applying_its_whole_log() -> None:
    cluster = led_by("A")
    cluster.fill_disk("A", "B", "C")
    first = cluster.client("A").send("INCR n")
    cluster.run(150)
    assert cluster.client("A").ask("GET n") is None
    # DEL may run on a full disk, but not before the INCR is applied.
    assert str(cluster.client("A").ask("DEL n")).startswith("-MISCONF")
    cluster.free_disk("A", "B", "C")
    cluster.run(FREE_SPACE_STABLE_MS + 200)
    assert first.take() == [1]
    assert cluster.client("A").ask("INCR n") == 2
    cluster.run(100)
    assert [cluster.local(member, "n") for member in "ABC"] == [b"2"] * 3


# Partial writes


@pytest.mark.parametrize("read", ["DBSIZE", "KEYS k*", "EXISTS k0 k19999"])
def test_nothing_reads_a_half_evaluated_command(read: str) -> None:
    cluster = led_by("A")
    reader = connect(cluster, "READONLY")
    keys = [b"k%d" % number for number in range(10 * ARGUMENTS_PER_SLICE)]
    writer = cluster.client("A").send([b"MSET", *(word for key in keys for word in (key, b""))])
    node = cluster["A"]
    turn_until(cluster, lambda: len(node.applier.keyspace))
    assert len(node.applier.keyspace) < len(keys)
    reader.send(read)
    cluster.run(20)
    assert writer.take() == [b"OK"]
    assert reader.take() == [reader.ask(read)]


def test_a_long_read_takes_no_snapshot_of_a_half_evaluated_command() -> None:
    cluster = led_by("A")
    reader = connect(cluster)
    cluster.client("A").send([b"HSET", b"h", *(b"%d" % number for number in range(20 * ARGUMENTS_PER_SLICE))])
    turn_until(cluster, lambda: len(cluster["A"].applier.keyspace))
    assert cluster["A"].services.leader.long_writes.running is not None
    reader.send("DEBUG DIGEST")
    cluster.run(20)
    assert reader.take() == [reader.ask("DEBUG DIGEST")]


# The journal


@pytest.mark.parametrize("is_logged", [True, False], ids=["two_batches", "one_batch"])
def test_undo_runs_newest_first(is_logged: bool) -> None:
    cluster = with_data()
    writer = connect(cluster)
    assert writer.ask("SET k 0") == b"OK"
    assert writer.ask([b"SETRANGE", b"long", b"0", LONG]) == len(LONG)
    before = writer.ask("DEBUG DIGEST")
    cluster.stop_disk("B", "C")
    writer.send("SET k 1", "HSET h 0 1", "APPEND long 1")
    if is_logged:
        cluster.settle()
    writer.send("SET k 2", "HSET h 0 2", "SETRANGE long 0 2", "EXPIRE k 100", "FLUSHALL", "SET k 3")
    cluster.settle()
    assert len(cluster["A"].applier.keyspace.journal.batches) == 1 + is_logged
    writer.close()
    replace_leader(cluster)
    cluster.heal()
    cluster.run(200)
    assert cluster.client("A").ask("DEBUG DIGEST") == before


# Copy, then stream


@pytest.mark.parametrize("write", ["HSET z 0 new", "SETRANGE zz 0 new", "DEL z", "RENAME z a"])
def test_a_snapshot_copies_a_value_before_its_first_change(write: str) -> None:
    cluster = led_by("A")
    reader, writer = connect(cluster), connect(cluster)
    add_slow_key(writer)
    assert writer.ask([b"HSET", b"z", *LARGE_HASH[2:]]) == len(FIELDS)
    assert writer.ask([b"SETRANGE", b"zz", b"1", LONG]) == len(LONG) + 1
    before = reader.ask("DEBUG DIGEST")
    snapshots = cluster["A"].applier.keyspace.db.snapshots
    reader.send("DEBUG DIGEST")
    turn_until(cluster, lambda: snapshots)
    writer.send(write, "HSET a 1 new")
    turn_until(cluster, lambda: snapshots and snapshots[0].keys)
    cluster.run(20)
    assert reader.take() == [before]
    assert reader.ask("DEBUG DIGEST") != before


def test_a_reply_does_not_change_with_the_value_that_it_came_from() -> None:
    """The replies of a transaction are encoded after its last command."""
    client = connect(with_data())
    assert client.ask([b"SETRANGE", b"s", b"0", LONG]) == len(LONG)
    reads = "GET s", "MGET s", "RANGE s t", "HVALS h"
    client.send("MULTI", *reads, "SETRANGE s 0 new", "HSET h 0 new", "EXEC")
    client.host.cluster.run(20)
    assert client.take()[-1] == [LONG, [LONG], [b"s", LONG], [b"old"] * len(FIELDS), len(LONG), 0]


def test_a_large_hash_is_read_as_of_one_moment() -> None:
    cluster = led_by("A")
    reader, writer = connect(cluster, "READONLY"), connect(cluster)
    fields = [b"%05d" % number for number in range(30_000)]
    assert writer.ask([b"HSET", b"h", *(word for field in fields for word in (field, b"old"))]) == len(fields)
    session = cluster["A"].sessions.clients[reader.id]
    reader.send("HVALS h")
    turn_until(cluster, lambda: session.pending_replies and session.pending_replies[0].is_detached)
    writer.send("HSET h 00000 new 29999 new")
    cluster.run(20)
    assert reader.take() == [[b"old"] * len(fields)]


# RENAME


@pytest.mark.parametrize("version", [1, 2])
def test_rename_is_logged_only_from_cluster_version_2(version: int) -> None:
    cluster = led_by("A", cluster_version_max=version)
    client, value = connect(cluster), bytes(RENAME_COPIES_BYTES_MAX + 1)
    assert client.ask([b"SET", b"a", value]) == client.ask("RENAME a b") == b"OK"
    cluster.run(100)
    assert (cluster.log("B")[-1][0] == "RENAME") == (version == 2)
    assert cluster["B"].applier.keyspace.version == version
    assert (cluster.local("B", "a"), cluster.local("B", "b")) == (None, value)
