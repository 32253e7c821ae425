"""Tests that a cluster gets one random identity, and that clusters with the same name and member ids stay apart."""

import pytest

from kvnode.admin.history.backup_file import read_backup
from kvnode.admin.history.build import write_backup
from kvnode.admin.history.data_dir import scan_directory
from kvnode.admin.history.history import identity_of
from kvnode.log.directory import read_identity
from kvnode.node.cluster import cluster_version
from kvnode.node.peers import wire
from kvnode.versions import SUPPORTED
from tests.support.small_cluster import DIRECTORY, Cluster, Link, led_by


@pytest.fixture(autouse=True)
def quick_upgrade(monkeypatch):
    monkeypatch.setattr(cluster_version, "RAISE_DELAY_MS", 500.0)


def identities(cluster):
    """Return what the members have in memory, in their logs and in their node metadata."""
    found = set()
    for host in cluster.hosts.values():
        saved = read_identity(host.disk.after_crash("synced"), DIRECTORY).cluster_identity
        found |= {host.up.compatibility.identity, host.up.applier.keyspace.identity, saved}
    return found


def another_cluster(**settings):
    cluster = Cluster(down="ABC", **settings)
    for host in cluster.hosts.values():
        host.life = 100  # This seeds the node's random numbers.
    cluster.start(*"ABC")
    return cluster


