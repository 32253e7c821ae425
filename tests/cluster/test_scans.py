"""Tests that a SCAN cursor remains valid on other nodes and after a restart."""

from __future__ import annotations

from itertools import cycle

from tests.cluster.harness import Cluster


def test_a_scan_goes_on_at_other_nodes_and_after_all_have_been_restarted(cluster: Cluster) -> None:
    names = {f"key:{number}": "v" for number in range(2_000)}
    cluster.client(cluster.wait_for_leader()).mset(names)
    nodes = cycle(cluster.ids)
    cursor, keys = cluster.client(next(nodes)).scan(0, count=100)
    found = list(keys)
    while cursor:
        if len(found) == 1_000:
            cluster.restart(*cluster.ids)
            cluster.wait_for_leader()
        cursor, keys = cluster.client(next(nodes)).scan(cursor, count=100)
        found += keys
    assert sorted(found) == sorted(name.encode() for name in names), "each once"
