"""Backup, repair and the recovery from a lost quorum, on real nodes whose members have changed."""

import json
import re

from tests.support.cli.small_logs import FIRST, flip
from tests.support.cluster.fixtures import started
from tests.support.cluster.restoring import kvnode, kvnode_output


def node(cluster, id):
    return "--node={}:{}".format(*cluster.address(id))


def test_a_learner_and_a_removed_member_supply_no_backup(make_cluster, tmp_path):
    cluster, file = started(make_cluster("ABC")), tmp_path / "backup"
    cluster.wait_until_all_vote()
    cluster.stop("C")  # A promotion waits for every voter.
    cluster.change_members("ADD", cluster.reserve("D"))
    cluster.start_joiner("D", request_timeout_ms=500)
    cluster.wait_for_info("D", learner="D")
    cluster.client("A").set("key", "value")
    assert cluster.wait_until_equal("A", "B") in kvnode_output("backup", file, node(cluster, "C"), node(cluster, "D"))

    cluster.stop("D")
    cluster.remove_member("C")
    cluster.client("A").set("key", "later")
    cluster.wait_until_equal()
    # C has wrong addresses for the others, so it does not learn of its removal.
    nowhere = make_cluster("AB")
    cluster.start("C", cluster=f"{nowhere.spec},{cluster.member_spec('C')}", request_timeout_ms=500)
    assert cluster.digest("A") in kvnode_output("backup", file, node(cluster, "C"), node(cluster, "A"))

    cluster.kill("A", "B")
    cluster.start("A", request_timeout_ms=500)
    leaderless = kvnode("backup", tmp_path / "leaderless", node(cluster, "C"), node(cluster, "A"))
    assert f"backing up the log of {cluster.host}:{cluster.client_ports['A']}" in leaderless.stderr
    cluster.kill("A", "C")
    cluster.start("D")
    refused = kvnode("backup", tmp_path / "none", node(cluster, "D"))
    assert (refused.returncode, "is a learner or a removed member" in refused.stderr) == (2, True), refused.stderr


def test_a_member_that_joined_is_repaired_offline(make_cluster):
    cluster = started(make_cluster("A"))
    cluster.client("A").set("key", "to be corrupted")
    cluster.let_grow()
    cluster.add_member("B")
    cluster.stop("B")
    segment = cluster.data("B") / FIRST
    flip(segment, segment.read_bytes().index(b"to be corrupted"))
    report = json.loads(kvnode("verify", cluster.data("B"), "--json").stdout)
    assert (report["members"], "repair mode" in report["start"]["text"]) == (["A", "B"], True)
    peer = "{}:{}".format(*cluster.peer_address("A"))
    assert "repaired 1 of 1" in kvnode_output("repair", cluster.data("B"), "--node", peer)
    cluster.start("B")
    assert cluster.client("B").get("key") == b"to be corrupted"


def test_one_survivor_recovers_from_a_lost_quorum(make_cluster, tmp_path):
    cluster = started(make_cluster("AB"))
    cluster.add_member("C")
    old_id = cluster.info("C")["cluster_id"]
    for number in range(20):  # No record says that the last of these is committed.
        cluster.client("A").rpush("orders", number)
    digest = cluster.wait_until_equal()
    cluster.kill("A", "B", "C")

    survivor, config = cluster.data("C").rename(tmp_path / "survivor"), tmp_path / "kvnode.toml"
    alone = cluster.member_spec("C")
    settings = f'id = "C"\ndata = "{cluster.data("C")}"\ncluster = "{alone}"\ncluster_name = "second"\n'
    config.write_text(f'{settings}join = "{old_id}"\n')
    refused = kvnode("restore", survivor, "--config", config)
    assert (refused.returncode, "Remove `join` from the config file" in refused.stderr) == (2, True)
    config.write_text(settings)
    output = kvnode_output("restore", survivor, "--config", config)
    assert "no copy of A, B was given" in output

    cluster.forget("A")
    cluster.forget("B")
    cluster.own_options["C"] = {"config": config, "cluster": alone}
    assert started(cluster).digest("C") == digest
    join = re.search(r'join = "(\w+)"', output)
    config.write_text(settings + join[0])
    cluster.wait_for_info("C", join=join[1])
    cluster.add_member("D")
    cluster.add_member("E")

    cluster.start("A", "B")
    assert cluster.client("A").set("old cluster", 1)
    cluster.wait_for_log("A", "another cluster")
    cluster.restart("C")
    assert cluster.client("C").llen("orders") == 20
    assert cluster.wait_until_equal("C", "D", "E") == digest
    assert cluster.info("C")["voters"] == "C,D,E"
