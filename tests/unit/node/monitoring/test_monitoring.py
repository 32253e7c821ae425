"""Tests for INFO stats, INFO commandstats, SLOWLOG, LATENCY and MEMORY.

The clock in these tests advances by 1 ms each time it is read.
"""

from __future__ import annotations

from typing import Any

import pytest

from kvnode.node.stats.command_stats import RUNS_PER_SAMPLE, CommandStats
from kvnode.store.execution.scanning import SCAN_SLICE
from tests.support.node.clients import info_fields
from tests.support.small_cluster import Client, Cluster, led_by


def stats(cluster: Cluster, at: str, command: str) -> dict[str, float]:
    """Return a command's fields in INFO commandstats. The result is empty if the command was never called."""
    line = info_fields(cluster.client(at), "commandstats").get(f"cmdstat_{command}", "")
    return {name: float(value) for name, value in (pair.split("=") for pair in line.split(",") if pair)}


def calls(cluster: Cluster, at: str, *commands: str) -> list[float]:
    return [stats(cluster, at, command).get("calls", 0) for command in commands]


def lookups(cluster: Cluster, at: str) -> tuple[int, int]:
    fields = info_fields(cluster.client(at), "stats")
    return int(fields["keyspace_hits"]), int(fields["keyspace_misses"])


def ask_all(client: Client, requests: list[str]) -> list[Any]:
    """Send the requests as one pipeline, and return their replies."""
    client.send_bytes("".join(f"{request}\r\n" for request in requests).encode())
    client.host.cluster.settle()
    replies = client.take()
    assert len(replies) == len(requests)
    return replies


# Calls


def test_each_pipelined_call_is_counted_once() -> None:
    cluster = led_by("A")
    client = cluster.client("A")
    ask_all(client, ["SET a 1", "SET b 2", "GET a", "GET a", "GET b", "SET c 3", "PING", "GET c", "KEYS *", "get a"])
    ask_all(client, ["GET a"] * 16)
    client.ask("GET a")
    assert calls(cluster, "A", "set", "get", "ping", "keys", "mget") == [3, 22, 1, 1, 0]


def test_command_is_counted_on_the_node_that_executes_it() -> None:
    cluster = led_by("A")
    client = cluster.client("B")
    ask_all(client, ["SET a 1", "GET a", "INCR n"])
    ask_all(client, ["GET a", "GET none", "MGET a none"])
    assert calls(cluster, "A", "set", "incr", "get", "mget") == [1, 1, 1, 0]
    assert calls(cluster, "B", "set", "incr", "get", "mget") == [0, 0, 2, 1]


@pytest.mark.parametrize("at", ["A", "B"])
@pytest.mark.parametrize(
    ("blocking", "supply"),
    [
        ("BLPOP list 1", "RPUSH list x"),
        ("BRPOP queue:protected 1", "RPUSH queue:protected x"),
        pytest.param(f"BRPOP {'queue:wide ' * 1500}1", "RPUSH queue:wide x", id="wide"),
        ("BZPOPMIN scores 1", "ZADD scores 1 x"),
        ("XREAD BLOCK 1000 STREAMS stream $", "XADD stream * f v"),
        ("XREADGROUP GROUP g c BLOCK 1000 STREAMS stream >", "XADD stream * f v"),
    ],
)
def test_a_blocking_command_is_counted_once(at: str, blocking: str, supply: str) -> None:
    cluster = led_by("A")
    producer, worker, name = cluster.client("A"), cluster.client(at), blocking.split(maxsplit=1)[0].lower()
    producer.ask("XGROUP CREATE stream g $ MKSTREAM")
    worker.send(blocking)
    cluster.run(100)
    producer.ask(supply)
    cluster.run(100)
    worker.send(blocking)
    cluster.run(1500)
    assert [reply is None for reply in worker.take()] == [False, True]
    served_at = at if name == "xread" else "A"
    assert [calls(cluster, id, name) for id in "AB"] == [[(id == served_at) + (id == at)] for id in "AB"]


def test_a_blocking_command_that_fails_or_cannot_block_is_counted_once() -> None:
    cluster = led_by("A")
    requests = ["SET a 1", "BLPOP a 0", "BRPOP b never", "MULTI", "BZPOPMIN b 0", "EXEC", "XREAD STREAMS b 0"]
    ask_all(cluster.client("B"), requests)
    for name, failed in ("blpop", 1), ("brpop", 1), ("bzpopmin", 0), ("xread", 0):
        (found,) = filter(None, [stats(cluster, id, name) for id in "AB"])
        assert (found["calls"], found["failed_calls"]) == (1, failed)


def test_commandstats_distinguishes_rejected_and_failed_calls() -> None:
    cluster = led_by("A")
    for at in "AB":
        ask_all(cluster.client(at), ["GET a", "GET", "GET a b", "SET a x", "INCR a", "nonsense", "SELECT 16", "GET a"])
    found = [stats(cluster, "A", name) for name in ("get", "incr", "select")]
    assert [(each["calls"], each["rejected_calls"], each["failed_calls"]) for each in found] == [
        (2, 2, 0),
        (2, 0, 2),  # B forwarded one of them.
        (1, 0, 1),
    ]


@pytest.mark.parametrize("at", ["A", "B"])
def test_keyspace_hits_and_misses_are_counted(at: str) -> None:
    cluster = led_by("A")
    cluster.client("A").ask("SET a 1")
    client = cluster.client(at)
    client.ask("GET a")
    client.ask("GET none")
    ask_all(client, ["GET a", "GET none", "GET none", "GET a"])
    ask_all(client, ["MGET a a none", "EXISTS none"])
    client.ask([b"MGET", *[b"a"] * 3000, *[b"none"] * 1000])
    assert lookups(cluster, at) == (5 + 3000, 4 + 1000)


