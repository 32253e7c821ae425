"""Tests for MEMBER ADD and MEMBER REMOVE: what they change, and when they are refused."""

from __future__ import annotations

import pytest

from kvnode.node import events as ev
from kvnode.node.peers import wire
from kvnode.node.protocol.cluster import AdmissionTarget, MemberReply, MemberRequest, MembersTarget
from tests.support.node.clients import check_converged, codes, info, script
from tests.support.node.members import begin, hold_records, restart, voters, with_learner
from tests.support.small_cluster import Cluster, led_by


def refusal(cluster, request, at="A"):
    """Return the error for a request, which must leave the members unchanged."""
    before = cluster["A"].raft.membership
    reply = cluster.client(at).wait_for(request)
    assert cluster["A"].raft.membership == before
    assert isinstance(reply, str)
    return reply


def test_cluster_grows_from_one_member_and_outlives_its_founder():
    cluster = led_by("A", "A")
    assert cluster.client("A").ask("SET k v") == b"OK"
    for member in "BCD":
        cluster.add_member(member)
    cluster.remove_member("A")
    assert cluster.hosts["A"].is_removed
    for member in "BCD":
        assert voters(cluster, member) == "BCD"
        assert cluster.client(member).ask("GET k") == b"v"


def test_new_node_may_start_before_it_is_added():
    cluster = led_by("A")
    cluster.start_joiner("D")
    assert "kvnode member add" in str(cluster.hosts["D"].log_events)
    assert not cluster.log("D")
    assert cluster.ask_to_add("D", at="B") == b"OK"
    cluster.run_until(lambda: voters(cluster, "D") == "ABCD")


def test_repeated_requests_log_nothing():
    cluster = led_by("A")
    cluster.add_member("D")
    cluster.remove_member("C")
    log = cluster.log("A")
    assert cluster.ask_to_add("D", at="B") == cluster.ask_to_remove("C", at="D") == b"OK"
    assert cluster.log("A") == log


def test_change_gets_its_own_record_behind_an_open_batch():
    cluster = led_by("A")
    cluster.stop_disk(*"ABC")
    clients = [cluster.client("A").send("MEMBER REMOVE C")]
    while not cluster["A"].raft.is_changing_members:
        clients.append(cluster.client("A").send("MSET a 1 b 2"))
        had_open_batch = bool(cluster["A"].applier.evaluation.effects)
        cluster.run(2)
    assert had_open_batch
    cluster.start_disk(*"ABC")
    check_converged(cluster)
    assert all(client.take() == [b"OK"] for client in clients)


def test_dead_voter_blocks_the_promotion_until_it_is_removed():
    cluster = led_by("A")
    cluster.crash("C")
    assert cluster.ask_to_add("D") == b"OK"
    cluster.start_joiner("D")
    cluster.run(500)
    assert info(cluster, "D")["admission_waits_for"] == "C"
    assert info(cluster, "A")["why_not_promoted"].endswith("every voter, but C is down or unreachable")
    assert voters(cluster, "A") == "ABC"
    cluster.remove_member("C")
    cluster.run_until(lambda: voters(cluster, "D") == "ABD", 1000)


@pytest.mark.parametrize("ids", ["A", "ABC"])
def test_learner_that_never_arrives_costs_nothing_and_can_be_removed(ids):
    cluster = led_by("A", ids)
    restart(cluster, "A", join=cluster.cluster_id)
    cluster.elect("A")
    assert cluster.ask_to_add("D") == b"OK"
    cluster.crash(*ids[2:])
    restart(cluster, "A")
    assert cluster.client("A").wait_for("SET k v EX 100") == b"OK"
    cluster.run(1200)
    assert cluster.client("A").ask("GET k") == b"v"
    assert info(cluster, cluster.leader)["why_not_promoted"] == "D is down or unreachable"
    cluster.remove_member("D")
    assert cluster["A"].raft.members == tuple(ids)
    assert "D" not in cluster["A"].contacts.peers


# Refusals


@pytest.mark.parametrize("at", "AB")
def test_mistakes_are_refused_with_their_reason(at):
    cluster = led_by("A")
    for request, reason in {
        "ADD D": "expected ID=host:port",
        "ADD D=host": "has no port",
        "ADD D=host:99999": "invalid port",
        "ADD D=redis://host:4000": "has a scheme",
        "ADD D=höst:4000": "invalid host",
        "ADD D=host:4000,E=host:4001": "one member at a time",
        f"ADD D={'h.' * 400}h:4000": "too long",
        "ADD D=0.0.0.0:4000": "no other machine can connect",
        "ADD D=127.0.0.1:4000": "loopback",
        "ADD D=host:3001": "used twice",
        "ADD D=host:13001": "used twice",
        "ADD C=host:4000": "already a member",
        "REMOVE c": "not a member of the cluster (A, B, C)",
        "REMOVE C=host:3002": "not a member id",
        f"REMOVE {at}": "send this command to another member",
    }.items():
        reply = refusal(cluster, f"MEMBER {request}", at)
        assert reply.startswith("-ERR ")
        assert reason in reply


