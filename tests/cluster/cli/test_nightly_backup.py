"""A job that always backs up to one file survives an upgrade, and notices another cluster with the same members."""

import subprocess

from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import eventually, node_environment, program
from tests.support.cluster.restoring import kvnode, kvnode_output
from tests.support.releases import release_environment


def wait_for_identity(cluster):
    eventually(lambda: cluster.info("A")["cluster_identity"], "the cluster has an identity")


def test_the_same_command_before_and_after_an_upgrade(make_cluster, tmp_path):
    file, previous = tmp_path / "nightly", tmp_path / "nightly.previous"
    cluster, release = make_cluster("A"), release_environment("0.3.0")
    cluster.environments["A"] = release
    started(cluster).client("A").set("nights", 0)
    job = ["backup", file, "--cluster", cluster.spec]
    subprocess.run([*program("kvnode"), *job], env=node_environment() | release, check=True)

    def night():
        before = file.read_bytes()
        cluster.client("A").incr("nights")
        kvnode_output(*job)
        assert previous.read_bytes() == before != file.read_bytes()

    night()
    cluster.stop("A")
    cluster.environments["A"] = {}
    wait_for_identity(started(cluster))
    night()
    night()

    wait_for_identity(other := started(make_cluster("A")))
    refused = kvnode("backup", file, "--cluster", other.spec)
    assert (refused.returncode, "another cluster" in refused.stderr) == (2, True)
    night()