def test_command_time_is_estimated_from_samples() -> None:
    """Calls between samples are extrapolated. With the test's clock, every call takes the same time."""
    cluster = led_by("A")
    client = cluster.client("A")
    for _ in range(RUNS_PER_SAMPLE + 10):
        client.ask("GET a")
    client.ask("INFO")
    get = stats(cluster, "A", "get")
    assert (get["calls"], get["usec"], get["usec_per_call"]) == (RUNS_PER_SAMPLE + 10, get["calls"] * 1000, 1000)


def test_info_returns_the_requested_sections() -> None:
    client = led_by("A").client("A")
    client.ask("GET a")
    titles = {
        request: [line[2:] for line in client.ask(request).decode().splitlines() if line.startswith("# ")]
        for request in (
            "INFO",
            "INFO default",
            "INFO all",
            "INFO everything",
            "INFO commandstats",
            "INFO default commandstats",
        )
    }
    assert titles["INFO commandstats"] == ["Commandstats"]
    assert titles["INFO"] == titles["INFO default"]
    assert "Commandstats" not in titles["INFO"]
    assert titles["INFO all"] == titles["INFO everything"] == titles["INFO default commandstats"]
    assert set(titles["INFO all"]) == {*titles["INFO"], "Commandstats"}


def test_info_reports_network_bytes_and_the_command_rate() -> None:
    cluster = led_by("A")
    client = cluster.client("A")
    before = info_fields(client, "stats")
    ask_all(client, ["GET a"] * 100)
    after = info_fields(client, "stats")
    received, sent = (
        int(after[name]) - int(before[name]) for name in ("total_net_input_bytes", "total_net_output_bytes")
    )
    assert received == 100 * len("GET a\r\n") + len("*2\r\n$4\r\nINFO\r\n$5\r\nstats\r\n")
    assert sent > 100 * len("$-1\r\n")
    cluster.run(1100)
    assert int(info_fields(client, "stats")["instantaneous_ops_per_sec"]) >= 100
    cluster.run(2200)
    assert int(info_fields(client, "stats")["instantaneous_ops_per_sec"]) <= 1


# Slow commands


@pytest.mark.system
def test_slow_commands_appear_in_slowlog_and_latency() -> None:
    """With the test's clock, each slice takes 1 ms."""
    cluster = led_by("A")
    client = cluster.client("A")
    assert client.ask("SLOWLOG GET") == []
    assert client.ask("LATENCY LATEST") == []
    client.ask("CLIENT SETNAME me")
    client.ask([b"MSET", *(b"%d" % number for number in range(2 * 12 * SCAN_SLICE))])
    client.ask(f"SCAN 0 COUNT {12 * SCAN_SLICE}")
    client.ask("GET a")
    scan, mset = client.ask("SLOWLOG GET")
    assert scan[3] == [b"SCAN", b"0", b"COUNT", b"120000"]
    assert scan[2] >= 10_000
    assert scan[5] == b"me"
    assert (mset[3][:3], len(mset[3])) == ([b"MSET", b"0", b"1"], 32)
    assert mset[3][-1] == b"... (%d more arguments)" % (2 * 12 * SCAN_SLICE + 1 - 31)
    assert (scan[0], mset[0]) == (1, 0)
    assert client.ask("SLOWLOG GET 1") == client.ask("SLOWLOG GET -1")[:1] == [scan]
    assert client.ask("SLOWLOG LEN") == 2

    ((name, at_s, last_ms, max_ms),) = client.ask("LATENCY LATEST")
    assert (name, at_s, last_ms) == (b"command", scan[1], scan[2] // 1000)
    assert max_ms >= last_ms
    assert client.ask("LATENCY HISTORY command") == [[mset[1], mset[2] // 1000], [at_s, last_ms]]
    assert b"command: 2 recorded" in client.ask("LATENCY DOCTOR")
    assert client.ask("LATENCY RESET fsync") == 0
    assert client.ask("LATENCY RESET") == 1
    assert client.ask("SLOWLOG RESET") == b"OK"
    assert client.ask("SLOWLOG GET") == client.ask("LATENCY LATEST") == client.ask("LATENCY HISTORY command") == []
    assert b"No latency spikes" in client.ask("LATENCY DOCTOR")


# Memory


@pytest.mark.parametrize("at", ["A", "B"])
def test_memory_usage_reports_the_size_of_a_key(at: str) -> None:
    cluster = led_by("A")
    client = cluster.client(at)
    ask_all(client, ["SET small x", f"SET large {'x' * 5000}"])
    small, large, none, sampled = ask_all(
        client, ["MEMORY USAGE small", "MEMORY USAGE large", "MEMORY USAGE none", "MEMORY USAGE small SAMPLES 0"]
    )
    assert large - small == 4999
    assert none is None
    assert sampled == small < 200
    errors = ask_all(client, ["MEMORY USAGE small SAMPLES", "MEMORY STATS small", "MEMORY USAGE", "MEMORY USAGE small"])
    assert errors[3] == small
    assert client.ask("MEMORY STATS")[4:6] == [b"keys.count", 2]


def test_statistics_can_be_reset_during_a_timed_sample() -> None:
    stats = CommandStats(iter([0.0, 1.0]).__next__)
    stats.of("GET").calls += 1

    def run(name: str) -> None:
        stats.reset()
        stats.of(name).calls += 1

    stats.sample(run, "SET")
    assert stats.of("SET").seconds == 1