def test_members_do_not_change_in_a_transaction_or_a_script():
    cluster = led_by("A")
    client = cluster.client("A").send("MULTI", "MEMBER REMOVE C", "EXEC")
    client.send(script("return redis.call('MEMBER', 'REMOVE', 'C')"))
    cluster.run(200)
    assert codes(client.take()) == [b"OK", "-ERR", "-EXECABORT", "-ERR"]
    assert voters(cluster, "A") == "ABC"


def test_only_voter_cannot_be_removed():
    assert "only voter" in refusal(led_by("A", "A"), "MEMBER REMOVE A")


def test_cluster_size_is_limited(monkeypatch):
    monkeypatch.setattr("kvnode.config.members.MEMBERS_MAX", 3)
    assert "at most 3" in refusal(led_by("A"), "MEMBER ADD D=host:4000")


def test_second_change_is_refused_while_a_learner_joins():
    cluster = with_learner()
    for request in ("MEMBER ADD E=host:4000", "MEMBER REMOVE C"):
        assert refusal(cluster, request).startswith("-TRYAGAIN D is still joining")


def test_removed_id_is_never_reused():
    cluster = led_by("A")
    cluster.remove_member("C")
    cluster.add_member("D")
    assert "never reused" in refusal(cluster, "MEMBER ADD C=host:4000")


@pytest.mark.parametrize(
    ("fault", "reason"), [(Cluster.crash, "is down"), (Cluster.hold, "is down"), (Cluster.fill_disk, "has a full disk")]
)
def test_live_member_stays_while_another_is_unavailable(fault, reason):
    cluster = led_by("A", "ABCD")
    fault(cluster, "D")
    assert cluster.client("A").ask("SET k v") == b"OK"
    cluster.run(600)
    assert refusal(cluster, "MEMBER REMOVE B").startswith(f"-TRYAGAIN B is needed while D {reason}")
    assert cluster.ask_to_remove("D") == b"OK"


def test_removal_needs_an_available_quorum_afterwards():
    cluster = led_by("A")
    cluster.run(1000)
    cluster.crash("B", "C")
    client = begin(cluster, "A", "MEMBER REMOVE C")
    cluster.start("C")
    assert cluster.client("A").wait_for("SET k v") == b"OK"
    assert client.take() == ["-TRYAGAIN a quorum would be 2 of 2, but B is down or unreachable"]


def test_promotion_needs_an_available_quorum_afterwards():
    cluster = with_learner()
    cluster.crash("B", "C")
    cluster.hosts["D"].settings = {}
    restart(cluster, "D")
    cluster.run(200)
    assert voters(cluster, "A") == "ABC"
    assert info(cluster, "A")["why_not_promoted"].startswith("a quorum would be 3 of 4")


def test_lagging_learner_is_not_promoted():
    cluster = with_learner(catch_up_window_bytes=1000)
    cluster.hosts["D"].settings = {}
    restart(cluster, "D")
    cluster.stop_disk("D")
    assert cluster.client("A").ask(f"SET k {'v' * 2000}") == b"OK"
    cluster.run(200)
    assert info(cluster, "A")["why_not_promoted"] == "D is lagging behind the leader"
    cluster.start_disk("D")
    cluster.run_until(lambda: voters(cluster, "A") == "ABCD", 1000)


def test_change_is_refused_while_the_disks_are_full():
    cluster = led_by("A")
    cluster.fill_disk(*"ABC")
    begin(cluster, "A", "SET k v")
    assert "full" in refusal(cluster, "MEMBER ADD D=host:4000", "B")
    cluster.free_disk(*"ABC")
    cluster.run(500)
    cluster.add_member("D")


@pytest.mark.parametrize(("ids", "full"), [("AB", "B"), ("ABCD", "BC")])
def test_member_whose_full_disk_blocks_all_writes_can_be_removed(ids, full):
    cluster = led_by("A", ids)
    cluster.fill_disk(*full)
    begin(cluster, "A", "INCR n")
    assert "full" in cluster.client("A").wait_for("INCR n")
    cluster.remove_member("B")
    assert cluster.client("A").wait_for("INCR n") == 2
    restart(cluster, "A")
    assert cluster.client("A").wait_for("GET n") == b"2"


