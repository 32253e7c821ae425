"""Tests for checkpoint triggers, log compaction and the catch-up of a member that is behind the retained log."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from kvnode.log.checkpoint import checkpoint_path, read_checkpoint
from kvnode.node import events as ev
from kvnode.node.disk_ops import CompactLog, SavePiece
from kvnode.node.peers import wire
from kvnode.node.repair import transfer
from kvnode.node.repair.pins import PIN_IDLE_MS, SLOTS
from kvnode.raft import messages as m
from tests.support.node.checkpoint_files import corrupt, seqs
from tests.support.small_cluster import DIRECTORY, Cluster, Host, led_by

SMALL = {"checkpoint_min_bytes": 1000, "retain_bytes": 0}


def compacting_cluster(down: str = "") -> Cluster:
    cluster = led_by("A", **SMALL)
    for id in down:
        cluster.hosts[id].crash()
    return cluster


def write(cluster: Cluster, count: int, first: int = 0) -> None:
    client = cluster.client("A")
    for number in range(first, first + count):
        assert client.ask(f"SET key{number % 7} {'v' * 50}{number}") == b"OK"
        cluster.run(20)
    cluster.run(200)


def base(host: Host) -> int:
    return host.up.raft.index.base_seq


def test_members_create_identical_checkpoints_and_compact_their_logs() -> None:
    cluster = compacting_cluster()
    write(cluster, 60)
    found = {tuple(seqs(host)) for host in cluster.hosts.values()}
    assert len(found) == 1
    assert len(found.pop()) == 2
    contents = {
        bytes(host.disk.file(checkpoint_path(DIRECTORY, seqs(host)[-1])).data) for host in cluster.hosts.values()
    }
    assert len(contents) == 1
    for host in cluster.hosts.values():
        assert base(host) == seqs(host)[0]
        assert host.log.base.seq == base(host)


def test_checkpoints_require_cluster_version_1() -> None:
    cluster = led_by("A", checkpoint_min_bytes=2000, cluster_version_max=0)
    assert "older release" in str(cluster.client("B").ask("BGSAVE"))
    assert "cluster_version_max" in str(cluster.client("A").ask("BGSAVE"))
    write(cluster, 60)
    assert not seqs(cluster.hosts["A"])
    cluster.settings["cluster_version_max"] = 1
    cluster.crash(*"ABC")
    cluster.start(*"ABC")
    cluster.elect("A")
    write(cluster, 1)
    assert seqs(cluster.hosts["A"])


def test_bgsave_on_a_follower_creates_a_checkpoint_on_every_member() -> None:
    cluster = compacting_cluster()
    write(cluster, 2)
    assert cluster.client("B").ask("BGSAVE") == b"Background saving started"
    cluster.run(200)
    newest = {seqs(host)[-1] for host in cluster.hosts.values()}
    assert len(newest) == 1
    assert cluster.client("B").ask("BGSAVE") == b"Background saving started"
    cluster.run(200)
    assert {seqs(host)[-1] for host in cluster.hosts.values()} == newest, "nothing has happened since"


def test_checkpoint_requires_a_sealed_segment() -> None:
    """A crash can prevent the seal. Later records would then be in a segment that recovery skips."""
    cluster = compacting_cluster()
    host = cluster.hosts["B"]
    seal = host.log.seal
    host.log.seal = lambda: None
    write(cluster, 20)
    logged = seqs(cluster.hosts["A"])
    assert logged
    assert not seqs(host)
    host.log.seal = seal
    write(cluster, 40)
    assert seqs(host) == seqs(cluster.hosts["A"])
    host.crash()
    host.start()
    cluster.run(2000)
    assert host.log.last_seq == cluster.hosts["A"].log.last_seq


def test_lagging_member_installs_a_checkpoint_and_stays_a_voter() -> None:
    cluster = compacting_cluster()
    write(cluster, 3)
    cluster.hosts["C"].crash()
    write(cluster, 60)
    assert base(cluster.hosts["A"]) > 10
    cluster.hosts["C"].start()
    cluster.run(3000)
    host = cluster.hosts["C"]
    assert host.life == 3, "the log was reopened"
    assert host.up.raft.may_vote
    assert host.log.last_seq == cluster.hosts["A"].log.last_seq
    assert host.up.applier.keyspace.lookup(b"key3") == cluster["A"].applier.keyspace.lookup(b"key3")
    assert "installed" not in str([event for event in host.log_events if event[0] == "error"]).lower()


def test_corrupt_chunk_restarts_the_checkpoint_transfer() -> None:
    cluster = compacting_cluster()
    cluster.hosts["C"].crash()
    write(cluster, 60)
    host = cluster.hosts["C"]
    host.start()
    host.disk_is_stopped = True
    for _ in range(100):
        cluster.run(10)
        pieces = [op for op in host.ops if isinstance(op, SavePiece)]
        if pieces:
            break
        host.run_disk_ops()
    (piece,) = pieces
    place = host.ops.index(piece)
    host.ops[place] = SavePiece(piece.seq, piece.offset, piece.data[:-40] + b"x" + piece.data[-39:], piece.size)
    host.disk_is_stopped = False
    cluster.run(3000)
    assert [text for _, text, _ in host.log_events if "damaged: fetching it again" in text]
    assert host.log.last_seq == cluster.hosts["A"].log.last_seq


def test_transfer_starts_only_for_a_newer_checkpoint_from_the_current_leader() -> None:
    cluster = compacting_cluster()
    write(cluster, 3)
    node = cluster["B"]
    commit_seq = node.raft.commit_seq
    node.on_peer_message("A", wire.Behind(node.raft.term, commit_seq))
    node.on_peer_message("C", wire.Behind(node.raft.term, commit_seq + 10))
    node.on_peer_message("A", wire.Behind(node.raft.term - 1, commit_seq + 10))
    assert not node.repair.checkpoint_receiver.is_active
    node.on_peer_message("A", wire.Behind(node.raft.term, commit_seq + 10))
    assert node.repair.checkpoint_receiver.is_active


def test_fetch_of_compacted_records_is_answered_with_behind(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = compacting_cluster()
    write(cluster, 60)
    replies: list[wire.Fetched] = []
    node = cluster["A"]
    monkeypatch.setattr(node.peers.links, "answer", lambda link_id, answer: replies.append(answer))
    link = next(link for link in node.peers.links.accepted.values() if link.channel == wire.RECORDS)
    node.repair.record_server.on_message(link, wire.Fetch(1, 1, 0, 1000))
    assert [answer.why for answer in replies] == ["behind"]


def test_late_acknowledgment_of_compacted_records_is_tolerated() -> None:
    cluster = compacting_cluster()
    write(cluster, 60)
    raft = cluster["A"].raft
    raft.step("C", m.AppendReply(raft.term, 1, True), cluster.now_ms)
    raft.step("C", m.LogPosition(raft.term, 1, 1, 0, True), cluster.now_ms)
    assert not raft.output.drop_links
    assert raft.output.behind == ["C"]
    cluster.run(1000)
    assert cluster.hosts["C"].log.last_seq == cluster.hosts["A"].log.last_seq


@pytest.mark.parametrize("kept", [0, 1 << 20])
def test_retained_history_serves_lagging_members_after_a_restart(kept: int, tmp_path: Path) -> None:
    """Recovery loads the log from the newest checkpoint. Earlier segments are loaded while the node serves."""
    cluster = led_by("A", checkpoint_min_bytes=1000, retain_bytes=kept)
    write(cluster, 3)
    cluster.hosts["C"].crash()
    write(cluster, 60)
    before = base(cluster.hosts["A"])
    for id in "AB":
        cluster.hosts[id].crash()
    for id in "AB":
        cluster.hosts[id].start()
    assert base(cluster.hosts["A"]) > before
    cluster.run(3000)
    assert base(cluster.hosts["A"]) == before
    cluster.hosts["C"].start()
    cluster.run(4000)
    assert cluster.hosts["C"].life == (2 if kept else 3)
    assert cluster.hosts["C"].log.last_seq == cluster.hosts["A"].log.last_seq


@pytest.mark.parametrize("how_many", [1, 2])
def test_scrub_rebuilds_or_fetches_a_corrupt_newest_checkpoint(how_many: int) -> None:
    cluster = led_by("A", **SMALL, scrub_pause_ms=0)
    write(cluster, 60)
    host = cluster.hosts["B"]
    newest = checkpoint_path(DIRECTORY, seqs(host)[-1])
    for seq in seqs(host)[-how_many:]:
        corrupt(host, seq)
    cluster.run(40_000)
    assert read_checkpoint(host.disk, newest) == read_checkpoint(cluster.hosts["A"].disk, newest)
    events = [text for _, text, _ in host.log_events]
    assert ("a checkpoint was damaged: it is made anew" in events) == (how_many == 1)
    assert ("fetching a checkpoint: that of this node is damaged" in events) == (how_many == 2)
    assert host.life == how_many


def test_checkpoint_that_differs_from_the_quorum_is_replaced() -> None:
    cluster = compacting_cluster()
    write(cluster, 60)
    host = cluster.hosts["C"]
    newest = host.up.checkpoints.newest
    assert newest is not None
    host.up.checkpoints.newest = replace(newest, digest=bytes(16))
    for peer in "AB":
        host.up.on_peer_message(peer, wire.CheckpointMade(newest.end.seq, newest.end.checksum, newest.digest))
    cluster.run(3000)
    assert host.life == 2
    assert host.up.checkpoints.newest == newest


def test_compaction_runs_before_the_next_due_checkpoint() -> None:
    cluster = compacting_cluster()
    write(cluster, 60)
    checkpoints, newest = cluster["B"].checkpoints, cluster["B"].checkpoints.newest
    assert newest is not None
    checkpoints.newest = replace(newest, end=replace(newest.end, seq=newest.end.seq - 1))  # A newer one is due.
    checkpoints._verified = [checkpoints.seq]
    checkpoints.on_sealed()
    outputs = checkpoints._turn.outputs
    checkpoints.sweep()
    assert ([type(op) for op in outputs.disk], outputs.checkpoint_jobs) == ([CompactLog], ())
    checkpoints.sweep()
    assert outputs.checkpoint_jobs == ()
    checkpoints.on_compacted(cluster.hosts["B"].log.base, [])
    checkpoints.sweep()
    assert [fold.seq for fold in outputs.checkpoint_jobs] == [newest.end.seq]


def test_reelected_leader_ignores_its_truncated_checkpoint_entry() -> None:
    """After the truncation, the entry's seq is no longer a record boundary."""
    cluster = led_by("A", **SMALL)
    cluster.hold("A>B A>C")
    client = cluster.client("A").send("SET a 1")
    cluster.settle()
    client.send("BGSAVE")
    cluster.run(100)
    assert cluster.hosts["A"].records[-1].entries[0][0] == "CHECKPOINT"
    client.close()
    cluster.partition("A")
    cluster.elect("B")
    cluster.client("B").send("SET a 2", "SET b 2", "SET c 2")
    cluster.settle()
    cluster.heal()
    cluster.run(200)
    cluster.elect("A")
    cluster.run(500)
    assert cluster.leaders == ["A"]


def test_checkpoint_that_is_corrupt_at_the_sender_is_fetched_from_another_member() -> None:
    cluster = compacting_cluster(down="C")
    write(cluster, 60)
    corrupt(cluster.hosts["A"], seqs(cluster.hosts["A"])[-1])
    host = cluster.hosts["C"]
    host.start()
    cluster.run(3000)
    assert [fields["member"] for _, text, fields in host.log_events if "fetching it again" in text] == ["A"]
    assert host.log.last_seq == cluster.hosts["A"].log.last_seq


def test_member_with_only_corrupt_checkpoints_fetches_the_next_one() -> None:
    cluster = compacting_cluster()
    write(cluster, 60)
    host = cluster.hosts["B"]
    for seq in seqs(host):
        corrupt(host, seq)
    write(cluster, 20)
    cluster.run(12_000)
    assert host.up.checkpoints.newest == cluster["A"].checkpoints.newest


def test_checkpoint_skipped_by_recovery_is_rebuilt() -> None:
    cluster = compacting_cluster()
    write(cluster, 60)
    host = cluster.hosts["B"]
    host.crash()
    corrupt(host, seqs(host)[-1])
    host.start()
    cluster.run(1000)
    newest = checkpoint_path(DIRECTORY, seqs(host)[-1])
    assert read_checkpoint(host.disk, newest) == cluster["A"].checkpoints.newest


