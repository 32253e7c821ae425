"""The refusals and the advice of `kvnode member` and `kvnode replace-member`."""

import json
from dataclasses import replace

import pytest

from kvnode import versions
from tests.support.node.members import restart, voters
from tests.support.node.secured import load_users
from tests.support.small_cluster import led_by

ADD = "member add D=host:3003"
REPLACE = "member replace C D=host:3003"
BRIEFLY = "--timeout 0.1"
MOVED = "--cluster A=host:3000,B=host:3001,C=new:3002"


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ("add B=host:3003", "B is already a member, at host:3001"),
        ("add D=host:3001", "host:3001"),
        ("add D=typo.invalid:3003", "cannot resolve typo.invalid"),
        ("add D=host:3003 --host alias", "--host needs the directory that `kvnode init` wrote"),
        ("replace C C=host:3003", "the new machine needs a new id"),
        ("replace C B=host:3001", "B is already a voter, so this would leave 2 voters"),
        ("replace X D=host:3003", "'X' is not a member of the cluster (A, B, C)"),
        ("remove X", "'X' is not a member of the cluster (A, B, C)"),
        ("remove C=host:3002", "give only the id"),
    ],
)
def test_a_wrong_id_or_address_is_refused_at_once(tools, command, reason):
    assert reason in tools.refused(f"member {command}")
    assert tools.waited_s == 0


@pytest.mark.parametrize(
    ("command", "version"), [("member remove C", versions.MEMBERSHIP), (f"{REPLACE} --no-wait", versions.REPLACEMENTS)]
)
def test_an_old_cluster_is_upgraded_first(tools, command, version):
    tools.cluster = led_by("A", cluster_version_max=version - 1)
    advice = tools.refused(command)
    assert f"needs cluster version {version}" in advice
    tools.follow(advice, "upgrade finish")
    tools.run(command)


# Adding


def test_nothing_changes_until_the_new_node_answers(tools):
    assert f"--join {tools.cluster.cluster_id}" in tools.refused(f"{ADD} --prepare", code=0)
    assert "timed out: D is not added until it answers at host:3003" in tools.refused(f"{ADD} {BRIEFLY}", code=1)
    tools.after_first_pause(lambda: tools.cluster.start_joiner("D"))
    assert "D has caught up and votes." in tools.run(ADD)
    assert voters(tools.cluster, "A") == "ABCD"


def test_a_wrong_node_at_the_new_address_is_refused(tools):
    host = tools.cluster.start_joiner("D", cluster_version_max=versions.MEMBERSHIP - 1)
    assert "is D, not E; check the address" in tools.refused("member add E=host:3003")
    assert "remove its cluster_version_max" in tools.refused(ADD)
    host.settings.clear()
    restart(tools.cluster, "D", wiped=True, join="f" * 32)
    assert f"with an empty data directory and --join {tools.cluster.cluster_id}" in tools.refused(ADD)
    restart(tools.cluster, "D", wiped=True, join=tools.cluster.cluster_id)
    assert "has the peer address host:13003, not host:4000" in tools.refused(f"{ADD}/4000")
    load_users(tools.cluster, b"user default off", "D")
    assert "does not have this cluster's users and TLS settings" in tools.refused(ADD)
    load_users(tools.cluster, b"", "D")
    assert "Voters: A, B, C, D." in tools.run(ADD)


def test_a_single_node_gets_join_before_a_second_member(tools):
    cluster = tools.cluster = led_by("A", "A")
    assert "A is the only voter" in tools.refused("member remove A")
    assert f"restart it with --join {cluster.cluster_id}" in tools.refused("member add B=host:3001")
    cluster.start_joiner("B")
    restart(cluster, "A", join=cluster.cluster_id)
    assert "the cluster has two voters" in tools.run("member add B=host:3001")


def test_a_dead_voter_is_removed_before_a_member_is_added(tools):
    tools.cluster.crash("C")
    tools.cluster.start_joiner("D")
    advice = tools.refused(f"{ADD} {BRIEFLY}", code=1)
    assert "the leader cannot reach C" in advice
    tools.follow(advice, "member remove C")
    assert "Voters: A, B, D." in tools.run(ADD)


@pytest.mark.parametrize(
    ("action", "reason"), [("add", "D is still joining"), ("replace C", "D already replaces C")], ids=["add", "replace"]
)
def test_a_learner_is_removed_before_the_next_one_is_added(tools, action, reason):
    tools.run(f"member {action} D=host:3003 --no-wait")
    command = f"member {action} E=host:3004 --no-wait {BRIEFLY}"
    advice = tools.refused(command, code=1)
    assert reason in advice
    tools.follow(advice, "member remove D")
    assert "Added E as a learner" in tools.run(command)


def test_the_start_command_has_no_flags_for_the_settings_in_the_log(tools):
    tools.run("config set lease_reads 1 cache_databases 15")
    assert "use `kvnode config set`" in tools.cluster.client("A").ask("CONFIG SET lease-reads 0")
    command = tools.run(f"{ADD} --no-wait").partition("kvnode start")[2]
    assert ("--join" in command, "--lease-reads" in command, "--cache" in command) == (True, False, False)


