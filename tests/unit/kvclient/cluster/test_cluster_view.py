"""How a ClusterView decides on the leader and the members."""

from itertools import permutations

import pytest

from kvclient.cluster.node_info import NodeInfo, newest_roster
from kvclient.cluster.view import Answer, ClusterView


def answer(id, **fields):
    common = {"node": id, "term": 1, "commit_seq": 9, "cluster_identity": "ours", "members": "A=A:1,B=B:1,C=C:1"}
    return Answer(f"{id}:1", NodeInfo.of(common | fields))


def leader(id, **fields):
    return answer(id, role="leader", leader=id, **fields)


@pytest.fixture(params=[{}, {"pinned": "ours"}, {"by_majority": True}], ids=["first", "pinned", "majority"])
def with_stranger(request):
    stranger = leader("X", term=9, cluster_identity="theirs", members="X=X:1", members_seq=9)
    return ClusterView.of([leader("A"), answer("B", leader="A"), stranger], **request.param)


def test_a_stranger_is_reported(with_stranger):
    assert (with_stranger.identity, list(with_stranger.strangers)) == ("ours", ["X:1"])


def test_the_term_of_a_stranger_is_not_used(with_stranger):
    assert with_stranger.leader.node == "A"


def test_the_members_of_a_stranger_are_not_used(with_stranger):
    assert with_stranger.roster.voters == ("A", "B", "C")


def test_the_highest_term_decides_in_any_order():
    for answers in permutations([leader("A"), leader("B", term=2), answer("C", term=2, leader="B")]):
        assert ClusterView.of(answers).leader.node == "B"


def test_a_follower_with_a_higher_term_refutes_a_leader():
    view = ClusterView.of([leader("A"), answer("C", term=2, leader="B")])
    assert (view.leader, view.named_leader) == (None, "B")


def test_a_candidate_refutes_a_leader_only_if_no_quorum_follows_that():
    answers = [leader("A"), answer("C", term=2, role="candidate")]
    assert ClusterView.of(answers).leader is None
    assert ClusterView.of([*answers, answer("B", leader="A")]).leader.node == "A"


def test_the_members_of_a_loading_node_are_not_used():
    loading = NodeInfo.of({"node": "B", "members": "B=B:1,X=X:1"})
    assert newest_roster([loading, answer("A", members_seq=10).info]).voters == ("A", "B", "C")


def test_the_term_of_an_incompatible_node_is_not_used():
    assert ClusterView.of([answer("C", term=9, incompatible_members="A,B"), leader("A")]).leader.node == "A"
