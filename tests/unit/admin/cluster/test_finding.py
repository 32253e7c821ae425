"""How the commands find the members and the leader, and what they do about strangers and denials."""

import json
from pathlib import Path

import pytest

from kvnode import versions
from tests.support.cli.views import node_info
from tests.support.node.secured import load_users
from tests.support.small_cluster import led_by

MEMBERS = "A=host:3000,B=host:3001,C=host:3002"
HEALTHY = "A is the leader; 3 of 3 members up."
USERS = b"user default off\nuser admin on >secret ~* &* +@all\nuser reader on >secret ~* +get"
COMMANDS = [
    "status",
    "checkpoint",
    "transfer-leader B",
    "member list",
    "member remove B",
    "member add D=host:3003 --no-wait",
    "config set maxmemory 1GiB",
    "upgrade begin",
    "user add app",
    "client-config rq",
    "backup file",
]


def listed(tools, options=""):
    return "".join(each["id"] for each in json.loads(tools.run(f"status --json {options}"))["members"])


# Seeds


@pytest.mark.parametrize(
    "options", ["", "--node host:3001", "--node redis://host:3002", f"--cluster {MEMBERS}", "--config kvnode.toml"]
)
def test_each_kind_of_seed_leads_to_the_current_members(tools, options):
    Path("kvnode.toml").write_text(f'cluster = "{MEMBERS}"')
    assert HEALTHY in tools.run(f"status {options}")
    tools.cluster.add_member("D")
    tools.cluster.remove_member("A")
    assert listed(tools, options) == "BCD"


def test_several_nodes_are_a_selection(tools):
    output = tools.run("status --node host:3001 --node host:3002")
    assert "A is the leader; 2 of 2 members up." in output
    assert "The cluster also has A. To query all members, pass one address to --node." in output


def test_a_wrong_address_in_the_member_list_is_reported(tools):
    output = tools.run("status --cluster A=host:3000,B=host:3001,C=host:4000")
    assert "C answers at host:3002, not at host:4000; update the member list" in output
    assert HEALTHY in output


def test_swapped_ids_are_not_taken_for_stopped_nodes(tools):
    assert "Correct the ids in the member list" in tools.run("status --cluster A=host:3001,B=host:3000", code=1)


def test_a_node_that_was_not_added_is_no_member(tools):
    tools.cluster.start_joiner("D", knows="D")
    assert "it has not joined a cluster yet" in tools.run("member list --node host:3003", code=1)


def test_status_names_silent_members(tools):
    tools.cluster.crash("C")
    assert "2 of 3 members up.\nC at host:3002: connection refused" in tools.run("status")
    tools.cluster.crash("A")
    assert "There is no leader; 1 of 3 members up." in tools.run("status", code=1)
    tools.cluster.crash("B")
    assert "Start the nodes with `kvnode start`" in tools.run("status", code=1)


# Tunnels and load balancers


@pytest.mark.parametrize("fault", ["hidden", "frozen"])
def test_a_member_that_only_this_machine_cannot_reach_is_asked_through_another(tools, fault):
    getattr(tools, fault).add("A")
    output = tools.run("status --timeout 0.1")
    assert HEALTHY in output
    assert "A answered through B." in output


@pytest.mark.parametrize("ids", ["C", "CA"], ids=["tunnel", "balancer"])
def test_one_entrance_is_enough_for_every_command(tools, monkeypatch, ids):
    tools.hidden.update("ABC")
    monkeypatch.setenv("KVCLIENT_NODES", tools.tunnel("entrance:1", ids))
    assert HEALTHY in tools.run("status")
    for command in COMMANDS:
        tools.run(command)
    node = node_info(tools.cluster, "C")
    assert (node.voters, node.learner, node.maxmemory_bytes) == (("A", "C"), "D", 1 << 30)


def test_without_relays_the_leader_moves_to_the_tunnel(tools, monkeypatch):
    tools.cluster = led_by("A", cluster_version_max=versions.RELAYS - 1)
    tools.hidden.update("ABC")
    monkeypatch.setenv("KVCLIENT_NODES", tools.tunnel("tunnel:1", "B"))
    assert HEALTHY in tools.run("status")
    advice = tools.refused("member remove C", code=1)
    assert "this machine cannot query the leader A" in advice
    assert tools.waited_s == 0
    tools.follow(advice, "transfer-leader B")
    assert "Removed C." in tools.run("member remove C")


def test_behind_a_tunnel_another_cluster_may_have_the_listed_addresses(tools, other):
    for id in "ABC":
        tools.tunnel(tools.address(id), id, other)
    tools.run(f"config set maxmemory 1GiB --node {tools.tunnel('tunnel:1', 'B')}")
    assert [node_info(each, "A").maxmemory_bytes for each in (tools.cluster, other)] == [1 << 30, 0]


# A deposed leader


