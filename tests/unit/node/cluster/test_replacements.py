"""MEMBER REPLACE, which the cluster finishes without the operator, and members that keep their first settings."""

import pytest

from kvnode import versions
from kvnode.config.members import generate_name
from kvnode.diagnosis.members import member_warnings
from kvnode.membership import Membership
from kvnode.node.protocol.cluster import MemberRequest
from tests.support.cli.views import view_of
from tests.support.node.clients import info
from tests.support.node.members import restart, voters, with_learner
from tests.support.node.secured import log_in, secured
from tests.support.small_cluster import Cluster, led_by


def ask(cluster, old, new, at="B"):
    return cluster.client(at).wait_for(f"MEMBER REPLACE {old} {new if '=' in new else cluster.member(new)}")


def history(cluster, at):
    return ["".join(Membership.parse(entry).voters) for entry in cluster.log(at) if entry[0] == "MEMBERS"]


@pytest.mark.parametrize("old", "AC")
def test_running_voter_stays_until_its_successor_votes_even_across_restarts(old):
    cluster = led_by("A")
    assert ask(cluster, old, "D") == ask(cluster, old, "D") == b"OK"
    cluster.crash(*"ABC")
    cluster.start(*"ABC")
    cluster.elect("A")
    cluster.start_joiner("D")
    cluster.run_until(lambda: cluster.hosts[old].is_removed)
    assert ask(cluster, old, "D") == b"OK"
    assert history(cluster, "D") == ["ABC", "ABCD", "ABCD".replace(old, "")]


def test_dead_voter_stays_until_nothing_else_keeps_its_successor_from_voting():
    cluster = led_by("A")
    assert ask(cluster, "C", "D") == b"OK"
    cluster.crash("C")
    cluster.run(1500)
    cluster.partition("B-D")
    cluster.start_joiner("D")
    cluster.run(1500)
    assert voters(cluster, "A") == "ABC"
    cluster.heal()
    cluster.run_until(lambda: voters(cluster, "A") == "ABD")


def test_running_voter_stays_if_its_successor_cannot_reach_it():
    cluster = led_by("A")
    assert ask(cluster, "C", "D") == b"OK"
    cluster.partition("C-D")
    cluster.start_joiner("D")
    cluster.run(1500)
    assert voters(cluster, "A") == "ABC"


@pytest.mark.parametrize("returns", [True, False])
def test_replaced_voter_stays_while_another_is_down(returns):
    cluster = with_learner()
    assert ask(cluster, "C", "D") == b"OK"
    cluster.crash("B")
    cluster.hosts["D"].settings = {}
    restart(cluster, "D")
    cluster.run(1500)
    assert voters(cluster, "A") == "ABCD"
    assert "C is still being replaced" in cluster.ask_to_add("E")
    cluster.start("B") if returns else cluster.remove_member("B")
    cluster.run(1000)
    assert voters(cluster, "A") == ("ABD" if returns else "ACD")


def test_replacement_of_a_dead_voter_outlasts_the_removal_of_another():
    cluster = led_by("A", "ABCDE")
    cluster.crash("D", "E")
    assert ask(cluster, "D", "F") == b"OK"
    cluster.start_joiner("F")
    cluster.remove_member("E")
    cluster.run_until(lambda: voters(cluster, "A") == "ABCF")


def test_removing_the_learner_cancels_the_replacement():
    cluster = led_by("A")
    assert ask(cluster, "C", "D") == b"OK"
    cluster.remove_member("D")
    cluster.run(500)
    assert (voters(cluster, "A"), info(cluster, "A")["leaving"]) == ("ABC", "")


def test_address_of_an_absent_learner_is_corrected():
    cluster = led_by("A")
    assert ask(cluster, "C", "D=typo:1") == ask(cluster, "D", "D") == b"OK"
    assert (cluster["B"].contacts.addresses()["D"], info(cluster, "A")["leaving"]) == (cluster.member("D"), "C")


def test_bad_replacements_change_nothing():
    cluster = with_learner()
    cluster.crash("C")
    before = cluster.log("A")
    for old, new, text in [
        ("C", "C=other:1", "C is already a member"),
        ("D", "D=other:1", "D is already a member"),
        ("C", "B", "B is already a voter"),
        ("X", "D", "'X' is not a voter"),
        ("C", "E", "D is still joining"),
        ("C=a:1", "E", "is not a member id"),
        ("C", "E=host", "has no port"),
    ]:
        assert text in ask(cluster, old, new)
    assert cluster.log("A") == before


@pytest.mark.parametrize(("rule", "code"), [("member|add", "-NOPERM"), ("member|remove", "-NOPERM"), ("get", "-ERR")])
def test_a_replacement_needs_the_rights_to_add_and_to_remove(rule, code):
    client = log_in(secured(f"user web on >web-pw +@all -{rule}\n".encode()), "A", "web")
    assert client.wait_for("MEMBER REPLACE X D=d:1").startswith(code)


def test_nothing_is_sent_or_logged_below_the_cluster_version():
    cluster = led_by("A", cluster_version_max=versions.REPLACEMENTS - 1)
    assert "needs cluster version 4" in ask(cluster, "C", "D")
    assert not cluster.messages("B>A", MemberRequest)
    cluster.inject("B", "A", MemberRequest(1, 1, "C D=d:1", False))
    cluster.run(200)
    assert not history(cluster, "A")


@pytest.mark.parametrize("more", [[b""], [b"D"], [b"X"], [b"A", b"A"]])
def test_only_one_voter_can_be_leaving(more):
    with pytest.raises(ValueError, match=r"only a voter|too many"):
        Membership.parse(["MEMBERS", 1, b"A=a:1", b"D=d:1", b"", *more])


@pytest.mark.parametrize(("founders", "is_warned"), [("A", True), ("ABC", False)])
def test_status_asks_for_join_only_on_a_sole_founder(founders, is_warned):
    cluster = Cluster(founders, cluster_name=generate_name())
    cluster.run_until(lambda: cluster.leaders)
    assert cluster.ask_to_add("D") == b"OK"
    warnings = member_warnings(view_of(info(cluster, id) for id in founders))
    assert any("set join" in line for line in warnings) == is_warned


def test_a_replacement_that_has_added_its_learner_is_not_refused_during_another_change():
    cluster = led_by("A", "ABCD")
    cluster.crash("D")
    cluster.run(2000)
    assert ask(cluster, "C", "E") == b"OK"
    cluster.stop_disk("B", "C")
    cluster.client("A").send("MEMBER REMOVE D")
    cluster.run(50)
    assert cluster["A"].raft.is_changing_members
    (client := cluster.client("B")).send(f"MEMBER REPLACE C {cluster.member('E')}")
    cluster.run(300)
    cluster.start_disk("B", "C")
    cluster.run_until(lambda: client.replies)
    assert client.replies == [b"OK"]
