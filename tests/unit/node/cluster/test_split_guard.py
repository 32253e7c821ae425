"""Tests that a node with an empty or outdated data directory does not run a second cluster."""

from __future__ import annotations

import pytest

from kvnode.admin.history.bootstrap import create_member
from kvnode.admin.history.build import write_initial_checkpoint
from kvnode.admin.history.data_dir import scan_directory
from kvnode.config.members import generate_name
from kvnode.log.errors import DamageError
from kvnode.log.identity import Identity
from kvnode.node.cluster.split_guard import LISTEN_MS
from kvnode.node.protocol.repair import Resync
from tests.support.log.memory_disk import MemoryDisk
from tests.support.node.forged_records import forged
from tests.support.node.members import begin, between, handshake, restart, voters
from tests.support.small_cluster import DIRECTORY, Cluster, led_by

NAME = generate_name()
SLOW_DIAL_MS = 2400
OTHER_IDENTITY = "f" * 32


def grown(founders, added, name=NAME, cluster=None):
    """Return a grown cluster whose founders are down and have their first settings, and their first disks."""
    cluster = cluster or led_by("A", founders)
    cluster.run(200)
    disks = {id: cluster.hosts[id].disk.after_crash("synced") for id in founders}
    for id in added:
        cluster.add_member(id)
    cluster.elect(added[0])
    assert cluster.client(added[0]).wait_for("SET k v") == b"OK"
    cluster.crash(*founders)
    cluster.partition(between(founders, added))
    cluster.settings["cluster_name"] = name
    for id in founders:
        cluster.hosts[id].join = ""
    return cluster, disks


def start_on(cluster, ids, disks=None):
    for id in ids:
        cluster.wipe(id)
        if disks:
            cluster.hosts[id].disk = disks[id]
    cluster.start(*ids)


def restore(disk, owner, source):
    id, seq = owner.cluster_id, source.end.seq
    create_member(disk, DIRECTORY, owner, lambda: write_initial_checkpoint(disk, DIRECTORY, id, source, seq))


def check_rejoins(cluster, id):
    cluster.run_until(lambda: cluster[id].raft.may_vote, 5000)
    assert voters(cluster, id) == "".join(cluster.hosts)
    assert cluster.client(id).wait_for("GET k") == b"v"


def write_in_second_cluster(cluster):
    cluster.run_until(lambda: cluster["A"].raft.leader)
    assert cluster.client("A").wait_for("SET k stray") == b"OK"
    cluster.run(200)


def has_stray_write(cluster, id):
    with cluster.hosts[id].open_log():
        return any(b"stray" in entry for entry in cluster.log(id))


# An empty directory


@pytest.mark.parametrize("ids", ["A", "ABC"])
def test_only_a_cluster_with_a_name_listens_before_it_forms(ids):
    unnamed, named = Cluster(ids, may_vote=False), Cluster(ids, may_vote=False, cluster_name="shop")
    unnamed.run_until(lambda: unnamed.leaders, 1500)
    named.run(LISTEN_MS - 100)
    assert not named["A"].raft.may_vote
    assert "listens for 3 seconds" in named["A"].cluster.split_guard.why_waiting()
    named.run_until(lambda: named.leaders, 200 if ids == "A" else 1500)


def test_wiped_founder_with_its_first_settings_rejoins():
    cluster, _ = grown("A", "BC")
    start_on(cluster, "A")
    client = cluster.client("A").send("SET early yes")
    cluster.run(SLOW_DIAL_MS)
    cluster.heal()
    check_rejoins(cluster, "A")
    assert (client.take(), cluster.client("B").ask("GET early")) == ([b"OK"], b"yes")


def test_wiped_single_node_founds_no_cluster_beside_its_members():
    cluster, _ = grown("A", "BC", name="")
    cluster.settings["is_single"] = True
    start_on(cluster, "A")
    cluster.run(500)
    for _ in range(10):
        cluster.reconnect("B>A")
        cluster.run(400)
    assert not cluster["A"].raft.may_vote


