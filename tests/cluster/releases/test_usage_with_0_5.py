"""`kvnode usage` before and during an upgrade from release 0.5.0."""

from tests.support.cli.running import output_of
from tests.support.cluster.fixtures import started
from tests.support.releases import release_environment


def test_usage_needs_one_upgraded_member_and_says_what_is_missing(make_cluster):
    cluster = make_cluster("AB")
    cluster.environments["A"] = cluster.environments["B"] = release_environment("0.5.0")
    started(cluster).client("A").rpush("rq:queue:mail", "job")
    usage = "usage", "--timeout=30", "--cluster", cluster.spec
    assert "A: its release is older than 0.6.0" in output_of(*usage, code=2)
    cluster.stop("B")
    del cluster.environments["B"]
    cluster.start("B")
    cluster.wait_for_leader()
    assert cluster.client("B").llen("rq:queue:mail") == 1
    output = output_of(*usage)
    assert "rq:queue:mail" in output
    assert "connected to A could not be counted, because that needs cluster version 5" in output
