"""Tests for handshakes from nodes that the receiver does not list: visitors, strangers and removed members."""

from __future__ import annotations

import pytest

from kvnode.net.frames import frame
from kvnode.node import events as ev
from kvnode.node.peers import contacts, links, wire
from tests.support.node.clients import check_converged
from tests.support.node.members import handshake, restart, voters
from tests.support.small_cluster import Cluster, led_by

OTHER_IDENTITY = "f" * 32


def answer_to(cluster, sender, **options):
    return handshake(cluster, sender, **options)[1]


def test_node_that_missed_a_change_elects_and_follows_the_new_member():
    cluster = led_by("A")
    cluster.partition("A-C")
    cluster.add_member("D")
    cluster.crash("A")
    assert voters(cluster, "C") == "ABC"
    assert cluster["C"].contacts.is_visitor("D")
    cluster.elect("D")
    assert cluster.client("C").wait_for("SET k v") == b"OK"
    assert not cluster["C"].contacts.is_visitor("D")
    check_converged(cluster)


def test_visitor_is_dialed_at_its_declared_address_until_it_has_left(monkeypatch):
    monkeypatch.setattr(contacts, "VISITOR_MS", 200)
    cluster = led_by("A")
    link_id, _ = handshake(cluster, "D")
    cluster.run(300)
    assert cluster["A"].contacts.addresses()["D"].peer_address == "elsewhere:14000"
    assert cluster["A"].raft.peers == ("B", "C")
    cluster.hosts["A"].post(ev.LINK_CLOSED, link_id)
    cluster.run(300)
    assert cluster["A"].contacts.peers == ("B", "C")


def test_handshake_does_not_move_a_member():
    cluster = led_by("A")
    cluster.crash("C")
    assert answer_to(cluster, "C") == "welcome"
    assert cluster["A"].contacts.addresses()["C"] == cluster.member("C")


def test_visitors_are_limited():
    cluster = led_by("A")
    answers = [answer_to(cluster, f"V{number}") for number in range(contacts.VISITORS_MAX + 1)]
    assert answers == ["welcome"] * contacts.VISITORS_MAX + [links.NOT_A_MEMBER]


def test_visitor_needs_the_cluster_identity():
    cluster = led_by("A")
    assert answer_to(cluster, "D", identity=OTHER_IDENTITY) == links.ANOTHER_IDENTITY
    assert answer_to(cluster, "D", identity="") == links.NOT_A_MEMBER
    assert "D" not in cluster["A"].contacts.peers


def test_empty_node_trusts_only_the_identity_of_a_configured_member():
    cluster = led_by("A")
    cluster.partition("C")
    restart(cluster, "C", wiped=True)
    assert "lists no running member" in answer_to(cluster, "D", at="C")
    cluster.reconnect("B-C")
    assert not cluster["C"].compatibility.identity
    assert answer_to(cluster, "D", at="C", identity=OTHER_IDENTITY) != "welcome"
    assert answer_to(cluster, "D", at="C") == "welcome"


def test_learner_finds_the_leader_through_a_member_that_was_empty_at_their_handshake():
    cluster = led_by("A")
    cluster.elect("B")
    assert cluster.ask_to_add("D") == b"OK"
    cluster.partition("A")
    restart(cluster, "A", wiped=True, knows="ABCD", join=cluster.cluster_id)
    cluster.start_joiner("D", knows="A")
    cluster.reconnect("A-D")
    assert "A" in cluster["D"].raft.links
    answer_to(cluster, "A", at="D", identity=OTHER_IDENTITY)  # Another process with the id of A vouches for nobody.
    assert "lists no running member" in answer_to(cluster, "E", at="D", identity=OTHER_IDENTITY)
    cluster.heal()
    cluster.run_until(lambda: cluster["D"].raft.may_vote, 10_000)


def test_malformed_visitor_is_refused():
    cluster = led_by("A")
    for address in (None, 1, b"D=h:1", ["D=h:1"], "", "D", "D=h", "E=h:1", "D=h:1,E=h:2", "D=[::1%é]:1", "D=h\n:1"):
        assert answer_to(cluster, "D", address=address) == links.NOT_A_MEMBER, address
    for sender in (None, 1, b"D", ["D"], "A", " D", "tool 1"):
        assert answer_to(cluster, sender) == links.NOT_A_MEMBER, sender
    assert cluster["A"].contacts.peers == ("B", "C")


def test_certificate_must_name_the_visitor():
    cluster = led_by("A")
    assert answer_to(cluster, "D", certificate="B").startswith(links.WRONG_CERTIFICATE)
    assert "D" not in cluster["A"].contacts.peers
    assert answer_to(cluster, "D", certificate="D") == "welcome"


def test_certificate_of_a_removed_member_reads_no_records():
    cluster = led_by("A")
    cluster.remove_member("C")
    for at in "AB":
        assert answer_to(cluster, "C", at=at, certificate="C") == links.REMOVED
        assert answer_to(cluster, "", at=at, certificate="C").startswith(links.WRONG_CERTIFICATE)


def test_removal_closes_the_tool_connections_with_that_certificate():
    cluster = led_by("A")
    opened = {member: handshake(cluster, "", certificate=member) for member in "BC"}
    assert {answer for _, answer in opened.values()} == {"welcome"}
    cluster.remove_member("C")
    still_open = {link.id for link in cluster["A"].peers.links.accepted.values()}
    assert [member for member, (link_id, _) in opened.items() if link_id in still_open] == ["B"]


def test_member_of_another_cluster_is_not_told_that_it_was_removed():
    cluster = led_by("A")
    cluster.remove_member("C")
    assert answer_to(cluster, "C", identity=OTHER_IDENTITY) == links.ANOTHER_IDENTITY


@pytest.mark.parametrize("has_identity", [False, True])
def test_voter_believes_its_removal_only_if_the_peer_could_check_its_identity(has_identity):
    host = (led_by("A") if has_identity else Cluster()).hosts["C"]
    link_id = host.next_id()
    host.post(ev.LINK_DIALED, link_id, "A", wire.CONTROL, "host:13000")
    host.post(ev.LINK_BYTES, link_id, frame(["refused", links.REMOVED]))
    host.turn()
    assert host.is_removed == has_identity
