"""Tests that members restored from different states never join the same cluster, and when restored members vote."""

from dataclasses import replace
from functools import cache

import pytest

from kvnode.admin.history.bootstrap import create_member
from kvnode.admin.history.build import write_initial_checkpoint
from kvnode.admin.history.data_dir import scan_directory
from kvnode.admin.history.history import identity_of
from kvnode.log.directory import read_identity
from kvnode.log.identity import EMPTY_ORIGIN, Identity
from kvnode.node.cluster.split_guard import LISTEN_MS
from tests.support.small_cluster import DIRECTORY, Cluster, led_by

MONDAY, MONDAY_EVENING, TUESDAY = 2, 20, 30


@cache
def old_history():
    cluster = led_by("A")
    for term, count in enumerate([20, 1, 1, 1, 10]):
        for _ in range(count):
            cluster.client("A").ask("INCR n")
        cluster.elect("BA"[term % 2])
    return scan_directory(cluster.hosts["A"].disk, DIRECTORY)


def restore(cluster, member, seq):
    cluster.wipe(member)
    disk, cluster_id = cluster.hosts[member].disk, cluster.cluster_id
    identity = Identity(cluster_id, member, tuple(cluster.hosts), may_vote=True)
    create_member(
        disk, DIRECTORY, identity, lambda: write_initial_checkpoint(disk, DIRECTORY, cluster_id, old_history(), seq)
    )


def restored_a_and_b():
    cluster = Cluster(down="ABC", may_vote=False)
    restore(cluster, "A", MONDAY)
    restore(cluster, "B", MONDAY)
    cluster.start(*"ABC")
    cluster.run(250)
    cluster.crash("C")
    cluster.elect("A")
    assert cluster.client("A").ask("SET acknowledged yes") == b"OK"
    return cluster


def durable_origin(cluster, member):
    return read_identity(cluster.hosts[member].disk.after_crash("synced"), DIRECTORY).origin


def refusals(cluster, member):
    return [fields["reason"] for _, event, fields in cluster.hosts[member].log_events if event == "incompatible member"]


@pytest.mark.parametrize("seq", [MONDAY_EVENING, TUESDAY])
def test_a_member_restored_from_a_later_state_is_refused(seq):
    cluster = restored_a_and_b()
    restore(cluster, "C", seq)
    cluster.start("C")
    cluster.campaign("C")
    cluster.run(500)
    assert cluster.leaders == ["A"]
    assert cluster.client("B").ask("MGET acknowledged n") == [b"yes", b"1"]
    (reason,) = refusals(cluster, "A")
    assert f"A started from seq {MONDAY} " in reason
    assert f"C from seq {seq} " in reason
    assert reason in refusals(cluster, "C")
    assert reason in cluster["C"].status.why_no_leader()
    assert "incompatible" in cluster["C"].status.state()

    cluster.crash("C")
    restore(cluster, "C", MONDAY)
    cluster.start("C")
    cluster.run(500)
    assert cluster.client("C").ask("GET acknowledged") == b"yes"
    assert b"incompatible_members:\r\n" in cluster.client("A").ask("INFO raft")


def test_an_empty_member_saves_the_leaders_origin_before_anything_else():
    cluster = restored_a_and_b()
    cluster.stop_disk("C")
    cluster.start("C")
    cluster.run(200)
    cluster.hosts["C"].run_disk_ops(1)
    assert durable_origin(cluster, "C") == durable_origin(cluster, "A") != ""


def test_an_adopted_origin_protects_the_data_after_a_restart():
    cluster = restored_a_and_b()
    cluster.start("C")
    cluster.run(2_000)
    assert cluster["C"].raft.may_vote
    cluster.crash(*"ABC")
    restore(cluster, "B", TUESDAY)
    cluster.start("B", "C")
    cluster.run(1_500)
    assert not cluster["C"].peers.is_up("B")
    assert not cluster.leaders


