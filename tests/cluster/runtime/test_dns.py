"""Tests slow and failing DNS resolution in nodes and clients, using the fake resolver in preloaded_resolver.c."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.support.cluster.fixtures import MakeCluster
from tests.support.cluster.harness import HANG_S, Cluster, node_environment, program
from tests.support.cluster.preloaded_resolver import PreloadedResolver

SLOW_MS = 2200
"""Longer than a node waits for a DNS lookup before it dials the cached addresses."""
SILENT_MS = 600_000
"""Longer than any wait of a test."""


@pytest.fixture
def names(tmp_path: Path) -> PreloadedResolver:
    return PreloadedResolver(tmp_path)


@pytest.fixture
def named(make_cluster: MakeCluster, names: PreloadedResolver) -> Cluster:
    """Three stopped nodes whose peer addresses are hostnames."""
    cluster = make_cluster()
    members = [f"{id}=127.0.0.1:{cluster.client_ports[id]}/{id.lower()}.test:{cluster.peer_ports[id]}" for id in "ABC"]
    cluster.options |= {"cluster": ",".join(members), "listen": "127.0.0.1"}
    cluster.environments = dict.fromkeys("ABC", names.environment)
    return cluster


def test_cluster_tolerates_slow_and_failing_dns(named: Cluster, names: PreloadedResolver) -> None:
    names.set(SLOW_MS, "127.0.0.1", "a.test", "b.test", "c.test")
    named.start()
    named.wait_until_all_vote()
    leader = named.wait_for_leader()
    away, other = named.followers()
    named.kill(away)
    name = f"{away.lower()}.test"

    names.set(SLOW_MS, "unknown", name)
    names.wait_for(f"{name} unknown", 6)  # The lookups of all three channels of both nodes fail after their timeout.
    assert named.running == [id for id in "ABC" if id != away]
    named.client(leader).set("key", "value")

    names.set(SILENT_MS, "silent", name)
    names.wait_for(f"{name} asked", 6)
    named.start(away)
    named.wait_until_equal()  # The nodes use the cached address.
    assert named.stop(other) == 0  # Shutdown does not wait for pending lookups.


@pytest.mark.parametrize(
    ("command", "answer"),
    [
        ("kvnode status --timeout 5 --node silent.test:1 --node {node}", "A is the leader; 1 of 2 members up."),
        ("kvclient --timeout 5 --node silent.test:1 --node {node} ping", "PONG"),
        ("kvclient --timeout 5 --node silent.test:1 --node {node} status", "leader"),
    ],
)
def test_hanging_dns_lookup_does_not_block_tools_from_reaching_another_node(
    make_cluster: MakeCluster, names: PreloadedResolver, command: str, answer: str
) -> None:
    names.set(SILENT_MS, "silent", "silent.test")
    cluster = make_cluster("A")
    cluster.start()
    cluster.wait_for_leader()
    name, *words = command.format(node=f"127.0.0.1:{cluster.client_ports['A']}").split()
    done = subprocess.run(
        [*program(name), *words],
        capture_output=True,
        text=True,
        timeout=HANG_S,
        env=node_environment() | names.environment,
        check=False,
    )
    assert (answer in done.stdout, done.stderr) == (True, ""), done
