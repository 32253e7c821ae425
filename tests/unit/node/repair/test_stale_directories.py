"""Tests for data directories that are rolled back to older copies and so lose committed entries.

A member that was not rolled back still has those entries, and its replies would contradict those of the others. It
therefore stops serving, and the quorum's log prevails.
"""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

import pytest

from kvnode.log.directory import segment_paths
from kvnode.node.protocol.repair import Resync
from kvnode.raft import messages as m
from tests.support.forms import size
from tests.support.node.clients import codes, info_fields
from tests.support.node.stale_directories import LOST, OLD, rolled_back_cluster, write
from tests.support.small_cluster import DIRECTORY, Cluster, led_by


def poll_replies(cluster: Cluster, member: str, ms: int) -> set[Any]:
    """Read `k` from the member repeatedly for `ms`. Return the distinct values and error codes."""
    clients = []
    for _ in range(ms // 20):
        clients.append(cluster.client(member).send("GET k"))
        cluster.run(20)
    replies = [reply for client in clients for reply in client.take()]
    return set(codes(replies))


def have_converged(cluster: Cluster, *members: str) -> bool:
    logs = [cluster.hosts[member].raws for member in members]
    return all(
        log == logs[0] and cluster[member].raft.may_vote and cluster[member].raft.divergence is None
        for member, log in zip(members, logs, strict=True)
    )


@pytest.mark.parametrize("entries", size([4], [1, 4]))
@pytest.mark.parametrize("same_term", [False, True])
@pytest.mark.parametrize("comes", ["before the election", "after it", "when its log is the shorter one"])
def test_member_with_lost_commits_serves_no_reads_until_it_has_resynced(
    comes: str, same_term: bool, entries: int
) -> None:
    cluster = rolled_back_cluster("AB", same_term=same_term, entries=entries)
    if comes == "before the election":
        cluster.start("A", "B", "C")
        cluster.elect("A")
    else:
        cluster.start("A", "B")
        cluster.elect("A")
        cluster.run(100)
        if comes == "when its log is the shorter one":
            write(cluster, OLD, 40, 1)
        cluster.start("C")
    assert poll_replies(cluster, "C", 4000) - {"-CLUSTERDOWN"} == {OLD}
    assert have_converged(cluster, "A", "B", "C")
    assert cluster.client("A").ask("SET k new") == b"OK"
    assert cluster.client("C").ask("GET k") == b"new"
    assert cluster.hosts["C"].life == 3
    assert cluster.hosts["A"].life == cluster.hosts["B"].life == 2


@pytest.mark.parametrize(("records", "entries"), [(0, 1), (5, 1), (40, 1), (8, 9)])
def test_a_diverged_member_with_only_a_checkpoint_resyncs(records: int, entries: int) -> None:
    """Its log is empty, so the leader's conflict hints point before the start of that log."""
    cluster = led_by("C")
    write(cluster, OLD, 10, 1)
    copies = {id: cluster.hosts[id].disk.copy() for id in "AB"}
    write(cluster, LOST, 12, 1)
    assert "started" in str(cluster.client("C").ask("BGSAVE"))
    cluster.run(500)
    cluster.crash(*"ABC")
    for id, disk in copies.items():
        cluster.hosts[id].disk = disk
    disk = cluster.hosts["C"].disk
    for _, path in segment_paths(disk, DIRECTORY):
        disk.unlink(path)
    cluster.start("A", "B")
    cluster.elect("A")
    write(cluster, OLD, records, entries)
    cluster.start("C")
    index = cluster["C"].raft.index
    assert index.base_seq == index.last_seq > 20
    assert poll_replies(cluster, "C", 6000) - {"-CLUSTERDOWN"} == {OLD}
    assert have_converged(cluster, "A", "B", "C")


def test_a_quorum_that_has_committed_another_entry_at_the_leaders_base_prevails() -> None:
    cluster = led_by("C", retain_bytes=0)
    write(cluster, OLD, 3, 1)
    copies = {id: cluster.hosts[id].disk.copy() for id in "AB"}
    for id in "BC":
        cluster.elect(id)
        cluster.run(200)
    for _ in range(3):
        write(cluster, LOST, 3, 1)
        assert cluster.client("C").wait_for("SAVE") == b"OK"
    cluster.run(200)
    base_seq = cluster["C"].raft.index.base_seq
    cluster.crash(*"ABC")
    for id, disk in copies.items():
        cluster.hosts[id].disk = disk
    cluster.start("A", "B")
    cluster.elect("A")
    write(cluster, OLD, base_seq - cluster["A"].raft.index.last_seq, 1)
    assert cluster["B"].raft.commit_seq == base_seq
    cluster.start("C")
    cluster.elect("C")
    cluster.run_until(lambda: cluster.hosts["C"].logged("set aside: this log is not the cluster's"), 5000)
    cluster.run(3000)
    assert cluster.client("C").wait_for("GET k") == OLD


def test_diverged_member_and_leader_both_log_the_divergence() -> None:
    cluster = rolled_back_cluster("AB")
    cluster.start("A", "B")
    cluster.elect("A")
    cluster.start("C")
    for _ in range(100):
        if cluster["C"].raft.divergence is not None:
            break
        cluster.run(20)
    divergence = cluster["C"].raft.divergence
    assert divergence is not None
    assert (divergence.leader, divergence.leader_seq, divergence.commit_seq) == ("A", 11, 22)
    assert str(divergence) == (
        "this node has committed entries up to seq 22, but leader A has different or no entries after seq 11"
    )
    cluster.run(3000)
    (lacks,) = cluster.hosts["C"].logged("the leader lacks entries that are committed here")
    assert lacks == {"leader": "A", "its_seq": 11, "commit_seq": 22}
    (differ,) = cluster.hosts["A"].logged("histories differ")
    assert differ["verdict"] == "C has diverged from the quorum (A, B) and will resync automatically"
    assert (differ["member"], differ["seq"]) == ("C", 12)


def test_diverged_member_refuses_requests_with_the_reason() -> None:
    cluster = rolled_back_cluster("AB")
    cluster.start("A", "B")
    cluster.elect("A")
    cluster.start("C")
    client, reader = cluster.client("C"), cluster.client("C")
    reader.ask("READONLY")
    while cluster["C"].raft.divergence is None:
        cluster.run(20)
    text = str(cluster["C"].raft.divergence)
    cluster.crash("B")  # Without B, no quorum can resolve the divergence.
    info = info_fields(client)
    assert (info["strays"], info["serving"], info["master_link_status"]) == (text, "0", "down")
    commands = ("GET k", "SET k v", "KEYS *", "WAIT 1 0")
    client.send(*commands)
    reader.send("GET k")
    cluster.run(4100)
    refusal = f"-CLUSTERDOWN {text}, so this node is not serving requests. The command was not applied"
    assert client.take() == [refusal] * len(commands)
    assert reader.take() == [refusal]


def test_member_resyncs_after_real_data_directories_are_rolled_back(tmp_path: Path) -> None:
    cluster = Cluster(data=tmp_path)
    cluster.run(3000)
    write(cluster, OLD, 5, 1)
    cluster.crash("A", "B", "C")
    for member in "AB":
        shutil.copytree(tmp_path / member, tmp_path / f"{member} copy")
    cluster.start("A", "B", "C")
    cluster.run(2000)
    write(cluster, LOST, 30, 2)
    cluster.crash("A", "B", "C")
    for member in "AB":
        shutil.rmtree(tmp_path / member)
        (tmp_path / f"{member} copy").rename(tmp_path / member)
    cluster.start("A", "B")
    cluster.run(2000)
    cluster.start("C")
    assert poll_replies(cluster, "C", 4000) - {"-CLUSTERDOWN"} == {OLD}
    assert cluster["C"].raft.may_vote
    assert cluster["C"].raft.index.last_checksum == cluster["A"].raft.index.last_checksum
    assert list((tmp_path / "C" / "discarded").iterdir())


def test_every_minority_member_resyncs_with_a_rolled_back_quorum() -> None:
    cluster = rolled_back_cluster("ABC", of="ABCDE", entries=3)
    cluster.start(*"ABCDE")
    cluster.elect("A")
    assert poll_replies(cluster, "E", 4000) - {"-CLUSTERDOWN"} == {OLD}
    assert have_converged(cluster, *"ABCDE")


def test_rolled_back_leader_resyncs_with_the_quorum() -> None:
    """A and B were rolled back and accepted writes. B then got its newer directory back."""
    cluster = rolled_back_cluster("AB")
    lost = cluster.hosts["C"].records
    cluster.start("A", "B")
    cluster.elect("A")
    write(cluster, b"wrong", 3, 1)
    cluster.crash("A", "B")
    cluster.hosts["B"].records = lost
    cluster.start("A", "B", "C")
    cluster.elect("A")
    assert poll_replies(cluster, "A", 5000) - {"-CLUSTERDOWN"} == {LOST}
    assert have_converged(cluster, "A", "B", "C")
    assert cluster.local("A", "k") == LOST
    assert cluster.hosts["A"].logged("set aside: this log is not the cluster's")


def test_nothing_is_truncated_without_a_quorum_and_missing_members_are_logged() -> None:
    cluster = rolled_back_cluster("AB")
    before = cluster.hosts["C"].raws
    cluster.start("A", "B")
    cluster.elect("A")
    cluster.run(100)
    cluster.crash("B")
    cluster.start("C")
    assert poll_replies(cluster, "C", 10_000) == {"-CLUSTERDOWN"}
    assert cluster.hosts["C"].raws == before
    verdicts = [each["verdict"] for host in cluster.hosts.values() for each in host.logged("histories differ")]
    assert set(verdicts) == {
        "no quorum agrees on one log, so nothing is truncated; unreachable or non-voting members: B"
        " (see docs/guide/TROUBLESHOOTING.md)"
    }
    cluster.start("B")
    cluster.run(5000)
    assert have_converged(cluster, "A", "B", "C")


def test_divergence_clears_when_the_leader_has_all_committed_entries() -> None:
    """Safety: A divergence persists until a leader shows that it has this node's committed entries."""
    cluster = rolled_back_cluster("A")
    cluster.start("B", "C")
    cluster.elect("B")
    raft = cluster["C"].raft
    for _ in range(10):
        raft.step("B", m.ConflictHint(raft.term, 3, 1), cluster.now_ms)
    assert raft.divergence is not None
    assert cluster.client("C").send("GET k").replies == []
    cluster.run(300)
    assert raft.divergence is None
    assert cluster.client("C").ask("GET k") == LOST


def test_follower_serves_reads_after_the_next_heartbeat_from_its_leader() -> None:
    cluster = led_by("A")
    write(cluster, OLD, 3, 1)
    cluster.hold("A>C")
    cluster["C"].raft.become_follower(cluster["C"].raft.term)
    cluster.release("A>C")
    cluster.run(101)  # Wait for the next heartbeat.
    assert cluster["C"].raft.leader == "A"
    assert cluster.client("C").ask("GET k") == OLD


@pytest.mark.parametrize("comes", ["before the election", "after it"])
def test_resync_message_is_compatible_with_earlier_releases(comes: str) -> None:
    """An earlier release resyncs only if one of its records ends at the given seq with a different checksum."""
    cluster = rolled_back_cluster("AB")
    has = {record.last_seq: record.checksum for record in cluster.hosts["C"].records}
    cluster.start(*("ABC" if comes == "before the election" else "AB"))
    cluster.elect("A")
    cluster.start(*("" if comes == "before the election" else "C"))
    requests: list[Resync] = []
    cluster["C"]._message_handlers[Resync] = lambda peer, request: requests.append(request)
    cluster.run(3000)
    for request in requests:
        assert has[request.after_seq] == request.after_checksum
        assert has[request.seq] != request.checksum
    assert requests


def start_from(cluster: Cluster, member: str, disk: Any) -> None:
    cluster.crash(member)
    cluster.hosts[member].disk = disk
    cluster.start(member)


def test_a_member_on_an_old_copy_says_so_and_votes_again_once_it_has_caught_up() -> None:
    cluster = led_by("A")
    write(cluster, OLD, 3, 1)
    copy = cluster.hosts["B"].disk.copy()
    write(cluster, LOST, 3, 1)
    start_from(cluster, "B", copy)
    cluster.run(2000)
    (event,) = cluster.hosts["B"].logged("set aside: this log is not the cluster's")
    assert event["reason"] == (
        "the data directory is an old copy, or its disk has lost writes: the log ends at seq 4, but this member has "
        "acknowledged seq 7"
    )
    assert not cluster.hosts["B"].logged("records cut, kept in discarded/")
    assert have_converged(cluster, "A", "B", "C")


def test_a_member_on_an_old_copy_elects_no_leader_that_lacks_its_acknowledged_writes() -> None:
    cluster = led_by("A")
    write(cluster, OLD, 3, 1)
    copy = cluster.hosts["B"].disk.copy()
    cluster.crash("C")
    write(cluster, LOST, 3, 1)
    cluster.hosts["A"].up.peers._send_append = lambda *_: None  # Only its heartbeats arrive before A crashes.
    start_from(cluster, "B", copy)
    cluster.run(300)
    cluster.crash("A")
    cluster.start("C")
    cluster.run(5000)
    assert cluster.leaders == []
    cluster.start("A")
    cluster.run_until(lambda: have_converged(cluster, "A", "B", "C"))
    assert cluster.client("C").wait_for("GET k") == LOST


@pytest.mark.parametrize("ids", ["AB", "ABC"], ids=["one of two on an old copy", "one of three that was only down"])
def test_a_member_keeps_its_vote_if_no_commit_depends_on_what_it_lacks(ids: str) -> None:
    cluster = led_by("A", ids)
    write(cluster, OLD, 3, 1)
    if ids == "ABC":
        cluster.crash("B")
    copy = cluster.hosts["B"].disk.copy()
    write(cluster, LOST, 3, 1)
    start_from(cluster, "B", copy)
    cluster.run(3000)
    assert not cluster.hosts["B"].logged("set aside: this log is not the cluster's")
    assert have_converged(cluster, *ids)
