"""The refusals and the advice of `kvnode checkpoint`, `transfer-leader`, `config` and `upgrade`."""

import pytest

from kvnode import versions
from tests.support.cli.views import node_info
from tests.support.small_cluster import led_by


@pytest.mark.parametrize("command", ["checkpoint", "transfer-leader"])
def test_a_stopped_cluster_is_reported(tools, command):
    tools.cluster.crash(*"ABC")
    assert "no member is available" in tools.run(command, code=1)
    assert tools.waited_s == 0


# checkpoint


def test_a_checkpoint_succeeds_only_with_all_members(tools):
    tools.cluster.crash("C")
    output = tools.run("checkpoint", code=1)
    assert "C at host:3002: connection refused" in output
    assert output.count(" digest ") == 2
    tools.cluster.start("C")
    assert tools.run("checkpoint").count(" digest ") == 3


@pytest.mark.parametrize(("id", "reason"), [("A", "no reply from A"), ("C", "C at host:3002: connection refused")])
def test_a_crash_during_a_checkpoint_is_reported(tools, id, reason):
    tools.when_sent("BGSAVE", lambda: tools.cluster.crash(id))
    assert reason in tools.run("checkpoint", code=1)


@pytest.mark.parametrize("silent", ["B", "BC", "ABC"])
def test_the_others_are_compared_if_members_fall_silent_during_a_checkpoint(tools, silent):
    tools.when_sent("BGSAVE", lambda: tools.cluster.run(100) or tools.cluster.crash(*silent))
    output = tools.run("checkpoint", code=1)
    for id in "ABC":
        assert (f"{id} at {tools.address(id)}: " if id in silent else f"{id}  seq ") in output


def test_a_member_that_never_starts_its_checkpoint_is_reported(tools, monkeypatch):
    monkeypatch.setattr("kvnode.admin.checkpoint.START_TIMEOUT_S", 1)
    tools.cluster.partition("C")
    assert "C did not start a checkpoint within 1 s" in tools.run("checkpoint", code=1)


# transfer-leader


def test_leadership_goes_only_to_another_running_member(tools):
    tools.cluster.crash("C")
    assert "A is already the leader." in tools.refused("transfer-leader A", code=0)
    assert "'X' is not a member; the members are A, B, C" in tools.refused("transfer-leader X")
    assert "cannot transfer leadership" in tools.refused("transfer-leader C", code=1)
    assert "Transferred leadership from A to B." in tools.run("transfer-leader")
    assert tools.cluster.leaders == ["B"]


def test_a_frozen_follower_delays_a_transfer_only_briefly(tools):
    tools.frozen.add("C")
    assert "Transferred leadership from A to B." in tools.run("transfer-leader B")
    assert tools.waited_s < 3


def test_a_leader_that_answers_slowly_can_be_relieved(tools):
    tools.reply_s = 3
    tools.when_sent("FAILOVER", lambda: setattr(tools, "reply_s", 0))
    assert "Transferred leadership from A to B." in tools.run("transfer-leader B")


@pytest.mark.parametrize(
    ("timeout_s", "reason"),
    [(0.1, "timed out waiting for the new leader"), (10, "B did not take over, and A is the leader")],
)
def test_a_transfer_to_a_member_that_hangs_fails(tools, timeout_s, reason):
    tools.cluster.hold("B")
    assert reason in tools.run(f"transfer-leader B --timeout {timeout_s}", code=1)


# config


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ("maxmemory=1GiB", "give each name and its value as two words"),
        ("maxmemory 4", "add a unit: 4GiB"),
        ("timeout 5 maxmemory much", "maxmemory"),
    ],
)
def test_a_wrong_setting_is_refused(tools, words, reason):
    assert reason in tools.refused(f"config set {words}")


def test_a_change_warns_of_a_missing_member_and_of_refused_writes(tools):
    tools.cluster.client("A").ask("SET k v")
    tools.cluster.crash("C")
    output = tools.run("config set maxmemory 1B")
    assert "C is not listed: it does not answer" in output
    assert "the cluster accepts no writes now" in output
    assert "Writes are refused" in tools.run("status --writes", code=1)
    tools.run("config unset maxmemory")
    tools.run("status --writes")


# upgrade


@pytest.mark.parametrize(("command", "code"), [("config set maxmemory 1GiB", 1), ("user add app", 2)])
def test_settings_and_users_need_a_finished_upgrade(tools, command, code):
    tools.cluster = led_by("A", cluster_version_max=3)
    assert "held at 3 by A, B, C" in tools.refused("upgrade begin", code=0)
    advice = tools.refused(command, code)
    assert "need cluster version 4" in advice
    tools.follow(advice, "upgrade finish")
    tools.run(command)


def test_the_hold_stays_until_all_members_are_up(tools):
    old = versions.SUPPORTED - 1
    tools.cluster = led_by("A", cluster_version_max=old)
    advice = tools.run("upgrade begin")
    assert node_info(tools.cluster, "A").cluster_settings == ("cluster_version_max",)
    tools.cluster.crash("C")
    assert "C is down. The cluster version has not changed" in tools.refused("upgrade finish", code=1)
    tools.cluster.start("C")
    assert f"has risen from {old} to {versions.SUPPORTED}" in tools.follow(advice, "upgrade finish")
    assert "and is not held." in tools.refused("upgrade finish", code=0)
