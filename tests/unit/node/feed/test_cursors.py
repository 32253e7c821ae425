"""A cursor of CHANGES continues without a gap or gets an error, whatever has happened to the node or the cluster."""

import pytest

from kvnode.admin.history.bootstrap import create_member
from kvnode.admin.history.build import write_initial_checkpoint
from kvnode.admin.history.data_dir import scan_directory
from kvnode.log.checkpoint import checkpoint_path
from kvnode.log.identity import Identity
from kvnode.log.record import HEADER_BYTES, encode
from kvnode.node.feed import source
from kvnode.node.repair import pins
from tests.support.node import checkpoint_files
from tests.support.node.clients import codes
from tests.support.node.feed import checkpoint, compact, now, page, pages, read, texts, write
from tests.support.node.scrubbing import disable_scrub, evict_tail
from tests.support.node.stale_directories import rolled_back_cluster
from tests.support.small_cluster import DIRECTORY, Cluster, led_by

LARGE = [f"SET k{i} {'v' * 30_000}" for i in range(10)]
"""These fill four blocks of a checkpoint."""


def restored(old, seq):
    cluster = Cluster("X", down="X", may_vote=False)
    disk, id = cluster.hosts["X"].disk, cluster.cluster_id
    history = scan_directory(old.hosts["A"].disk, DIRECTORY)
    identity = Identity(id, "X", ("X",), may_vote=True)
    create_member(disk, DIRECTORY, identity, lambda: write_initial_checkpoint(disk, DIRECTORY, id, history, seq))
    cluster.start("X")
    cluster.run(1500)
    return cluster


def with_snapshot(**settings):
    cluster = led_by("A", **settings)
    write(cluster, *LARGE)
    return cluster, checkpoint(cluster)


@pytest.mark.parametrize("at", "AB")
def test_an_uncommitted_write_is_not_returned(at):
    cluster = led_by("A")
    write(cluster, "SET a 1")
    cluster.stop_disk("B", "C")
    cluster.client("A").send("SET b 2")
    cluster.settle()
    assert read(cluster.client(at), 1) == ["SET a 1"]


def test_a_node_that_is_behind_the_cursor_waits():
    cluster = led_by("A")
    cluster.hold_link(cluster.links["A", "C", "data"])
    write(cluster, "SET a 1")
    cursor = now(cluster.client("A"))
    write(cluster, "SET b 2")
    client = cluster.client("C").send(f"CHANGES {cursor}")
    cluster.run(200)
    assert client.take() == []
    cluster.heal()
    assert texts(client.take()[0][1]) == ["SET b 2"]


@pytest.mark.parametrize("at", "AB")
def test_an_isolated_node_returns_no_page(at):
    cluster = led_by("A")
    clients = [cluster.client(at).send(f"CHANGES $ BLOCK {ms}") for ms in (0, 100)]
    cluster.settle()
    cluster.hold(at)
    clients += [cluster.client(at).send(f"CHANGES {cursor}") for cursor in "0$1"]
    cluster.run(6000)
    assert [codes(client.take()) for client in clients] == [["-CLUSTERDOWN"]] * 5


def test_a_diverged_node_does_not_return_its_own_history():
    cluster = rolled_back_cluster("AB")
    cluster.start("A", "B")
    cluster.elect("A")
    cluster.start("C")
    assert codes([cluster.client("C").wait_for("CHANGES 0")]) == ["-CLUSTERDOWN"]


def test_a_call_outlasts_a_failover():
    cluster = led_by("A")
    write(cluster, "SET a 1")
    cluster.hold("A")
    assert texts(cluster.client("B").wait_for("CHANGES 1")[1]) == ["SET a 1"]


def test_a_compacted_cursor_gets_the_oldest_seq():
    cluster = led_by("A", retain_bytes=0)
    client = cluster.client("B")
    cursor = now(client)
    compact(cluster)
    assert client.ask(f"CHANGES {cursor}").startswith("-COMPACTED the oldest seq in this node's log is 4;")
    assert read(client, 3) == ["SET filler 2"]


def test_compaction_during_a_disk_read_gives_an_error():
    cluster = led_by("A", retain_bytes=0)
    write(cluster, "SET a 1")
    evict_tail(cluster, "B")
    host = cluster.hosts["B"]
    host.reader_is_stopped = True
    client = cluster.client("B").send("CHANGES 1")
    cluster.settle()
    op, host.reader_is_stopped = host.reads.pop(), False
    compact(cluster)
    host.reads.append(op)
    cluster.settle()
    assert codes(client.take()) == ["-COMPACTED"]


def test_a_restarted_node_waits_until_it_knows_its_retained_log():
    cluster = led_by("A")
    for _ in range(3):
        compact(cluster)
    cluster.crash("B")
    cluster.start("B")
    assert cluster["B"].raft.index.base_seq > 1
    assert len(cluster.client("B").wait_for("CHANGES 1")[1]) == 6


def test_after_a_restore_only_the_cursor_at_the_restore_point_continues():
    old = led_by("A")
    write(old, "SET a 1", "SET b 2", "SET c 3", "SET d 4", "SET e 5")
    before, at, _, *later = [page(old.client("A"), seq, "COUNT 1")[0] for seq in range(1, 6)]
    cluster = restored(old, 3)
    write(cluster, "SET new 1")
    client = cluster.client("X")
    assert read(client, at) == ["SET new 1"]
    assert codes([client.ask(f"CHANGES {each}") for each in (before, *later)]) == ["-COMPACTED", *["-DIVERGED"] * 2]


