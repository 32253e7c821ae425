"""Tests the table in kvnode/admin/cluster/retrying.py, in its order. test_finding.py tests the last row."""

import pytest

from kvclient.errors import from_reply
from kvclient.replies import ErrorReply
from kvnode.admin.cluster.retrying import PATIENCE_S, POLL_S, Retrier
from kvnode.admin.errors import NotYet
from tests.support.cli.views import node_info
from tests.support.cli.virtual_tools import SkippingClock
from tests.support.node.members import begin, hold_records, voters

CHANGE = "config set maxmemory 1GiB"


def check_change_is_retried(tools):
    assert "The change is committed" in tools.run(CHANGE)
    assert tools.waited_s > 0
    assert node_info(tools.cluster, "B").maxmemory_bytes == 1 << 30


def test_a_change_waits_for_an_election(tools):
    tools.cluster.crash("A")
    check_change_is_retried(tools)


@pytest.mark.parametrize(("command", "limit_s"), [(CHANGE, PATIENCE_S), ("member remove A --timeout 3", 3)])
def test_the_wait_for_a_leader_ends_with_the_patience_or_the_timeout(tools, command, limit_s):
    tools.cluster.crash("A", "B")
    assert "the change needs a leader, and there is none" in tools.refused(command, code=1)
    assert tools.waited_s == pytest.approx(limit_s, abs=2 * POLL_S)


def test_a_change_waits_for_a_change_of_members(tools):
    hold_records(tools.cluster, "A", "BC")
    begin(tools.cluster, "A", "MEMBER ADD D=host:3003")
    tools.after_first_pause(tools.cluster.heal)
    check_change_is_retried(tools)


def test_members_that_refuse_connections_from_the_start_are_not_retried(tools):
    tools.hidden.update("ABC")
    assert "no member is available: host:3000: connection refused" in tools.refused(CHANGE, code=1)
    assert tools.waited_s == 0


def test_a_member_that_times_out_from_the_start_is_retried(tools):
    tools.hidden.update("BC")
    tools.frozen.add("A")
    tools.after_first_pause(tools.frozen.clear)
    check_change_is_retried(tools)


def test_members_that_fall_silent_are_retried(tools):
    tools.when_sent("CLUSTERSET", lambda: tools.cluster.crash(*"ABC"))
    tools.after_first_pause(lambda: tools.cluster.start(*"ABC"))
    check_change_is_retried(tools)


@pytest.mark.parametrize("code", ["TRYAGAIN", "LOADING", "CLUSTERDOWN", "MISCONF"])
def test_a_passing_error_is_retried_until_the_patience_ends(code):
    def send():
        raise from_reply(ErrorReply(f"{code} not now"))

    clock = SkippingClock()
    with pytest.raises(NotYet, match=r"the change is not confirmed .*not now"):
        Retrier(clock).commit(send)
    assert clock.now_s() == pytest.approx(PATIENCE_S, abs=2 * POLL_S)


def test_a_change_that_the_leader_postpones_is_repeated(tools):
    tools.cluster.crash("C")
    tools.after_first_pause(lambda: tools.cluster.start("C"))
    assert "Removed B." in tools.run("member remove B")
    assert tools.waited_s > 0
    assert voters(tools.cluster, "A") == "AC"


def test_a_change_without_a_reply_goes_to_the_next_leader(tools):
    tools.when_sent("CLUSTERSET", lambda: tools.cluster.crash("A"))
    check_change_is_retried(tools)


def test_a_wrong_change_is_not_retried(tools):
    assert "no_such_setting" in tools.refused("config set no_such_setting 1")
    assert tools.waited_s == 0


@pytest.mark.parametrize(("failing", "must_wait"), [("A", False), ("ABC", True)])
def test_a_fetch_asks_the_other_members_before_it_waits(tools, failing, must_wait):
    tools.cluster.client("A").ask("SET k v")
    tools.when_sent("BACKUP", lambda: tools.cluster.crash(*failing))
    tools.after_first_pause(lambda: tools.cluster.start(*failing))
    assert "file: 1 key" in tools.run("backup file")
    assert (tools.waited_s >= POLL_S) == must_wait


def test_a_fetch_fails_when_the_patience_ends(tools):
    tools.when_sent("BACKUP", lambda: tools.cluster.crash(*"ABC"))
    assert "connection refused" in tools.run("backup file", code=1)
    assert tools.waited_s == pytest.approx(PATIENCE_S, abs=2 * POLL_S)


@pytest.mark.parametrize(
    ("command", "code"),
    [("status", 1), ("transfer-leader", 1), ("member list", 0), ("config list", 0), ("user list", 0)],
)
def test_some_commands_do_not_wait_for_a_leader(tools, command, code):
    tools.cluster.crash("A", "B")
    tools.cluster.run(2000)
    assert "there is no leader" in tools.run(command, code).lower()
    assert tools.waited_s < POLL_S
