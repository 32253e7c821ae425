"""MONITOR in the in-process cluster. tests/cluster/node/test_monitor.py compares it with Redis."""

import re

import pytest

from kvnode.node.sessions import monitors
from tests.support.node.secured import load_users, log_in, pipeline, secured
from tests.support.small_cluster import Cluster, led_by

at_any_node = pytest.mark.parametrize("id", ["A", "B"], ids=["leader", "follower"])
LINE = re.compile(rb"\d+\.\d{6} \[(\d+) client:\d+\] (.*)")


def watch(client):
    assert client.ask("MONITOR") == b"OK"
    return client


def lines(monitor):
    """Return the database and the command of each new line."""
    monitor.host.cluster.run(1)
    return [(int(found[1]), found[2].decode()) for found in map(LINE.fullmatch, monitor.take())]


def commands(monitor):
    return [command for _, command in lines(monitor)]


@at_any_node
def test_each_command_is_shown_once_and_only_at_its_clients_node(id):
    cluster = led_by("A")
    watching = {each: watch(cluster.client(each)) for each in "ABC"}
    sent = ["set a 1", "GET a", "WATCH a", "MULTI", "INCR a", "EXEC", "SCRIPT LOAD return", "BLPOP q 0"]
    pipeline(cluster.client(id), *sent)
    assert commands(watching.pop(id)) == ['"' + each.replace(" ", '" "') + '"' for each in sent]
    assert [lines(other) for other in watching.values()] == [[], []]


def test_monitor_survives_a_leader_change_and_shows_a_waiting_command_once():
    cluster = led_by("A")
    watching = {each: watch(cluster.client(each)) for each in "BC"}
    waiting = cluster.client("C")
    assert pipeline(waiting, "BLPOP q 0") == []
    cluster.crash("A")
    cluster.elect("B")
    assert cluster.client("B").ask("RPUSH q job") == 1
    cluster.run(500)
    assert waiting.take() == [[b"q", b"job"]]
    assert commands(watching["B"]) == ['"RPUSH" "q" "job"']
    assert commands(watching["C"]) == ['"BLPOP" "q" "0"']


def test_monitor_needs_no_leader():
    cluster = Cluster(down="BC")
    monitor = watch(cluster.client("A"))
    assert pipeline(cluster.client("A"), "SET a 1") == []
    assert commands(monitor) == ['"SET" "a" "1"']


@at_any_node
def test_the_database_follows_a_pipeline(id):
    cluster = led_by("A")
    monitor, client = watch(cluster.client(id)), cluster.client(id)
    client.send("SET a 1", "SELECT 3").send("GET a", "SELECT 16", "MULTI", "SELECT 4", "DISCARD", "GET a")
    pipeline(client, "RESET", "GET a")
    assert [database for database, _ in lines(monitor)] == [0, 3, 3, 3, 3, 3, 3, 3, 0, 0]


def test_a_select_that_was_queued_before_the_monitor_started_counts():
    cluster = Cluster(down="BC")
    client = cluster.client("A")
    pipeline(client, "SET a 1", "SELECT 5")
    monitor = watch(cluster.client("A"))
    pipeline(client, "GET a")
    assert lines(monitor) == [(5, '"GET" "a"')]


SECRETS = {
    "AUTH hunter2": '"AUTH" "(redacted)"',
    "auth me hunter2": '"auth" "(redacted)" "(redacted)"',
    "HELLO 2 AUTH me hunter2": '"HELLO" "2" "AUTH" "(redacted)" "(redacted)"',
    "HELLO 2 SETNAME x auth me hunter2": '"HELLO" "2" "SETNAME" "x" "auth" "(redacted)" "(redacted)"',
    "HELLO 2 hunter2": '"HELLO" "2" "(redacted)"',
    "HELLO hunter2": '"HELLO" "(redacted)"',
    "ACL SETUSER me >hunter2": '"ACL" "SETUSER" "(redacted)" "(redacted)"',
    "ACL hunter2": '"ACL" "(redacted)"',
    "CONFIG SET requirepass hunter2": '"CONFIG" "SET" "(redacted)" "(redacted)"',
    "MIGRATE AUTH hunter2": '"MIGRATE" "(redacted)" "(redacted)"',
    "AUHT hunter2": '"(unknown command)" "(redacted)"',
    "hunter2": '"(unknown command)"',
    "GET me hunter2": '"GET" "(redacted)" "(redacted)"',
}