def test_frozen_time_does_not_count_as_listening():
    cluster = Cluster("A", may_vote=False, cluster_name=NAME)
    cluster.now_ms += 10 * LISTEN_MS
    cluster.run(100)
    assert not cluster.leaders


def test_founder_that_was_found_once_never_founds_a_cluster():
    cluster, _ = grown("A", "BC")
    start_on(cluster, "A")
    cluster.reconnect("C>A")
    cluster.crash("B", "C")
    restart(cluster, "A")
    cluster.run(LISTEN_MS + 200)
    assert not cluster.leaders


@pytest.mark.parametrize("reached", ["ABC", "C"])
def test_three_wiped_founders_of_five_found_no_cluster(reached):
    cluster, _ = grown("ABC", "DE")
    start_on(cluster, "AB")
    cluster.run(1000)
    start_on(cluster, "C")
    cluster.run(SLOW_DIAL_MS)
    cluster.reconnect(between(reached, "DE"))
    cluster.run(LISTEN_MS + 500)
    assert not any(cluster[id].raft.may_vote for id in "ABC")


def test_founder_that_cannot_trust_the_others_waits_and_says_how_to_join():
    cluster, _ = grown("A", "BC", name="shop")
    start_on(cluster, "A")
    for _ in range(2):
        cluster.heal()
        cluster.partition("A")
        cluster.run(SLOW_DIAL_MS)
    assert not cluster["A"].raft.term
    assert f"--join {cluster.cluster_id}" in cluster["A"].cluster.split_guard.why_waiting()
    restart(cluster, "A", knows="AC", join=cluster.cluster_id)
    cluster.heal()
    check_rejoins(cluster, "A")


def test_founder_that_is_restored_again_rejoins():
    source = scan_directory(led_by("A").hosts["A"].disk, DIRECTORY)
    cluster = Cluster("A", down="A", may_vote=False)
    disk, id = cluster.hosts["A"].disk, cluster.cluster_id
    restore(disk, Identity(id, "A", ("A",), may_vote=False), source)
    restored = {"A": disk.after_crash("synced")}
    cluster.start("A")
    grown("A", "BC", cluster=cluster)
    start_on(cluster, "A", restored)
    cluster.run(SLOW_DIAL_MS)
    cluster.heal()
    check_rejoins(cluster, "A")


# An old directory


@pytest.mark.parametrize(
    ("name", "knows", "joins", "links"),
    [(NAME, "A", False, "B>A"), ("", "A", True, "B>A"), ("", "ABC", True, "A>B")],
    ids=["first settings", "join", "current settings"],
)
def test_founder_on_a_disk_from_before_the_growth_stops_before_it_serves(name, knows, joins, links):
    cluster, disks = grown("A", "BC", name)
    cluster.hosts["A"].disk = disks["A"]
    restart(cluster, "A", knows=knows, join=cluster.cluster_id * joins)
    client = cluster.client("A").send("SET k stray")
    cluster.run(SLOW_DIAL_MS)
    cluster.reconnect(links)
    assert client.take() == []
    assert "is an old copy" in cluster.hosts["A"].why_stopped
    restart(cluster, "A", wiped=True, knows="ABC", join=cluster.cluster_id)
    cluster.heal()
    check_rejoins(cluster, "A")


@pytest.mark.parametrize("name", [NAME, ""], ids=["first settings", "current settings"])
def test_three_outdated_founders_of_five_elect_a_current_member(name):
    cluster, disks = grown("ABC", "DE", name)
    for id in "" if name else "ABC":
        cluster.hosts[id].members, cluster.hosts[id].join = tuple(map(cluster.member, "ABCDE")), cluster.cluster_id
    start_on(cluster, "ABC", disks)
    cluster.run(SLOW_DIAL_MS)
    assert not cluster.leaders
    cluster.heal()
    cluster.run_until(lambda: voters(cluster, "A") == "ABCDE")
    check_rejoins(cluster, "A")


