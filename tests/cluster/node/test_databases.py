"""Tests that data in several databases survives a checkpoint, a leader change and a backup, with real processes."""

import subprocess

import pytest
import redis

from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import eventually, node_environment, program
from tests.support.releases import release_environment


def test_databases_survive_a_checkpoint_a_failover_and_a_backup(make_cluster, tmp_path):
    cluster = started(make_cluster())
    leader, follower = cluster.wait_for_leader(), cluster.followers()[0]
    clients = {number: cluster.client(follower, db=number) for number in (0, 1, 15)}
    for number, client in clients.items():
        client.pipeline().set("name", number, ex=1000).rpush("jobs", "a", number).execute()
    clients[0].bgsave()
    eventually(lambda: list(cluster.data(leader).glob("checkpoints/*.checkpoint")), "a checkpoint is made")
    assert clients[1].lpop("jobs") == b"a"
    cluster.kill(leader)
    cluster.wait_for_leader()
    assert clients[15].move("jobs", 2)
    cluster.start(leader)
    digest = cluster.wait_until_equal()
    assert [client.get("name") for client in clients.values()] == [b"0", b"1", b"15"]
    lists = [cluster.client(leader, db=number).lrange("jobs", 0, -1) for number in (0, 1, 2, 15)]
    assert lists == [[b"a", b"0"], [b"1"], [b"a", b"15"], []]
    backup = [*program("kvnode"), "backup", "{}:{}".format(*cluster.address(leader)), str(tmp_path / "backup")]
    output = subprocess.run(backup, env=node_environment(), capture_output=True, text=True, check=True).stdout
    assert "6 keys" in output
    assert digest in output


@pytest.mark.slow
def test_a_leader_of_release_0_2_0_gets_no_write_for_another_database(make_cluster):
    cluster = make_cluster()
    cluster.environments = {member: release_environment("0.2.0") for member in "AB"}
    started(cluster)
    while cluster.wait_for_leader() == "C":
        cluster.restart("C")
    with pytest.raises(redis.RedisError, match="needs cluster version 2"):
        cluster.client("C", db=1).set("k", "v")
    assert cluster.client("C").dbsize() == 0
