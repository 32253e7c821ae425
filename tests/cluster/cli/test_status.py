"""Tests `kvnode status` and `kvclient status`, mainly on unavailable clusters."""

from __future__ import annotations

import json
import re
import subprocess
from contextlib import suppress
from typing import Any

import redis

from kvnode.log.identity import cluster_id
from tests.support.cluster.fixtures import MakeCluster, started
from tests.support.cluster.harness import Cluster, eventually, node_environment, program


def run(name: str, *words: str, **variables: str) -> tuple[int, str]:
    command = [*program(name), "status", "--timeout", "10", *words]
    done = subprocess.run(command, capture_output=True, text=True, env=node_environment() | variables, check=False)
    assert done.stderr == ""
    return done.returncode, done.stdout


def node(cluster: Cluster, id: str) -> str:
    return "{}:{}".format(*cluster.address(id))


def states(cluster: Cluster, id: str) -> dict[str, Any]:
    members = json.loads(run("kvnode", "--node", node(cluster, id), "--json")[1])["members"]
    return {member["id"]: member.get("state") for member in members}


def test_members_are_discovered_through_one_node(cluster: Cluster) -> None:
    code, text = run("kvnode", "--node", node(cluster, "B"), "--writes")
    assert code == 0
    assert [line.split()[0] for line in text.splitlines() if "127.0.0.1" in line] == ["A", "B", "C"]
    assert "3 of 3 members up" in text
    assert all(node(cluster, id) in run("kvclient", "--node", node(cluster, "B"))[1] for id in "ABC")


def test_full_disks_are_reported_and_fail_only_with_writes(make_cluster: MakeCluster) -> None:
    cluster = make_cluster("ABC", {"request_timeout_ms": 4000})
    for id in cluster.ids:
        cluster.prefixes[id] = ["prlimit", "--fsize=1500000"]
    started(cluster)
    for number in range(4):
        with suppress(redis.ResponseError):
            cluster.client("A").set(f"k{number}", bytes(900_000))
    where = ("--cluster", cluster.spec)
    eventually(lambda: run("kvnode", *where, "--writes")[0] == 1, "writes are refused")
    code, text = run("kvnode", *where)
    assert code == 0
    assert "Writes are refused: the disk" in text
    assert "disk full" in text
    leader = node(cluster, json.loads(run("kvnode", *where, "--json")[1])["leader"])
    assert run("kvclient", "--node", leader, "--writes")[0] == 1
    code, text = run("kvclient", "--node", leader, "--pretty")
    assert code == 0
    assert "Writes are refused: the disk" in text


def test_status_explains_why_there_is_no_leader(cluster: Cluster) -> None:
    cluster.kill("B", "C")
    eventually(lambda: states(cluster, "A")["A"] == "cut off", "A reports that it has no quorum")
    where = ("--node", node(cluster, "A"))
    eventually(lambda: run("kvnode", *where)[0] == 1, "status reports no leader")
    _, text = run("kvnode", *where)
    assert "There is no leader; 1 of 3 members up.\nA cannot reach B, C, and a quorum is 2 of 3: start" in text
    assert "A cannot reach B, C" in run("kvclient", "--node", node(cluster, "A"), "--pretty")[1]


def test_a_loading_node_reports_its_progress_and_the_members(cluster: Cluster) -> None:
    cluster.stop("B")
    cluster.modules["B"] = ["tests.support.cluster.slow_opening", str(cluster.directory / "loaded")]
    cluster.launch("B")
    eventually(lambda: re.fullmatch(r"loading \d+ %", states(cluster, "A")["B"] or ""), "B reports progress")
    assert states(cluster, "B").keys() == {"A", "B", "C"}, "a loading node lists the members"
    _, text = run("kvclient", "--node", node(cluster, "B"))
    assert all(f"{node(cluster, id)}\t" in text for id in "ABC")


def test_a_cluster_name_mismatch_is_logged_once(make_cluster: MakeCluster) -> None:
    cluster = make_cluster("AB")
    cluster.start("A", cluster_name="one")
    cluster.start("B", cluster_name="other")
    for id, name, other in (("A", "one", "other"), ("B", "other", "one")):
        eventually(lambda id=id: "link dropped" in cluster.log_text(id), "it has refused the other")  # type: ignore[misc]
        eventually(lambda id=id: "refused by member" in cluster.log_text(id), "and was refused")  # type: ignore[misc]
        members = "has the members A, B and the cluster name"
        message = f"{members} {other!r}; this node {members} {name!r}"
        assert message in cluster.log_text(id)
    eventually(lambda: "is different on B" in run("kvnode", "--node", node(cluster, "A"))[1], "status reports it")
    assert cluster.log_text("A").count("the cluster name 'other'") == 1


def test_a_removed_node_that_is_listed_first_does_not_hide_the_cluster(make_cluster: MakeCluster) -> None:
    cluster = started(make_cluster())
    cluster.kill("A")
    cluster.remove_member("A")
    for new, old in ("DB", "EC"):
        cluster.add_member(new)
        cluster.remove_member(old)
        assert cluster.wait_for_exit(old) == 6
    leader = cluster.wait_for_leader()
    cluster.start("A", cluster=",".join(map(cluster.member_spec, "ABC")))
    nodes = ",".join(node(cluster, id) for id in "ADE")
    code, text = run("kvnode", KVCLIENT_NODES=nodes)
    assert (code, f"{leader} is the leader; 2 of 2 members up." in text) == (0, True), text
    _, text = run("kvnode", "--node", nodes)
    assert ("A was removed" in text, "cannot reach" in text) == (True, False), text


def test_an_outdated_member_list_shows_the_current_members(make_cluster: MakeCluster) -> None:
    cluster = started(make_cluster())
    where = ("--cluster", cluster.spec)
    cluster.add_member("D")
    cluster.remove_member("B")
    cluster.remove_member("C")
    cluster.change_members("ADD", cluster.reserve("E"))
    code, text = run("kvnode", *where, "--writes")
    rows = [line.split() for line in text.partition("\n\n")[0].splitlines()[2:]]
    assert (code, [row[0] for row in rows], rows[-1][-1]) == (0, ["A", "D", "E"], "learner")
    assert "2 of 2 voters up" in text
    assert "E is a learner and does not vote yet: " in text
    assert "The cluster has two voters" in text
    assert f'set join = "{cluster.info("A")["cluster_id"]}" on A.' in text
    cluster.kill("A", "D")
    code, text = run("kvnode", *where)
    assert (code, "No member answered" in text, "no leader" in text) == (1, True, False)


def test_a_restored_node_with_join_is_told_to_start_once_without_it(make_cluster: MakeCluster) -> None:
    cluster = started(make_cluster("A"))
    cluster.client("A").set("color", "green")
    cluster.stop("A")
    copy = cluster.data("A").rename(cluster.directory / "copy")
    target = ["--id", "A", "--data", cluster.data("A"), "--cluster", cluster.spec, "--cluster-name", "second"]
    subprocess.run([*program("kvnode"), "restore", copy, *target], env=node_environment(), check=True)
    cluster.start("A", cluster_name="second", join=cluster_id("A", "second"))
    assert "start A once without join" in run("kvnode", "--cluster", cluster.spec)[1]
    cluster.stop("A")
    cluster.start("A", cluster_name="second")
    cluster.wait_for_leader()
    assert cluster.client("A").exists("color")