@pytest.mark.parametrize("name", [NAME, ""], ids=["named", "unnamed"])
def test_founder_on_an_old_disk_waits_for_the_members_in_its_settings(name):
    cluster, disks = grown("A", "BC", name)
    cluster.hosts["A"].disk = disks["A"]
    restart(cluster, "A", knows="ABC", join=cluster.cluster_id)
    cluster.run(2 * LISTEN_MS)
    assert "only its cluster setting lists B, C: start those nodes" in cluster["A"].status.why_no_leader()
    cluster.heal()
    assert "is an old copy" in cluster.hosts["A"].why_stopped


def test_founder_on_an_old_disk_stops_for_a_leader_whose_handshake_predates_the_growth():
    cluster, disks = grown("A", "BCDE", "")
    cluster.elect("C")
    cluster.partition(between("B", "CDE"))
    restart(cluster, "B", wiped=True, knows="ABCDE")
    cluster.hosts["A"].disk = disks["A"]
    restart(cluster, "A", knows="ABCDE", join=cluster.cluster_id)
    cluster.reconnect("A-B")
    cluster.reconnect(between("B", "CDE"))
    cluster.run_until(lambda: cluster["B"].raft.may_vote)
    assert not cluster.hosts["A"].why_stopped
    cluster.elect("B")
    cluster.run(1000)
    assert "is an old copy" in cluster.hosts["A"].why_stopped


def test_only_voter_follows_a_learner_whose_promotion_it_had_not_saved():
    cluster = led_by("A", "A")
    restart(cluster, "A", join=cluster.cluster_id)
    cluster.run_until(lambda: cluster.leaders)
    assert cluster.ask_to_add("B") == b"OK"
    cluster.run(200)
    cluster.stop_disk("A")
    cluster.start_joiner("B")
    cluster.run_until(lambda: voters(cluster, "B") == "AB")
    cluster.crash("A")
    cluster.start("A")
    assert voters(cluster, "A") == "A"
    cluster.run_until(lambda: cluster.leaders)
    assert cluster.leaders == ["B"]
    assert cluster.client("A").wait_for("SET k v") == b"OK"


@pytest.mark.parametrize("copied", ["with join", "with a learner", "after a removal"])
def test_later_copy_waits_without_join_and_although_an_empty_member_answers(copied):
    cluster = led_by("A", "A")
    restart(cluster, "A", join=cluster.cluster_id)
    cluster.run_until(lambda: cluster.leaders)
    if copied != "with join":
        assert cluster.ask_to_add("B" if copied == "with a learner" else "D") == b"OK"
    if copied == "after a removal":
        assert cluster.client("A").wait_for("MEMBER REMOVE D") == b"OK"
    _, disks = grown("A", "BC", "", cluster)
    cluster.crash("C")
    restart(cluster, "B", wiped=True)
    cluster.heal()
    cluster.hosts["A"].disk = disks["A"]
    restart(cluster, "A", knows="ABC")
    cluster.run(2 * LISTEN_MS)
    assert not cluster.leaders
    assert "only its cluster setting lists C:" in cluster["A"].status.why_no_leader()


def test_last_voter_does_not_wait_for_removed_members_or_its_learner():
    cluster = led_by("A")
    for id in "BC":
        cluster.remove_member(id)
    assert cluster.ask_to_add("D") == b"OK"
    restart(cluster, "A", knows="ABCD", join=cluster.cluster_id)
    cluster.run(LISTEN_MS + 200)
    assert cluster.leaders == ["A"]


@pytest.mark.parametrize("name", [NAME, ""], ids=["named", "unnamed"])
@pytest.mark.parametrize("is_started", [True, False])
def test_founder_leads_once_a_future_member_is_started_or_no_longer_listed(is_started, name):
    cluster = led_by("A", "A")
    cluster.settings["cluster_name"] = name
    restart(cluster, "A", knows="AB", join=cluster.cluster_id)
    cluster.start_joiner("B", knows="A") if is_started else restart(cluster, "A", knows="A")
    cluster.run_until(lambda: cluster.leaders, LISTEN_MS + 200)