@pytest.fixture
def _deposed(tools):
    """A still claims to lead, and is the first seed."""
    tools.cluster.hold("A")
    tools.cluster.elect("B")
    assert tools.cluster.leaders == ["A", "B"]


@pytest.mark.usefixtures("_deposed")
def test_a_deposed_leader_is_not_reported_as_the_leader(tools):
    report = json.loads(tools.run("status --json --node host:3000"))
    assert (report["leader"], report["members"][0]["state"]) == ("B", "not following")
    tools.cluster.crash("B")
    assert json.loads(tools.run("status --json --timeout 0.01", code=1))["leader"] is None
    assert tools.cluster.leaders == ["A"]


@pytest.mark.usefixtures("_deposed")
@pytest.mark.parametrize(
    ("command", "word"),
    [
        ("config set maxmemory 1GiB", b"CLUSTERSET"),
        ("member remove A", b"REMOVE"),
        ("transfer-leader C", b"FAILOVER"),
        ("user add app", b"SETUSER"),
    ],
)
def test_a_deposed_leader_gets_no_change(tools, command, word):
    sent = []
    tools.on_send = lambda id, data: sent.append((id, data))
    tools.run(command)
    assert {id for id, data in sent if word in data} == {"B"}


def test_a_cut_off_candidate_does_not_hide_the_leader(tools):
    tools.cluster.partition("C")
    tools.cluster.campaign("C")
    assert HEALTHY in tools.run("status")
    assert "Removed C." in tools.run("member remove C")


# Strangers


@pytest.mark.parametrize("command", COMMANDS)
def test_a_stranger_among_the_seeds_stops_every_command_at_once(tools, other, command):
    tools.tunnel("host:3000", "A", other)
    before = other.log("C")
    code = 1 if command.startswith(("status", "checkpoint", "transfer-leader")) else 2
    assert "belongs to another cluster" in tools.refused(command, code)
    assert (tools.waited_s, other.log("C")) == (0, before)


def test_a_pin_refuses_a_whole_cluster(tools, monkeypatch):
    monkeypatch.setenv("KVCLIENT_CLUSTER_IDENTITY", "f" * 32)
    assert "only nodes of another cluster answered" in tools.run("status", code=1)
    assert "clear KVCLIENT_CLUSTER_IDENTITY" in tools.refused("member remove C")
    assert "clear KVCLIENT_CLUSTER_IDENTITY" in tools.refused("backup file --node host:3000")
    monkeypatch.delenv("KVCLIENT_CLUSTER_IDENTITY")
    assert "Removed C." in tools.run("member remove C")


def test_a_member_whose_address_a_stranger_has_taken_can_be_removed(tools, other):
    tools.cluster.crash("C")
    tools.tunnel("host:3002", "C", other)
    assert "A is the leader; 2 of 3 members up." in tools.run("status", code=1)
    assert "name one member with --node" in tools.refused("member remove C")
    assert "host:3002: belongs to another cluster" in tools.refused("member remove B --node host:3000")
    assert "Removed C." in tools.run("member remove C --node host:3000")
    assert node_info(other, "C").voters == ("A", "B", "C")


def test_a_node_of_a_cluster_without_an_identity_does_not_stand_in_for_a_member(tools, monkeypatch):
    old = led_by("Z", "BYZ", cluster_version_max=versions.IDENTITIES - 1)
    old.elect("B")
    monkeypatch.setenv("KVCLIENT_NODES", f"host:3000,{tools.tunnel('outdated:1', 'B', old)}")
    assert HEALTHY in tools.run("status")
    assert "Transferred leadership from A to B." in tools.run("transfer-leader B")


# Denials


@pytest.mark.parametrize("command", COMMANDS)
def test_a_denial_stops_every_command_at_once_and_names_the_option_for_the_password(tools, command):
    load_users(tools.cluster, USERS)
    option = "--login-password-file" if command.startswith("user") else "--password-file"
    assert f"pass {option} or --ask-password" in tools.refused(command)
    assert tools.waited_s == 0
    Path("password").write_text("secret")
    tools.run(f"{command} --user admin {option} password")


@pytest.mark.parametrize(
    ("user", "advice"), [("nobody", "Check --user and --password-file"), ("reader", "pass another --user")]
)
def test_a_wrong_user_is_explained(tools, user, advice):
    load_users(tools.cluster, USERS)
    Path("password").write_text("secret")
    assert advice in tools.refused(f"status --user {user} --password-file password")


def test_the_followers_name_a_leader_that_denies_access(tools):
    load_users(tools.cluster, USERS, "A")
    assert "A is the leader; 2 of 3 members up, and no access to 1 more." in tools.run("status")


def test_a_change_reports_that_only_the_leader_denies_access(tools):
    load_users(tools.cluster, USERS, "A")
    assert "pass --password-file" in tools.refused("config set maxmemory 1GiB")