def test_the_address_of_an_absent_learner_is_corrected(tools):
    assert "Once D votes, update the address lists" in tools.run("member add D=host:4000 --no-wait")
    advice = tools.refused(f"member add D=host:4000 {BRIEFLY}", code=1)
    assert "start it, or cancel with `kvnode member remove D`" in advice
    tools.run(f"{ADD} --no-wait")
    learner = json.loads(tools.run("member list --json"))["members"][-1]
    assert (learner["address"], learner["role"], learner["alive"]) == ("host:3003", "learner", False)


def test_a_learner_that_is_partitioned_votes_once_the_network_works(tools):
    tools.cluster.start_joiner("D")
    tools.cluster.partition("D")
    assert "can reach each other's peer ports" in tools.run(f"{ADD} {BRIEFLY}", code=1)
    tools.cluster.heal()
    assert "Voters: A, B, C, D." in tools.run(ADD)


def test_a_learner_votes_once_a_dead_voter_is_removed(tools, monkeypatch):
    monkeypatch.setattr("kvnode.admin.members.changes.PATIENCE_S", 0.5)
    tools.run(f"{ADD} --no-wait")
    tools.cluster.crash("C")
    tools.cluster.start_joiner("D")
    tools.follow(tools.refused(ADD, code=1), "member remove C")
    assert "Voters: A, B, D." in tools.run(ADD)


def test_the_wait_ends_if_someone_removes_the_learner(tools):
    tools.run(f"{ADD} --no-wait")
    tools.after_first_pause(lambda: tools.cluster.remove_member("D"))
    assert "D was removed before it became a voter" in tools.run(ADD, code=1)


# Replacing and removing


@pytest.mark.parametrize("dead", ["", "C"], ids=["running", "dead"])
def test_a_replacement_can_be_repeated(tools, dead):
    tools.cluster.crash(*dead)
    tools.cluster.start_joiner("D")
    assert "Removed C." in tools.run(REPLACE)
    assert "Voters: A, B, D." in tools.refused(REPLACE, code=0)


def test_a_member_is_stopped_before_another_takes_its_address(tools):
    command = f"member replace C D=host:3002 --no-wait {BRIEFLY}"
    assert "C is still running at that address; stop it first" in tools.refused(command, code=1)
    tools.cluster.crash("C")
    assert "Added D as a learner" in tools.run(command)


def test_a_removed_id_is_gone_for_good(tools):
    assert "Removed A." in tools.run("member remove A")
    assert "Removed ids: A" in tools.run("member list")
    assert "A is already removed." in tools.refused("member remove A", code=0)
    assert "an id is never reused" in tools.refused("member add A=host:3000")


def test_a_member_is_not_removed_through_its_own_tunnel(tools):
    tools.hidden.update("ABC")
    advice = tools.refused(f"member remove C --node {tools.tunnel('tunnel:1', 'C')}")
    assert "pass --node for a member that stays" in advice
    assert "Removed C." in tools.run(f"member remove C --node {tools.tunnel('tunnel:2', 'B')}")


# replace-member


@pytest.mark.parametrize(
    ("arguments", "code", "reason"),
    [
        (f"X {MOVED}", 2, "'X' is not a member of the cluster (A, B, C)"),
        ("C --node host:3000", 2, "--node must name the new machine of C, but host:3000 is A"),
        ("C --node new:3002", 1, "new:3002: connection refused. Nothing was changed."),
        (f"C {MOVED}", 1, "C at new:3002: connection refused. Nothing was changed."),
        ("C --cluster A=host:3000,C=host:3002", 1, "belongs to a cluster with other members"),
        ("C --cluster A=host:3001,B=host:3000,C=host:3002", 1, "the node at host:3001 is B, not A"),
    ],
)
def test_replace_member_checks_its_arguments_against_the_nodes(tools, arguments, code, reason):
    assert reason in tools.refused(f"replace-member {arguments} {BRIEFLY}", code)


def test_replace_member_moves_only_a_dead_member_to_an_empty_directory(tools):
    cluster, command = tools.cluster, f"replace-member C {MOVED}"
    tools.tunnel("new:3002", "C")
    assert "pass C too if it is being replaced" in tools.refused(f"replace-member B {MOVED}", code=1)
    assert "C is not dead: A is connected to it" in tools.refused(command, code=1)
    cluster.partition("C")
    assert "is already a voter; start it with an empty directory" in tools.refused(command, code=1)
    cluster.hosts["C"].members = *cluster.members[:2], replace(cluster.member("C"), host="new", peer_host="new")
    restart(cluster, "C", wiped=True)
    assert "Run the command again to keep waiting" in tools.run(f"{command} {BRIEFLY}", code=1)
    cluster.heal()
    assert "C at new:3002 has caught up and votes." in tools.run(command)


def test_replace_member_refuses_a_cluster_whose_members_have_changed(tools):
    tools.cluster.ask_to_add("D")
    assert "run `kvnode member replace C NEW_ID=HOST:PORT`" in tools.refused(f"replace-member C {MOVED}")