def test_restarted_member_campaigns_once_it_has_heard_a_leader():
    cluster = led_by("A")
    cluster.settings["cluster_name"] = NAME
    for id in "BC":
        restart(cluster, id)
    cluster.run(200)
    cluster.crash("A")
    cluster.run_until(lambda: cluster.leaders, 2000)


# A network fault hides the others


@pytest.mark.parametrize(
    ("founders", "added", "is_wiped"), [("A", "BC", True), ("A", "BC", False), ("ABC", "DE", True)]
)
def test_second_cluster_stops_when_it_meets_the_first_and_keeps_its_writes(founders, added, is_wiped):
    cluster, disks = grown(founders, added)
    start_on(cluster, founders, None if is_wiped else disks)
    write_in_second_cluster(cluster)
    cluster.heal()
    for id in founders:
        assert f"move {DIRECTORY} away" in cluster.hosts[id].why_stopped
        assert has_stray_write(cluster, id)
    assert all(cluster.local(id, "k") == b"v" for id in added)


def test_outdated_quorum_stops_leading_when_it_meets_the_others():
    cluster, disks = grown("ABC", "DE")
    start_on(cluster, "ABC", disks)
    for id in "ABA":  # Their terms are then too high for the others to win.
        cluster.run_until(lambda: cluster.leaders and cluster["A"].raft.leader)
        cluster.run(100)
        cluster.elect(id)
    write_in_second_cluster(cluster)
    cluster.heal()
    cluster.run(2000)
    assert not cluster.leaders
    assert "lacks a change of members" in cluster["A"].cluster.split_guard.why_waiting()
    disk, id = MemoryDisk(), (new := Cluster("D", down="D", may_vote=False)).cluster_id
    restore(disk, Identity(id, "D", ("D",), may_vote=False), scan_directory(cluster.hosts["D"].disk, DIRECTORY))
    start_on(new, "D", {"D": disk})
    assert new.client("D").wait_for("GET k") == b"v"


@pytest.mark.parametrize("has_election", [False, True])
def test_corrupt_member_that_has_missed_a_change_repairs_itself(has_election):
    cluster = led_by("A")
    for value in ("v1", "v2", "v3"):
        cluster.client("A").wait_for(f"SET k {value}")
    if has_election:
        cluster.elect("B")
    cluster.run(200)
    records = cluster.hosts["C"].records
    cluster.crash("C")
    assert cluster.ask_to_add("D") == b"OK"
    cluster.run(200)
    cluster.hosts["C"].records = forged(records, 2)
    cluster.start("C")
    cluster.run_until(lambda: cluster["C"].raft.may_vote and cluster["C"].raft.membership.learner)
    assert cluster.hosts["C"].raws == cluster.hosts["A"].raws


@pytest.mark.parametrize("is_order_repeated", [False, True])
def test_corrupt_member_repairs_itself_although_its_handshakes_predate_a_change(is_order_repeated, monkeypatch):
    cluster = led_by("A")
    for value in ("v1", "v2", "v3"):
        cluster.client("A").wait_for(f"SET k {value}")
    cluster.elect("B")
    assert cluster.ask_to_add("D") == b"OK"
    cluster.run(200)
    records = cluster.hosts["C"].records
    cluster.crash("C")
    cluster.partition(between("B", "C"))
    cluster.hosts["C"].records = forged(records, 2)
    cluster.start("C")
    cluster.run(200)  # A tells C of the members before the promotion.
    cluster.start_joiner("D")
    cluster.run_until(lambda: "D" in cluster["A"].raft.memberships[0].voters)
    if is_order_repeated:
        send = cluster["B"].peers.send

        def send_orders_twice(peer, message):
            if isinstance(message, Resync):
                send(peer, message)
            return send(peer, message)

        monkeypatch.setattr(cluster["B"].peers, "send", send_orders_twice)
    cluster.heal()
    cluster.run_until(lambda: cluster.hosts["C"].why_stopped or cluster.hosts["C"].raws == cluster.hosts["B"].raws)
    assert not cluster.hosts["C"].why_stopped
    assert cluster.client("C").wait_for("GET k") == b"v3"