def partial_transfer(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    """Return a cluster in which C has fetched more than the first block of A's checkpoint."""
    monkeypatch.setattr(transfer, "FETCH_BYTES_MAX", 10_000)
    cluster = compacting_cluster(down="C")
    for key in b"a", b"b", b"c":
        write_and_checkpoint(cluster, key)
    cluster.start("C")
    began_ms = cluster.now_ms
    while cluster["C"].repair.checkpoint_receiver.offset < 100_000:
        assert cluster.now_ms < began_ms + 5000
        cluster.run(5)
    assert cluster.now_ms - began_ms >= 9 * transfer.PIECE_INTERVAL_MS, "the transfer is rate-limited"
    return cluster


def write_and_checkpoint(cluster: Cluster, key: bytes) -> None:
    cluster.client("A").send([b"SET", key, bytes(70_000)], "BGSAVE")
    cluster.run(300)


@pytest.mark.parametrize("who", ["A", "C"], ids=["sender", "receiver"])
def test_checkpoint_transfer_resumes_after_either_side_crashes(who: str, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = partial_transfer(monkeypatch)
    offsets: list[int] = []
    monkeypatch.setattr(transfer, "SavePiece", lambda *fields: offsets.append(fields[1]) or SavePiece(*fields))
    killed = cluster.hosts[who].disk.copy()  # Only the process crashes, so unsynced data survives.
    cluster.hosts[who].crash()
    cluster.hosts[who].disk = killed
    if who == "C":
        cluster.start("C")
    cluster.run(5000)
    assert min(offsets) > 70_000
    assert cluster["C"].checkpoints.newest == cluster["B"].checkpoints.newest


@pytest.mark.parametrize("why", ["silence", "no room"])
def test_sender_pins_a_checkpoint_until_the_transfer_is_idle_or_the_disk_is_full(
    why: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = partial_transfer(monkeypatch)
    sender, seq = cluster.hosts["A"], cluster["C"].repair.checkpoint_receiver.seq
    cluster.crash("C")
    for key in b"a", b"b":
        write_and_checkpoint(cluster, key)
    assert (len(seqs(sender)), seqs(sender)[0], base(sender)) == (3, seq, seq)
    if why == "silence":
        cluster.run(PIN_IDLE_MS + PIN_IDLE_MS / SLOTS)
        write_and_checkpoint(cluster, b"a")
    else:
        sender.post(ev.DISK_FULL, "Only 9 KiB are left.")
        cluster.run(200)
    assert base(sender) == seqs(sender)[0] > seq


def test_deleting_keys_on_a_full_disk_lets_writes_resume() -> None:
    cluster = led_by("A", "A", checkpoint_min_bytes=20_000)
    disk, client = cluster.hosts["A"].disk, cluster.client("A")
    disk.capacity = disk.reported_size = disk.bytes_used + 500_000
    count = refused = 0
    while refused < 20:
        is_accepted = client.ask([b"SET", b"%d" % count, bytes(3000)]) == b"OK"
        count, refused = count + is_accepted, 0 if is_accepted else refused + 1
        cluster.run(100)
    before = cluster["A"].raft.index.last_seq
    for number in range(count * 2 // 3):
        assert client.ask(f"DEL {number}") == 1
        cluster.run(60)
    assert cluster["A"].raft.index.last_seq - before < count, "a deletion must not always cause a checkpoint"
    cluster.run(25_000)
    assert client.ask("SET k v") == b"OK"