def test_adopting_an_origin_disconnects_members_with_another_one():
    cluster = Cluster("ABCDE", down="ABCDE", may_vote=False, gone_members="D")
    for member in "ABCD":
        restore(cluster, member, TUESDAY if member == "D" else MONDAY)
    cluster.start(*"ABCDE")
    assert cluster["E"].peers.is_up("D")
    cluster.hold("E>D")
    cluster.run(3_000)
    assert not cluster["E"].peers.is_up("D")


def test_a_restored_member_cannot_join_a_cluster_that_started_empty():
    cluster = Cluster(may_vote=False)
    cluster.run(2_000)
    assert {durable_origin(cluster, member) for member in "ABC"} == {EMPTY_ORIGIN}
    assert {link.info.origin for link in cluster["A"].peers.links.accepted.values()} == {EMPTY_ORIGIN}
    cluster.crash("C")
    restore(cluster, "C", TUESDAY)
    cluster.start("C")
    assert "A started from an empty cluster" in refusals(cluster, "A")[0]


def test_a_directory_without_a_recorded_origin_is_accepted():
    cluster = restored_a_and_b()
    restore(cluster, "C", MONDAY)
    with cluster.hosts["C"].open_log() as log:
        log.save_identity(replace(log.identity, origin=""))
    cluster.start("C")
    cluster.run(500)
    assert cluster.client("C").ask("GET acknowledged") == b"yes"


def restored(members, **settings):
    cluster = Cluster(down="ABC", may_vote=False, **settings)
    for member in members:
        restore(cluster, member, MONDAY)
    return cluster


def restored_again(**settings):
    """Return a stopped cluster in which A and B have acknowledged a write, and B was then restored again."""
    cluster = restored("ABC", **settings)
    cluster.start(*"ABC")
    cluster.run(250)
    cluster.crash("C")
    cluster.elect("A")
    assert cluster.client("A").ask("SET acknowledged yes") == b"OK"
    cluster.crash("A", "B")
    restore(cluster, "B", MONDAY)
    return cluster


def test_a_restored_founder_with_join_does_not_lead_beside_its_cluster():
    cluster = Cluster("A", down="A", may_vote=False)
    restore(cluster, "A", MONDAY)
    cluster.hosts["A"].join = cluster.cluster_id
    cluster.start("A")
    cluster.run(LISTEN_MS + 1_500)
    assert not cluster.leaders


def test_a_member_that_is_restored_again_loses_no_write():
    cluster = restored_again()
    cluster.start("B", "C")
    cluster.run(3_000)
    assert not cluster.leaders
    assert "--gone-members" in cluster["B"].status.why_no_leader()
    cluster.start("A")
    cluster.run(3_000)
    assert cluster["B"].raft.may_vote
    assert cluster.client("B").ask("GET acknowledged") == b"yes"


@pytest.mark.parametrize("gone", ["", "A"])
def test_a_reply_from_a_later_term_makes_a_restored_member_wait_for_a_leader(gone):
    cluster = restored_again(gone_members=gone)
    cluster.partition("A-C")
    cluster.start("B", "C")
    cluster.run(300)
    cluster.start("A")
    cluster.run(3_000)
    assert not cluster["B"].raft.may_vote


def test_a_member_that_was_declared_gone_is_refused_and_keeps_its_writes():
    cluster = restored_again(gone_members="A")
    cluster.start("B", "C")
    cluster.run(3_000)
    assert cluster.client("B").ask("INCR n") == 2
    cluster.start("A")
    cluster.run(2_000)
    assert not cluster["B"].peers.is_up("A")
    assert scan_directory(cluster.hosts["A"].disk, DIRECTORY).end.seq == MONDAY + 2


def test_omitting_gone_members_does_not_admit_a_wiped_member():
    cluster = led_by("A", "ABCDE", gone_members="E")
    cluster.crash("D", "E")
    cluster.wipe("D")
    cluster.start("D")
    cluster.run(2_000)
    assert not cluster["D"].raft.may_vote


def test_a_restored_cluster_has_a_new_identity():
    cluster = restored("AB")
    cluster.start(*"ABC")
    cluster.run(250)
    cluster.elect("B")
    cluster.run(2_000)
    (identity,) = {cluster[member].compatibility.identity for member in "ABC"}
    assert identity not in ("", identity_of(old_history()))
