"""CONFIG SET for the log level and the slow log. The clock in these tests advances by 1 ms each time it is read."""

import pytest

from tests.support.node.secured import pipeline
from tests.support.small_cluster import led_by


def slow(client):
    """Return the logged commands, oldest first."""
    entries = [b" ".join(entry[3]).decode() for entry in reversed(client.ask("SLOWLOG GET -1"))]
    return [entry for entry in entries if not entry.startswith("SLOWLOG")]


def test_a_low_threshold_times_every_command_where_it_runs():
    cluster = led_by("A")
    leader, follower = cluster.client("A"), cluster.client("B")
    for client in leader, follower:
        assert client.ask("CONFIG SET slowlog-log-slower-than 0") == b"OK"
    pipeline(leader, "SET a x", "GET a", "INCR a", "GET", "PING", "WATCH a", "MULTI", "SET b 1", "DEL b", "EXEC")
    for command in ("SET c 1", "GET c", "KEYS *", "SCRIPT LOAD return"):
        follower.ask(command)
    expected = ["SET a x", "GET a", "INCR a", "PING", "WATCH a", "EXEC SET b 1 DEL b", "SET c 1", "SCRIPT LOAD return"]
    assert slow(leader) == expected
    assert slow(follower) == ["GET c", "KEYS *"]
    assert leader.ask("LATENCY LATEST") == []


@pytest.mark.parametrize("threshold", [-1, 9_000, 10_000])
def test_fast_commands_are_not_logged(threshold):
    client = led_by("A").client("A")
    pipeline(client, f"CONFIG SET slowlog-log-slower-than {threshold}", "SET a 1", "PING", "INFO")
    assert client.ask("SLOWLOG LEN") == 0


def test_a_slow_script_is_logged_by_default():
    client = led_by("A").client("A")
    long, endless = "for i=1,50 do os.clock() end", "while true do end"
    for script in ("return 1", long, "return 2", endless):
        client.ask([b"EVAL", script.encode(), b"0"])
    client.ask("SET a 1")
    assert slow(client) == [f"EVAL {long} 0", f"EVAL {endless} 0"]


def test_a_rejected_command_is_not_logged_with_the_time_of_an_earlier_script():
    client = led_by("A").client("A")
    client.ask("CONFIG SET slowlog-log-slower-than 0")
    client.ask("SLOWLOG RESET")
    script = "for i=1,50 do os.clock() end"
    client.send([b"EVAL", script.encode(), b"0"], "GET", "NOSUCHCOMMAND")
    client.host.cluster.run(10)
    assert len(client.take()) == 3
    assert slow(client) == [f"EVAL {script} 0"]


def test_the_length_can_change():
    client = led_by("A").client("A")
    client.ask("CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 300")
    pipeline(client, *[f"GET {number}" for number in range(400)])
    assert slow(client) == [f"GET {number}" for number in range(100, 400)]
    client.ask("CONFIG SET slowlog-max-len 3")
    assert slow(client) == ["GET 399", "CONFIG SET (redacted) (redacted)"]


@pytest.mark.parametrize(
    ("change", "redis", "ours"),
    [
        ("loglevel VERBOSE", "verbose", "debug"),
        ("loglevel nothing", "nothing", "error"),
        ("log_level info", "notice", "info"),
    ],
)
def test_both_names_of_the_log_level_agree(change, redis, ours):
    client = led_by("A").client("A")
    assert pipeline(client, "CONFIG SET loglevel warning", f"CONFIG SET {change}") == [b"OK"] * 2
    assert client.ask("CONFIG GET log*level") == [b"log_level", ours.encode(), b"loglevel", redis.encode()]


@pytest.mark.parametrize("bad", ["maxmemory x", "log_level debug", "slowlog-log-slower-than -2", "port 1", "x 1"])
def test_all_or_none_are_applied(bad):
    client = led_by("A").client("A")
    before = client.ask("CONFIG GET *")
    assert client.ask(f"CONFIG SET loglevel warning slowlog-max-len 5 {bad}").startswith("-ERR ")
    assert client.ask("CONFIG GET *") == before
