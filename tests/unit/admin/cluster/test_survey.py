"""Tests how the tools find the current members from outdated addresses."""

from __future__ import annotations

from kvclient.requests import parse_info
from kvnode.admin.cluster.survey import members_of, survey


def ask(tools, *addresses):
    return survey(tools.connector(), addresses, 1)


def test_a_node_that_missed_its_removal_leads_to_the_current_members(tools):
    cluster = tools.cluster
    cluster.add_member("D")
    for id in "ABD":
        cluster.partition(f"{id}>C C>{id}")
    cluster.remove_member("C")
    cluster.ask_to_add("E")
    roster = ask(tools, "host:3002").roster
    assert (roster.voters, roster.learner, roster.removed) == (("A", "B", "D"), "E", ("C",))
    assert members_of(roster) == tuple(map(cluster.member, "ABDE"))


def test_an_uncommitted_change_and_a_node_that_was_not_added_are_ignored(tools):
    cluster = tools.cluster
    cluster.add_member("D")
    cluster.start_joiner("E")
    for id in "BCD":
        cluster.hold(f"A>{id}")
    cluster.client("A").send("MEMBER REMOVE C")
    cluster.run_until(lambda: cluster["A"].raft.is_changing_members)
    assert members_of(ask(tools, "host:3004", "host:3000").roster) == tuple(map(cluster.member, "ABCD"))


def test_given_addresses_never_replace_listed_ones(tools):
    view = ask(tools, tools.tunnel("tunnel:3000", "A"), tools.tunnel("proxy:3001", "B"))
    assert [each.address for each in view.answers] == ["host:3000", "host:3001", "host:3002"]


def test_there_is_no_roster_if_no_node_answers(tools):
    assert ask(tools, "host:1").roster.addresses == {}


def test_info_keeps_ids_of_only_digits():
    fields = parse_info(b"node:01\r\nleader:2\r\nvoters:2\r\nlearner:01\r\nterm:7\r\n")
    assert fields == {"node": "01", "leader": 2, "voters": "2", "learner": "01", "term": 7}