def test_secrets_are_hidden():
    cluster = led_by("A")
    monitor, client = watch(cluster.client("A")), cluster.client("A")
    client.ask("CONFIG SET slowlog-log-slower-than 0")
    lines(monitor)
    pipeline(client, *SECRETS)
    assert commands(monitor) == list(SECRETS.values())
    pipeline(client, "MULTI", "CONFIG SET requirepass hunter2", "EXEC")
    slow = client.ask("SLOWLOG GET -1")
    assert [b"AUTH", b"(redacted)"] in [entry[3] for entry in slow]
    assert "hunter2" not in repr([slow, commands(monitor)])


def test_denied_commands_and_those_before_login_are_not_shown():
    cluster = secured()
    monitor = watch(log_in(cluster, "A", "admin"))
    pipeline(cluster.client("A"), "GET early", "AUTH confined confined-pw", "GET secret", "GET app:1", "\0EXEC x")
    assert commands(monitor) == ['"GET" "app:1"']


@pytest.mark.parametrize(
    ("rules", "reply"),
    [
        ("%R~* &* +monitor", "b'OK'"),
        ("~* &* +@all -@admin", "to run the 'monitor' command"),
        ("~app:* &* +@all", "one of the keys"),
        ("%W~* &* +@all", "one of the keys"),
        ("~* &app:* +@all", "one of the channels"),
    ],
)
def test_monitor_needs_access_to_all_keys_and_channels(rules, reply):
    cluster = secured(f"user u on >u-pw {rules}\n".encode())
    assert reply in str(log_in(cluster, "A", "u").ask("MONITOR"))


@pytest.mark.parametrize("rules", [b"~* &* +@all -monitor", b"~app:* &* +@all", b"off"])
def test_a_monitor_ends_when_its_user_loses_the_permission(rules):
    cluster = secured(b"user u on >u-pw ~* &* +@all\n")
    monitor, other = watch(log_in(cluster, "A", "u")), watch(log_in(cluster, "A", "admin"))
    client = log_in(cluster, "A", "admin")
    load_users(cluster, b"user default off\nuser admin on >admin-pw ~* &* +@all\nuser u on >u-pw " + rules)
    client.ask("SET secret 1")
    assert monitor.is_closed
    assert monitor.take() == []
    assert commands(other) == ['"SET" "secret" "1"']


def test_a_monitor_cannot_become_a_user_without_the_permission():
    monitor = watch(log_in(secured(), "A", "admin"))
    assert str(pipeline(monitor, "AUTH confined confined-pw")[0]).startswith("-NOPERM that user may not run MONITOR")


def test_monitor_ends_on_reset_quit_or_disconnect():
    cluster = led_by("A")
    client = cluster.client("A")
    reset, quitting, closed = (watch(cluster.client("A")) for _ in range(3))
    closed.close()
    assert pipeline(reset.send("RESET"), "CLIENT GETNAME") == [b"RESET", None]
    quitting.take()
    assert client.ask("CLIENT LIST").count(b" flags=O ") == 1
    quitting.take()
    assert quitting.ask("QUIT") == b"OK"
    assert b"flags=O" not in client.ask("CLIENT LIST")
    assert reset.take() == quitting.take() == []
    assert not cluster["A"].sessions.monitors.watching


def test_monitor_is_refused_in_transactions_and_scripts():
    client = led_by("A").client("A")
    _, refusal, aborted = pipeline(client, "MULTI", "MONITOR", "EXEC")
    assert (refusal, aborted[:10]) == ("-ERR MONITOR is not allowed inside a transaction", "-EXECABORT")
    assert "not allowed from script" in client.ask([b"EVAL", b"return redis.call('MONITOR')", b"0"])


def test_long_commands_are_truncated_and_monitors_share_the_line():
    cluster = led_by("A")
    first, second, client = watch(cluster.client("A")), watch(cluster.client("A")), cluster.client("A")
    client.ask([b"SET", b"a", b"\xff" * 100_000])
    client.ask([b"DEL", *[b"k"] * 5000])
    assert second.take() == first.replies
    assert commands(first) == [
        '"SET" "a" "' + "\\xff" * 1024 + '... (98976 more bytes)"',
        '"DEL" ' + '"k" ' * 126 + '"... (4874 more arguments)"',
    ]


def test_a_backlog_is_spread_over_turns_and_is_limited(monkeypatch):
    monkeypatch.setattr(monitors, "OUTPUT_BYTES_PER_TURN", 100)
    cluster = led_by("A")
    monitor, client = watch(cluster.client("A")), cluster.client("A")
    sent = [f"ECHO {number}" for number in range(100)]
    pipeline(client, *sent)
    assert commands(monitor) == [f'"ECHO" "{number}"' for number in range(100)]
    monkeypatch.setattr(monitors, "BACKLOG_BYTES_MAX", 1000)
    assert len(pipeline(client, *sent)) == 100
    assert monitor.is_closed
