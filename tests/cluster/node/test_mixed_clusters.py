"""Tests what real nodes and the tools do when two clusters are mixed up, or a restored member is missing."""

import json

import pytest
from click.testing import CliRunner

from kvclient.cli.commands import main as kvclient
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import eventually
from tests.support.cluster.restoring import NAME, kvnode, kvnode_output, restore


@pytest.mark.parametrize("has_formed", [True, False])
def test_staging_lists_a_member_of_production(make_cluster, has_formed):
    production, staging = started(make_cluster()), make_cluster()
    if has_formed:
        started(staging).wait_until_equal()
        staging.kill(*"ABC")
    staging.client_ports["C"], staging.peer_ports["C"] = production.client_ports["C"], production.peer_ports["C"]
    production.kill("A")
    production.wait_for_leader()
    staging.start("A", "B")
    if has_formed:
        staging.wait_for_leader()
    field, text = ("incompatible_members", "identity differs") if has_formed else ("why_no_leader", "is refused by C")
    eventually(lambda: text in staging.info("A")[field], "A says why it lacks C")
    assert production.client("C").set("k", "v")

    node = "{}:{}".format(*staging.address("A"))
    for option in (("--cluster", staging.spec), ("--node", node)):
        run = kvnode("status", *option, "--timeout", 30)
        assert run.returncode == 1
        assert f"{'is the leader' if has_formed else 'no leader'}; 2 of 3 members up" in run.stdout
        assert f"{production.client_ports['C']}: belongs to another cluster" in run.stdout
    rows = json.loads(CliRunner().invoke(kvclient, ["--node", node, "--json", "status"]).stdout)
    assert [row["node"] for row in rows if row["state"] == "other cluster"] == ["C"]


def test_status_names_the_flag_for_a_member_that_is_gone(make_cluster):
    old, new = started(make_cluster("A")), make_cluster("ABC", {"cluster_name": NAME})
    old.client("A").set("k", "v")
    old.stop("A")
    for id in "AB":
        restore(new, id, old.data("A"))
    new.start("A", "B")
    eventually(lambda: "--gone-members" in kvnode("status", "--cluster", new.spec).stdout, "status names the flag")
    new.kill("A", "B")
    new.start("A", "B", gone_members="C")
    assert new.client(new.wait_for_leader()).get("k") == b"v"


def test_replace_member_changes_only_a_client_port(make_cluster):
    cluster = started(make_cluster())
    cluster.kill("C")
    cluster.wipe("C")
    cluster.client_ports["C"] = make_cluster("C").client_ports["C"]
    started(cluster)
    assert "has caught up and votes" in kvnode_output("replace-member", "C", "--cluster", cluster.spec)
    assert cluster.info("A")["members"] == cluster.spec
