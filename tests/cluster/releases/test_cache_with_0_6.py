"""The tools of release 0.6.0 and of this one, each with a cache on the other's node."""

import subprocess
import sys

from tests.support.cli.running import output_of
from tests.support.cluster.fixtures import started
from tests.support.cluster.migration import nodes
from tests.support.releases import release_environment


def test_the_preview_works_with_an_older_node(make_cluster):
    cluster = make_cluster("A")
    cluster.environments["A"] = release_environment("0.6.0")
    started(cluster).client("A").rpush("mail", "job")
    output = output_of("config", "set", "cache_databases", "0", *nodes(cluster), code=2)
    assert 'can be lost: "mail"' in output
    assert "cannot list the covered keys" in output
    assert "cluster version 6" in output_of("config", "set", "cache_policy", "volatile-lru", *nodes(cluster), code=2)
    output_of("config", "set", "cache_databases", "1", *nodes(cluster))
    output_of("config", "unset", "cache_databases", *nodes(cluster))


def test_older_tools_preview_a_cache_and_recover_the_keys_outside_it(single, tmp_path):
    def older(*arguments):
        command = [sys.executable, "-P", "-m", "kvnode", *arguments, "--yes", *nodes(single)]
        environment = release_environment("0.6.0") | {"XDG_STATE_HOME": str(tmp_path)}
        return subprocess.check_output(command, env=environment, stderr=subprocess.STDOUT, text=True)

    client = single.client("A")
    client.rpush("mail", "job")
    single.client("A", db=1).set("order", "paid")  # The older tool could not read the entry of a MOVE.
    assert 'can be lost: "mail"' in older("config", "set", "cache_databases", "0")
    for recover in older, lambda *arguments: output_of(*arguments, "--yes", *nodes(single)):
        client.flushall()
        recover("recover", "--undo", "flush")
        assert [*client.info("keyspace")] == ["db1"]
