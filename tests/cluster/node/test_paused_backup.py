"""CLIENT PAUSE and SAVE on real nodes."""

import subprocess

from tests.support.cluster.harness import node_environment, program


def kvnode(*arguments):
    return subprocess.run([*program("kvnode"), *arguments], env=node_environment(), check=True, capture_output=True)


def test_a_backup_that_was_made_during_a_pause_restores_without_it(single, tmp_path):
    client, backup = single.client("A"), tmp_path / "backup"
    assert client.pipeline(transaction=False).set("a", 1).client_pause(3_600_000).save().execute() == [True] * 3
    assert client.info()["rdb_changes_since_last_save"] == 0
    assert not kvnode("backup", "{}:{}".format(*single.address("A")), backup).stderr
    single.stop("A")
    single.wipe("A")
    target = ["--id", "A", "--data", single.data("A"), "--cluster", single.spec, "--cluster-name", "second"]
    kvnode("restore", backup, *target)
    single.start("A", cluster_name="second")
    single.wait_for_leader()
    assert single.client("A").incr("a") == 2
