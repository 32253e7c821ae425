"""Acceptance tests on a real three-node cluster.

A write through any node must be visible on every node. A node that is shut down cleanly and restarted must catch up on
the writes, updates and deletions that it missed. test_crash_replay.py covers nodes that are killed.
"""

from __future__ import annotations

from pathlib import Path

import pytest
import redis

from tests.support.cluster.applications import run_application
from tests.support.cluster.harness import HANG_S, STABLE_TIMEOUTS, Cluster, is_build_current


def read_from_all(cluster: Cluster, key: str) -> dict[str, bytes | None]:
    """Return the value of `key` as read through each running node."""
    return {id: cluster.client(id).get(key) for id in cluster.running}


def everywhere(cluster: Cluster, value: bytes | None) -> dict[str, bytes | None]:
    return dict.fromkeys(cluster.running, value)


@pytest.mark.parametrize("node", ["A", "B", "C"])
def test_set_update_and_delete_are_visible_on_every_node(shared: Cluster, node: str) -> None:
    client = shared.client(node)
    assert client.set("testKey", "testValue") is True
    assert read_from_all(shared, "testKey") == everywhere(shared, b"testValue")
    assert client.execute_command("UPD", "testKey", "newValue") == b"OK"
    assert read_from_all(shared, "testKey") == everywhere(shared, b"newValue")
    assert client.delete("testKey") == 1
    assert read_from_all(shared, "testKey") == everywhere(shared, None)
    assert client.delete("testKey") == 0
    with pytest.raises(redis.ResponseError, match="no such key"):
        client.execute_command("UPD", "testKey", "newValue")
    assert read_from_all(shared, "testKey") == everywhere(shared, None)


@pytest.mark.parametrize("stopped", ["leader", "follower"])
def test_stopped_node_catches_up_after_restart(cluster: Cluster, stopped: str) -> None:
    leader = cluster.wait_for_leader()
    node = leader if stopped == "leader" else cluster.followers()[0]
    cluster.client(node).mset({f"before{number}": number for number in range(100)})
    cluster.wait_until_equal()
    assert cluster.stop(node) == 0
    cluster.wait_for_leader()
    first, second = cluster.running
    for number in range(100):
        assert cluster.client(first).set(f"while{number}", number)
    cluster.client(second).execute_command("UPD", "before1", "updated")
    assert cluster.client(second).delete("before2") == 1
    missed = cluster.info(first)["last_seq"]
    cluster.start(node)
    digest = cluster.wait_until_equal()
    assert cluster.info(node)["applied_seq"] >= missed
    assert read_from_all(cluster, "before1") == everywhere(cluster, b"updated")
    assert read_from_all(cluster, "before2") == everywhere(cluster, None)
    assert read_from_all(cluster, "while99") == everywhere(cluster, b"99")
    assert cluster.digest(node) == digest
    assert cluster.client(node).dbsize() == 199


def test_an_application_restarts_a_node_of_its_local_cluster(tmp_path: Path) -> None:
    source = f"""
        import kvnode, redis
        with kvnode.local_cluster(partitions=True, **{STABLE_TIMEOUTS}) as cluster:
            clients = {{id: redis.from_url(url, socket_timeout={HANG_S}) for id, url in cluster.urls.items()}}
            follower = min(cluster.urls.keys() - {{cluster.leader()}})
            cluster.kill(follower)
            clients[cluster.leader()].set("color", "green")
            cluster.start(follower)
            assert clients[follower].get("color") == b"green"
            print(cluster.server_log(follower))
    """
    assert (" build=compiled" in run_application(tmp_path, "-c", source)) == is_build_current()
