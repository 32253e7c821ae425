"""Tests how the tools find the current members from outdated addresses."""

from __future__ import annotations

from typing import Any

import pytest

from kvclient.requests import Fields, parse_info
from kvnode.admin.current_members import current_members
from kvnode.admin.errors import NoAnswer
from kvnode.admin.routes import Routes
from kvnode.config.members import parse_member
from tests.support.small_cluster import Cluster, led_by

pytestmark = pytest.mark.system  # The nodes are asked in threads.


class Snapshot:
    """Answers with each running node's INFO raft. The port alone selects the node."""

    cluster_identity = ""

    def __init__(self, cluster: Cluster) -> None:
        self.routes = Routes()
        self.infos = {
            str(cluster.member(id).client_port): parse_info(cluster.client(id).ask("INFO raft"))
            for id, host in cluster.hosts.items()
            if host.node
        }

    def pinned_to(self, identity: str) -> Snapshot:
        return self

    def info(self, address: str, sections: str, timeout: float) -> Fields:
        if fields := self.infos.get(address.partition(":")[2]):
            return fields
        raise NoAnswer("connection refused")


def find(cluster: Cluster, *given: Any) -> Any:
    return current_members(Snapshot(cluster), given, 1)


def test_a_node_that_missed_its_removal_leads_to_the_current_members() -> None:
    cluster = led_by("A")
    cluster.add_member("D")
    for id in "ABD":
        cluster.partition(f"{id}>C C>{id}")
    cluster.remove_member("C")
    cluster.ask_to_add("E")
    view = find(cluster, "host:3002")
    assert (view.voters, view.learner, view.removed) == (("A", "B", "D"), "E", ("C",))
    assert view.members == tuple(map(cluster.member, "ABDE"))


def test_an_uncommitted_change_and_a_node_that_was_not_added_are_ignored() -> None:
    cluster = led_by("A")
    cluster.add_member("D")
    cluster.start_joiner("E")
    for id in "BCD":
        cluster.hold(f"A>{id}")
    cluster.client("A").send("MEMBER REMOVE C")
    cluster.run_until(lambda: cluster["A"].raft.is_changing_members)
    assert find(cluster, "host:3004", "host:3000").members == tuple(map(cluster.member, "ABCD"))


def test_given_addresses_never_replace_listed_ones() -> None:
    view = find(led_by("A"), "tunnel:3000", parse_member("B=proxy:3001"))
    assert [member.client_address for member in view.members] == ["host:3000", "host:3001", "host:3002"]


def test_there_is_no_view_if_no_node_answers() -> None:
    assert find(led_by("A"), "host:1") is None


def test_info_keeps_ids_of_only_digits():
    fields = parse_info(b"node:01\r\nleader:2\r\nvoters:2\r\nlearner:01\r\nterm:7\r\n")
    assert fields == {"node": "01", "leader": 2, "voters": "2", "learner": "01", "term": 7}