def test_a_corrupt_record_is_repaired_before_it_is_returned():
    cluster = led_by("A")
    write(cluster, "SET a 1")
    cluster.run(500)
    evict_tail(cluster, "B")
    cluster.hosts["B"].corrupt(2)
    assert texts(cluster.client("B").wait_for("CHANGES 1")[1]) == ["SET a 1"]


def test_a_valid_record_of_another_history_is_not_returned():
    cluster = led_by("A", request_timeout_ms=300)
    write(cluster, "SET a 1")
    evict_tail(cluster, "B")
    disable_scrub(cluster, "B")
    old = cluster.hosts["B"].records[-1]
    cluster.hosts["B"].corrupt(2, encode(old.prev_checksum, 2, old.term, old.time_ms, 1, [("SET", b"a", b"2")]).raw)
    assert cluster.client("B").wait_for("CHANGES 1").startswith("-CLUSTERDOWN this node cannot read its log after")


# Snapshots


@pytest.mark.parametrize("count", [1, 4, 10, 1000])
def test_a_snapshot_continues_at_any_node(monkeypatch, count):
    monkeypatch.setattr(source, "SKIPPED_FRAMES_MAX", 1)
    cluster, seq = with_snapshot()
    write(cluster, "DEL k0")
    found = pages([cluster.client(id) for id in "ABC"], "0", f"COUNT {count}")
    changes = [change for each in found for change in each]
    assert texts(changes) == ["FLUSHALL", *LARGE, "READY", "DEL k0"]
    assert [change[0] for change in changes] == [seq] * 12 + [seq + 1]
    assert max(map(len, found)) <= count


def test_a_snapshot_is_kept_for_a_limited_time_while_it_is_read(monkeypatch):
    cluster, _ = with_snapshot(retain_bytes=0)
    cursor, _ = page(cluster.client("B"), 0, "COUNT 1")
    compact(cluster)
    assert codes([cluster.client("C").ask(f"CHANGES {cursor}")]) == ["-COMPACTED"]
    assert read(cluster.client("B"), cursor) == [*LARGE, "READY", "SET filler 1", "SET filler 2"]
    monkeypatch.setattr(pins, "PIN_IDLE_MS", 100)
    compact(cluster)
    assert codes([cluster.client("B").ask(f"CHANGES {cursor}")]) == ["-COMPACTED"]


def test_a_corrupt_snapshot_that_cannot_be_rebuilt_counts_as_compacted():
    cluster, _ = with_snapshot(retain_bytes=0)
    compact(cluster)
    client, seq = cluster.client("B"), cluster["B"].checkpoints.seq
    cursor, _ = page(client, 0, "COUNT 1")
    compact(cluster)
    checkpoint_files.corrupt(cluster.hosts["B"], seq)
    assert codes([client.wait_for(f"CHANGES {cursor} PREFIX other")]) == ["-COMPACTED"]
    assert cluster["B"].current_turn.incidents.found["checkpoint"] == 1


def test_each_snapshot_that_is_being_read_is_kept():
    cluster = led_by("A", retain_bytes=0)
    client, cursors = cluster.client("B"), []
    for _ in range(2):
        compact(cluster)
        cursors.append(page(client, 0, "COUNT 1")[0])
    compact(cluster)
    assert [read(client, cursor)[:2] for cursor in cursors] == [["SET filler 2", "READY"], ["SET filler 4", "READY"]]


def test_a_node_that_is_still_writing_the_checkpoint_waits():
    cluster = led_by("A")
    write(cluster, "SET a 1")
    cluster.stop_disk("C")
    checkpoint(cluster)
    client = cluster.client("C").send(f"CHANGES {page(cluster.client('A'), 0, 'COUNT 1')[0]}")
    cluster.run(100)
    cluster.start_disk("C")
    cluster.run(300)
    assert texts(client.take()[0][1]) == ["SET a 1", "READY"]


def test_a_snapshot_does_not_continue_in_a_restored_cluster():
    old, seq = with_snapshot()
    cursor, _ = page(old.client("A"), 0, "COUNT 2")
    assert codes([restored(old, seq).client("X").ask(f"CHANGES {cursor}")]) == ["-DIVERGED"]


def test_a_position_outside_the_snapshot_is_refused():
    cluster, _ = with_snapshot()
    client = cluster.client("B")
    start = page(client, 0, "COUNT 1")[0].removesuffix("-1-0")
    for position in ("1-99", "6-0", f"{10**17}-0", "6-0"):
        assert client.ask(f"CHANGES {start}-{position}").startswith("-ERR invalid cursor")


@pytest.mark.parametrize("fault", ["flipped bit", "missing block"])
def test_a_corrupt_snapshot_is_rebuilt_before_it_is_returned(fault):
    cluster, seq = with_snapshot()
    host, path = cluster.hosts["B"], checkpoint_path(DIRECTORY, seq)
    if fault == "flipped bit":
        checkpoint_files.corrupt(host, seq)
    else:
        data, ends = bytes(host.disk.file(path).data), [0]
        while ends[-1] < len(data):
            ends.append(ends[-1] + HEADER_BYTES + int.from_bytes(data[ends[-1] + 7 : ends[-1] + HEADER_BYTES]))
        host.disk.put(path, data[: ends[-3]] + data[ends[-2] :])
    client = cluster.client("B")
    cursor, changes = page(client, 0)
    assert texts(changes + client.wait_for(f"CHANGES {cursor}")[1]) == ["FLUSHALL", *LARGE, "READY"]
