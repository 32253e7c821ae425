"""The tools share their words for a point in the log and for settings, and say how to reach a node."""

import pytest

from kvclient.nodes import SINGLE_NODE_DATA
from kvnode.admin import directory_info
from kvnode.cli import main
from kvnode.config import single_node
from tests.support.cli.small_logs import SHOWN, first_words, inspect, make
from tests.support.cli.virtual_tools import VirtualTools
from tests.support.node.secured import log_in, secured
from tests.support.small_cluster import led_by


@pytest.fixture
def tools(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    return VirtualTools(monkeypatch, led_by("A"))


@pytest.mark.parametrize("tool", ["inspect-log", "restore", "recover", "branch"])
def test_every_tool_that_reads_the_past_has_the_same_flags(tool):
    assert {"--until-seq", "--until-time"} <= {each.opts[0] for each in main.commands[tool].params}


def test_inspect_log_takes_those_flags(tmp_path):
    log = make(tmp_path / "A")
    assert first_words(inspect(log, "--from-seq", 2, "--until-seq", 3)) == ["2", "3"]
    assert first_words(inspect(log, "--from-seq", 5, "--until-seq", "1,000")) == ["5"]
    assert inspect(log, "--until-seq", "1,5").exit_code == 2
    assert inspect(log, "--state-at", SHOWN).stdout == inspect(log, "--state-at", 5).stdout != ""
    assert "An age is written like" in inspect(log, "--from-time", "yesterday").stderr


def test_an_age_counts_back_from_now(tools):
    client = tools.cluster.client("A")
    client.ask("SET k early")
    tools.cluster.run(3000)
    client.ask("SET k late")
    tools.run("backup all.backup --with-log")
    for flags, value in ("--from-time '2 s ago'", "late"), ("--until-time '2 seconds ago'", "early"):
        assert [line.split()[-1] for line in tools.run(f"inspect-log all.backup --verb SET {flags}").splitlines()][
            2:-1
        ] == [value]
    assert "k early" in tools.run("inspect-log all.backup --state-at '2 s ago'")
    report = tools.run("restore all.backup --until-time '2 s ago' --cluster-name new --id A --data restored")
    assert "k late" in report.partition("First entry left out")[2]
    assert "--until-seq 2" in report  # The other members must not date the age again.
    assert "k early" in tools.run("inspect-log restored --state-at now")


def test_a_restore_names_the_notifications_among_the_settings(tools):
    tools.run("config set notify-keyspace-events Ex")
    tools.run("backup all.backup")
    assert "notify_keyspace_events = xE" in tools.run("restore all.backup --cluster-name new --id A --data restored")


def test_config_get_prints_the_value_of_any_setting(tools):
    assert tools.run("config get maxmemory") == "0\n"
    tools.run("config set maxmemory 4GiB")
    assert tools.run("config get MAXMEMORY") == "4GiB\n"
    assert tools.run("config get maxmemory-policy") == "noeviction\n"
    assert tools.run("config get heartbeat_ms") == "100\n"
    assert tools.run("config get slowlog-max-len") == "128\n"
    assert tools.run("config get worker_user") == "\n"
    assert "did you mean maxmemory?" in tools.refused("config get maxmemroy")
    assert "no member reports a setting '*'" in tools.refused("config get '*'")


def test_config_get_says_if_the_members_differ_or_have_no_leader(tools):
    tools.cluster.client("B").ask("CONFIG SET timeout 5")
    assert {"0", "kvnode: warning: the members differ: A has 0, B has 5, C has 0"} == {
        *tools.run("config get timeout").splitlines()
    }
    tools.cluster.crash("A", "C")
    tools.cluster.run(5000)
    assert "may be out of date" in tools.run("config get timeout")


def test_config_changes_the_notifications_together_with_other_settings(tools):
    subscriber = tools.cluster.client("B")
    subscriber.ask("SUBSCRIBE __keyevent@0__:expired")
    assert "Invalid event class" in tools.refused("config set timeout 5 notify-keyspace-events Q")
    tools.refused("config set timeout never notify-keyspace-events Ex")
    assert "notify_keyspace_events  cluster  all      xE" in tools.run("config set notify-keyspace-events Ex timeout 9")
    assert tools.run("config get notify-keyspace-events") == "xE\n"
    tools.cluster.client("A").ask("SET k v PX 10")
    tools.cluster.run(500)
    assert subscriber.take() == [[b"message", b"__keyevent@0__:expired", b"k"]]
    tools.run("config unset notify-keyspace-events")
    assert tools.cluster.client("C").ask("CONFIG GET notify-keyspace-events")[1] == b""


@pytest.mark.parametrize("command", ["status", "usage", "config list", "backup file", "member list"])
def test_a_cluster_user_learns_of_a_lost_quorum_and_of_the_local_admin(monkeypatch, tmp_path, command):
    monkeypatch.chdir(tmp_path)
    tools = VirtualTools(monkeypatch, secured(close_when_unavailable=1))
    assert log_in(tools.cluster, "A", "admin").wait_for("ACL SETUSER ops on >ops-pw ~* &* +@all") == b"OK"
    tools.cluster.crash("A", "C")
    tools.cluster.run(6000)
    monkeypatch.setenv("KVCLIENT_USER", "ops")
    monkeypatch.setenv("KVCLIENT_PASSWORD", "ops-pw")
    output = tools.run(command, code=2 if command.startswith("backup") else 1)
    assert "this node has no quorum" in output
    assert "log in as a local user, such as admin" in output


def test_a_tool_names_the_flag_for_the_single_node_of_its_directory(tools, monkeypatch):
    assert SINGLE_NODE_DATA == single_node.PARENT / single_node.ID
    monkeypatch.delenv("KVCLIENT_NODES")
    SINGLE_NODE_DATA.mkdir(parents=True)
    assert "single node" not in tools.run("status", code=1)
    monkeypatch.setattr(directory_info, "find_holder", lambda lock: 4711)
    assert "--node :PORT" in tools.run("status", code=1)
    assert "single node" not in tools.run("status --node :6379", code=1)