def test_outdated_quorum_is_not_erased_by_the_current_leader():
    cluster, disks = grown("AB", "CDE")
    start_on(cluster, "AB", disks)
    write_in_second_cluster(cluster)
    cluster.heal()
    cluster.run_until(lambda: all(cluster.hosts[id].why_stopped for id in "AB"), 10_000)
    assert has_stray_write(cluster, "A")


# Strangers


@pytest.mark.parametrize(
    ("name", "tls_file", "certificate", "stops"),
    [
        ("", "", "", False),
        ("shop", "", "", False),
        ("shop", "node.crt", "D", False),
        (NAME, "node.crt", "", False),
        (NAME, "node.crt", "E", False),
        (NAME, "node.crt", "D", True),
    ],
    ids=range(6),
)
def test_only_the_generated_name_and_a_certificate_stop_a_node(name, tls_file, certificate, stops):
    cluster = Cluster("A", cluster_name=name, tls_cert_file=tls_file)
    cluster.run_until(lambda: cluster["A"].compatibility.identity)
    handshake(cluster, "D", identity=OTHER_IDENTITY, certificate=certificate)
    assert cluster.leaders == ([] if stops else ["A"])


def test_second_cluster_cannot_stop_the_grown_one():
    cluster, _ = grown("A", "BC")
    restart(cluster, "C")
    cluster.start("A")
    handshake(cluster, "D", at="C", identity=OTHER_IDENTITY)
    assert cluster.hosts["C"].node


# A sole founder without its identity


def test_founder_that_crashes_before_it_saves_the_cluster_identity_does_not_stop_for_its_learner():
    cluster = Cluster("A", down="A", cluster_name=NAME)
    cluster.start("A")
    cluster.stop_disk("A")
    while not cluster["A"].compatibility.identity:
        cluster.hosts["A"].run_disk_ops(1)
        cluster.run(10)
    begin(cluster, "A", f"MEMBER ADD {cluster.member('B')}")
    cluster.start_joiner("B")
    cluster.run_until(lambda: cluster["B"].compatibility.identity)
    restart(cluster, "A")
    cluster.run(2 * LISTEN_MS)
    assert cluster.hosts["A"].why_stopped == ""
    assert cluster.ask_to_add("B") == b"OK"
    cluster.run_until(lambda: voters(cluster, "A") == "AB")


def lose_identity(cluster, id):
    file = cluster.hosts[id].disk.file(DIRECTORY / "identity")
    file.data[-1] ^= 1
    file.sync()


@pytest.mark.parametrize("corrupt_seq", [None, 1, 2, 3])
def test_founder_with_a_corrupt_identity_learns_from_its_log_that_it_is_not_alone(corrupt_seq):
    cluster, _ = grown("A", "BC")
    if corrupt_seq:
        cluster.hosts["A"].corrupt(corrupt_seq)
    lose_identity(cluster, "A")
    cluster.start("A")
    cluster.run(60_000)  # It waits for the members that it cannot dial.
    cluster.heal()
    cluster.run_until(lambda: cluster.hosts["A"].node)
    check_rejoins(cluster, "A")


def test_founder_with_a_corrupt_identity_learns_from_its_checkpoint_that_it_is_not_alone():
    cluster = led_by("A", "A", cluster_name=NAME)
    for id in "BC":
        cluster.add_member(id)
    assert cluster.client("A").wait_for("SAVE") == b"OK"
    cluster.client("A").wait_for("SET k v")
    cluster.crash("A")
    lose_identity(cluster, "A")
    restart(cluster, "A", join="")
    check_rejoins(cluster, "A")


def test_node_with_a_corrupt_identity_and_no_change_in_its_log_refuses_to_start_and_names_join():
    cluster = led_by("A", "A")
    cluster.crash("A")
    lose_identity(cluster, "A")
    with pytest.raises(DamageError, match=f"single-node cluster.*--join {cluster.cluster_id}"):
        cluster.start("A")
