"""Tests for the explanations that both status commands print."""

from kvclient.cli.status import why_no_leader


def test_a_leader_that_has_followers_but_does_not_answer_is_named():
    followers = [{"node": "B", "leader": "A"}, {"node": "C", "leader": "A"}]
    assert why_no_leader(followers, has_leader=False) == [
        "A still has followers but did not answer. It may be running a script."
    ]
    assert why_no_leader([{"node": "A", "leader": "A"}, *followers], has_leader=True) == []