def test_full_member_is_not_removed_during_a_leadership_transfer():
    cluster = led_by("A", "AB")
    cluster.fill_disk("B")
    begin(cluster, "A", "INCR n")
    assert "full" in cluster.client("A").wait_for("INCR n")
    assert cluster["A"].raft.transfer() == "B"
    begin(cluster, "A", "MEMBER REMOVE B")
    cluster.run(200)
    assert cluster["A"].raft.membership.voters == ("A", "B")
    cluster.run(1500)
    assert cluster["A"].raft.membership.voters == ("A",)


def test_request_without_a_leader_is_not_applied():
    assert refusal(Cluster(down="BC", request_timeout_ms=200), "MEMBER REMOVE C").startswith("-CLUSTERDOWN")


def test_uncommitted_change_has_an_unknown_outcome():
    cluster = led_by("A", request_timeout_ms=300)
    hold_records(cluster, "A", "BC")
    assert codes([cluster.ask_to_add("D")]) == ["-UNKNOWN"]
    cluster.heal()
    assert cluster.ask_to_add("D") == b"OK"


def test_sent_request_has_an_unknown_outcome_if_its_node_reopens_its_log():
    cluster = led_by("A")
    cluster.hold("B>A")
    client = cluster.client("B")
    client.send("MEMBER REMOVE C")
    cluster.run(100)
    cluster.hosts["B"].post(ev.CHECKPOINT_RECEIVED, 1)
    cluster.run(100)
    assert codes(client.replies) == ["-UNKNOWN"]


def test_id_is_not_reported_as_removed_before_that_is_committed():
    cluster = led_by("A", request_timeout_ms=300)
    assert cluster.ask_to_add("D") == b"OK"
    hold_records(cluster, "A", "BC")
    begin(cluster, "A", "MEMBER REMOVE D")
    assert codes([cluster.ask_to_add("D")]) == ["-UNKNOWN"]


def test_logged_change_has_an_unknown_outcome_after_its_leader_steps_down():
    cluster = led_by("A")
    cluster.partition("A")
    client = cluster.client("A")
    client.send("MEMBER ADD D=host:4000")
    cluster.run_until(lambda: client.replies, 10_000)
    assert cluster["A"].raft.leading is None
    assert codes([client.replies.pop()]) == ["-UNKNOWN"]
    assert client.ask("PING") == b"PONG"


def test_one_copy_of_a_request_is_in_flight():
    """A second copy could succeed after the client was told that the first was refused."""
    cluster = led_by("A")
    cluster.hold("B>A")
    cluster.client("B").send("MEMBER REMOVE C")
    cluster.run(300)
    assert len(cluster.messages("B>A", MemberRequest)) == 1


def test_request_of_an_earlier_term_is_ignored():
    cluster = led_by("B")
    cluster.elect("A")
    cluster.inject("B", "A", MemberRequest(1, 1, "C", True))
    cluster.run(200)
    assert voters(cluster, "A") == "ABC"


def test_first_change_logs_the_current_addresses_and_ends_config_set_cluster():
    cluster = led_by("A")
    move = "CONFIG SET cluster A=host:3000,B=host:3001,C={}:3002".format
    assert cluster.client("A").ask(move("new")) == b"OK"
    assert cluster.ask_to_add("D") == b"OK"
    assert cluster["B"].raft.membership.addresses["C"] == "new:3002/13002"
    for member in "AB":
        assert "kvnode member replace" in refusal(cluster, move("newer"), member)
    assert [cluster[member].contacts.addresses()["C"].host for member in "AB"] == ["new", "host"]


# The cluster version


def test_nothing_new_is_sent_or_stored_below_version_3(monkeypatch):
    sent, encode = set(), wire.encode
    monkeypatch.setattr(wire, "encode", lambda message, *size: sent.add(type(message)) or encode(message, *size))
    cluster = led_by("A", cluster_version_max=2)
    for at in "AB":
        for request in ("MEMBER ADD D=host:4000", "MEMBER REMOVE C"):
            assert refusal(cluster, request, at).startswith("-TRYAGAIN this needs cluster version 3")
    restart(cluster, "C", wiped=True)
    cluster.run_until(lambda: cluster["C"].raft.may_vote)
    assert AdmissionTarget in sent
    assert not sent & {MembersTarget, MemberRequest, MemberReply}
    assert not any(host.log.identity.has_joined for host in cluster.hosts.values())


def test_learner_must_allow_version_3():
    cluster = with_learner()
    cluster.run(200)
    assert voters(cluster, "A") == "ABC"
    assert "remove its cluster_version_max" in info(cluster, "A")["why_not_promoted"]
