"""Tests for the explanations that both status commands print."""

from kvclient import diagnosis
from kvclient.calls import NodeStatus
from kvclient.cli.output import Form, Output
from kvclient.cli.status import show
from tests.support.cli.views import view_of


def why_no_leader(members, has_leader):
    return diagnosis.why_no_leader(view_of(members).nodes, has_leader=has_leader)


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


def test_a_silent_leaders_function_is_named_with_its_kill():
    follower = {"node": "B", "leader": "A", "leader_running": "function"}
    for has_leader in (False, True):
        [line] = why_no_leader([follower], has_leader=has_leader)
        assert "`kvclient raw FUNCTION KILL`" in line
    assert why_no_leader([{"node": "A", "leader": "A"}, follower], has_leader=True) == []


def test_piped_output_warns_of_unprotected_queues_on_standard_error(capsys):
    show([NodeStatus("a:1", {"node": "A", "unprotected_queues": "emails"}, None)], Output(Form.RAW, has_color=False))
    table, warnings = capsys.readouterr()
    assert (len(table.splitlines()), "pops from emails" in warnings) == (2, True)
