"""`kvnode status --wait`, which takes the place of a pause after a start."""

import pytest

from tests.support.small_cluster import Cluster


def test_a_ready_cluster_needs_no_wait(tools):
    assert "3 of 3 members up" in tools.run("status --wait 60")
    assert tools.waited_s < 0.2


@pytest.mark.parametrize("ids", ["C", "A", "ABC"])
def test_it_waits_for_starting_members_and_their_election(tools, ids):
    tools.cluster.crash(*ids)
    tools.after_first_pause(lambda: tools.cluster.start(*ids))
    assert tools.run("status --wait 60").count(" ok\n") == 3
    assert 0 < tools.waited_s < 10


def test_it_waits_until_an_empty_member_votes(tools):
    tools.cluster.crash("C")
    tools.cluster.wipe("C")
    tools.after_first_pause(lambda: tools.cluster.start("C"))
    tools.run("status --wait 60")
    assert tools.cluster["C"].raft.may_vote


@pytest.mark.parametrize("fault", ["crash", "partition"])
def test_it_fails_if_a_member_stays_away(tools, fault):
    getattr(tools.cluster, fault)("C")
    tools.cluster.run(2000)
    tools.run("status")
    output = tools.run("status --wait 2", code=1)
    assert "the members are not all ok after 2 s" in output
    assert output.count(" ok\n") == 2
    assert 2 <= tools.waited_s < 4


def elect_without_a_commit(tools):
    """Found a cluster whose followers' replies are delayed after the election."""
    cluster = tools.cluster = Cluster(election_timeout_ms=20_000, election_timeout_max_ms=30_000)
    cluster.slow_disk(50, *"ABC")
    cluster.campaign("A")
    cluster.run_until(lambda: cluster.leaders)
    cluster.hold("B>A C>A")
    cluster.run(100)
    output = tools.run("status")
    assert output.count(" ok\n") == 3
    assert "Writes are refused: the leader A has not committed its first entry" in output


def test_it_waits_for_the_first_commit(tools):
    elect_without_a_commit(tools)
    tools.after_first_pause(lambda: tools.cluster.release("B>A C>A"))
    assert "Writes are" not in tools.run("status --wait 60")
    assert tools.cluster["A"].raft.leading.has_committed


def test_it_fails_without_the_first_commit(tools):
    elect_without_a_commit(tools)
    assert "the leader does not commit after 0 s" in tools.run("status --wait 0", code=1)


def test_it_does_not_wait_for_a_pause_of_the_clients(tools):
    assert tools.cluster.client("A").wait_for("CLIENT PAUSE 60000 WRITE") == b"OK"
    assert "Writes are waiting" in tools.run("status --wait 5")
