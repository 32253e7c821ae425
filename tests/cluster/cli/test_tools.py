"""Tests the installed command-line tools on the log of a stopped node."""

from __future__ import annotations

import subprocess

import pytest

from tests.support.cluster.harness import Cluster, node_environment, program

ROWS = (
    ("inspect-log", "{A}"),
    ("inspect-log", "{A}", "--json"),
    ("inspect-log", "{A}", "--records"),
    ("inspect-log", "{A}", "--segments"),
    ("inspect-log", "{A}", "--key", "key1"),
    ("inspect-log", "{A}", "--last", "2", "--term", "1", "--verb", "SET"),
    ("inspect-log", "{A}", "--key", "user"),
    ("inspect-log", "{A}", "--state-at", "15"),
    ("inspect-log", "{A}", "{B}", "--diff"),
    ("backup", "{A}", "{A}/../backup"),
    ("backup", "{A}", "{A}/../with_log", "--with-log"),
    ("verify", "{A}"),
    ("verify", "{A}", "--json"),
)


@pytest.fixture(scope="module")
def stopped(tmp_path_factory: pytest.TempPathFactory) -> Cluster:
    """Return three stopped nodes whose logs have several kinds of entries."""
    cluster = Cluster(tmp_path_factory.mktemp("tools"))
    cluster.start()
    cluster.wait_for_leader()
    client = cluster.client("A")
    for number in range(10):
        client.set(f"key{number}", "value")
    client.set("session", "Ada", ex=1000)
    client.hset("user", mapping={"name": "Ada", "mail": ""})
    client.pipeline().rename("user", "user2").hdel("user2", "mail").execute()
    client.eval("return redis.call('HSET', KEYS[1], 'name', 'Grace')", 1, "user")
    cluster.wait_until_equal()
    for id in cluster.ids:
        assert cluster.stop(id) == 0
    return cluster


@pytest.mark.parametrize("row", ROWS, ids=" ".join)
def test_each_tool_succeeds_on_the_log_of_a_stopped_node(stopped: Cluster, row: tuple[str, ...]) -> None:
    words = [word.format(A=stopped.data("A"), B=stopped.data("B")) for word in row]
    done = subprocess.run(
        [*program("kvnode"), *words], capture_output=True, text=True, env=node_environment(), check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout
