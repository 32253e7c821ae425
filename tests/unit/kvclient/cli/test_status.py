"""Tests for the explanations that both status commands print."""

from kvclient.cli.status import why_no_leader


def test_a_leader_that_has_followers_but_does_not_answer_is_named():
    followers = [{"node": "B", "leader": "A"}, {"node": "C", "leader": "A"}]
    assert why_no_leader(followers, has_leader=False) == [
        "A still has followers but did not answer. It may be running a script."
    ]
    assert why_no_leader([{"node": "A", "leader": "A"}, *followers], has_leader=True) == []


def test_only_voters_count_toward_a_lost_quorum():
    def wiped(ids, voters):
        shared = {"members": "A=a:1,B=b:1,C=c:1,D=d:1,E=e:1", "voters": voters, "state": "no vote", "last_seq": 1}
        return why_no_leader([{"node": id, **shared} for id in ids], has_leader=False)

    assert wiped("DE", "A,B,C,D") == []
    assert wiped("CD", "A,B,C,D")[0].startswith("Quorum is lost permanently")