def run_with_wrong_c(staging, production, ms):
    """Run both clusters while staging's A and B dial production's C."""
    for _ in range(ms // 100):
        for member in "AB":
            host = staging.hosts[member]
            for channel in wire.CHANNELS:
                link = staging.links.get((member, "C", channel))
                if host.machine and (link is None or link.ids[host] not in host.connections):
                    staging.links[member, "C", channel] = Link(host, production.hosts["C"], channel)
        staging.run(100)
        production.run(100)


@pytest.mark.parametrize("production_version", [2, 3, 4])
@pytest.mark.parametrize("staging_version", [2, 3])
def test_a_node_of_another_cluster_cannot_stand_in_for_a_stopped_member(staging_version, production_version):
    production = led_by("B", cluster_version_max=production_version)
    staging = another_cluster(cluster_version_max=staging_version)
    for member in "ABABA":
        staging.elect(member)
    staging.crash("C")
    production.crash("A")
    run_with_wrong_c(staging, production, 1_000)
    assert production["C"].raft.term == 1
    assert production.client("C").ask("SET k v") == staging.client("B").ask("SET k w") == b"OK"
    assert not production["C"].compatibility.conflicts
    if min(staging_version, production_version) >= 3:
        assert b"lists as C belongs to another cluster" in staging.client("A").ask("INFO raft")
        assert "the cluster identity differs" in str(production.hosts["C"].log_events)


def test_new_cluster_that_lists_a_foreign_node_does_not_form_and_logs_why():
    production, staging = led_by("C"), Cluster(down="ABC", may_vote=False)
    staging.hosts["A"].life = staging.hosts["B"].life = 100
    staging.start("A", "B")
    production.crash("A")
    run_with_wrong_c(staging, production, 4_000)
    for member in "AB":
        assert f"{member} is refused by C" in staging[member].status.why_no_leader()
    production.crash("C")
    staging.start("C")
    staging.run(2_000)
    (identity,) = identities(staging)
    assert identity not in ("", production["B"].compatibility.identity)


def test_a_wiped_member_does_not_follow_the_leader_of_another_cluster():
    production, staging = led_by("B"), another_cluster()
    staging.elect("A")
    staging.crash("C")
    before = identities(production)
    production.crash(*"ABC")
    production.wipe("C")
    production.start("C")
    run_with_wrong_c(staging, production, 1_000)
    production.start("A", "B")
    production.run(3_000)
    assert production["C"].raft.may_vote
    assert identities(production) == before


def test_wiped_member_drops_a_foreign_node_before_it_has_the_log():
    production, staging = led_by("C"), another_cluster()
    staging.elect("B")
    staging.crash("A", "C")
    production.crash("A")
    staging.wipe("A")
    staging.stop_disk("A")
    staging.start("A")
    run_with_wrong_c(staging, production, 400)
    assert not staging["A"].applier.applied_seq
    assert ("C", wire.RECORDS) not in staging["A"].peers.links.dialed


def test_a_data_directory_of_another_cluster_is_refused():
    production, staging = led_by("A"), another_cluster()
    assert production.client("A").ask("SET acknowledged yes") == b"OK"
    for member in "ABC":
        staging.elect(member)
    staging.crash("C")
    production.crash("C")
    production.hosts["C"].disk = staging.hosts["C"].disk
    production.start("C")
    production.campaign("C")
    production.run(500)
    assert (production.leaders, production["A"].raft.term) == (["A"], 1)
    assert production.client("B").ask("GET acknowledged") == b"yes"


@pytest.mark.parametrize("crashed", ["A", "ABC"])
@pytest.mark.parametrize("steps", range(1, 16))
def test_a_crash_while_the_identity_is_chosen_leaves_one_identity(steps, crashed):
    cluster = Cluster()
    cluster.campaign("A")
    for _ in range(steps):
        cluster._step()
    cluster.crash(*crashed)
    cluster.start(*crashed[1:])
    cluster.run(2_000)
    cluster.start("A")
    cluster.run(1_000)
    (identity,) = identities(cluster)
    assert len(identity) == 32
    assert cluster.client("A").ask("SET k v") == b"OK"


@pytest.mark.parametrize("version", [0, 1, 2])
def test_an_upgraded_cluster_gets_an_identity_at_version_3(version):
    cluster = led_by("A", cluster_version_max=version)
    cluster.run(1_000)
    assert identities(cluster) == {""}
    cluster.settings.clear()
    cluster.crash(*"ABC")
    cluster.start(*"ABC")
    cluster.run(3_000)
    (identity,) = identities(cluster)
    assert cluster.log("A")[-2:] == [("VERSION", SUPPORTED), ("IDENTITY", identity.encode())]


@pytest.mark.parametrize("with_log", [False, True])
def test_the_first_identity_survives_in_checkpoints_and_backups(with_log):
    cluster = led_by("A")
    (identity,) = identities(cluster)
    for _ in range(2):
        cluster["A"].services.batches.propose_alone(("IDENTITY", b"f" * 32))
        assert cluster.client("A").ask("SET k v") == cluster.client("A").ask("FLUSHALL") == b"OK"
        assert identities(cluster) == {identity}
        cluster.client("A").ask("BGSAVE")
        cluster.run(1_500)
    assert cluster["B"].checkpoints.newest
    cluster.crash("B")
    cluster.start("B")
    assert identities(cluster) == {identity}
    disk, path = cluster.hosts["B"].disk, DIRECTORY / "backup"
    write_backup(disk, path, scan_directory(disk, DIRECTORY, from_oldest=with_log), with_log=with_log)
    assert identity_of(read_backup(disk, path)) == identity


def test_a_member_rejoins_a_quorum_that_was_rolled_back_to_before_the_upgrade(monkeypatch):
    monkeypatch.setattr(cluster_version, "RAISE_DELAY_MS", 3_000.0)
    cluster = led_by("A", cluster_version_max=2)
    cluster.crash(*"ABC")
    copies = {member: cluster.hosts[member].disk.copy() for member in "AB"}
    cluster.settings.clear()
    cluster.start(*"ABC")
    cluster.run(5_000)
    (lost,) = identities(cluster)
    cluster.crash(*"ABC")
    for member, disk in copies.items():
        cluster.hosts[member].disk = disk
    cluster.start("A", "B")
    for member in "ABABA":
        cluster.elect(member)
    cluster.start("C")
    cluster.run(7_000)
    (identity,) = identities(cluster)
    assert identity not in ("", lost)
    assert cluster["C"].raft.may_vote
