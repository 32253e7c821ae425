"""SAVE, which waits for this node's checkpoint."""

import pytest

from kvnode.node import events as ev
from kvnode.node.checkpoint_builder import job
from tests.support.small_cluster import led_by


@pytest.mark.parametrize("node", "AB")
def test_save_waits_for_a_slow_checkpoint_without_blocking_others(node):
    cluster = led_by("A")
    cluster.hosts[node].reader_is_stopped = True
    client = cluster.client(node).send("SET a 1", "SAVE", "INCR a")
    cluster.run(6000)
    assert client.take() == [b"OK"]
    assert cluster.client(node).wait_for("GET a") == b"1"
    seq = cluster["A"].raft.commit_seq
    cluster.hosts[node].reader_is_stopped = False
    cluster.run(200)
    assert client.take() == [b"OK", 2]
    assert cluster[node].checkpoints.seq == seq


def test_save_at_a_lagging_follower_includes_the_writes_of_other_nodes():
    cluster = led_by("A")
    client = cluster.client("B")
    assert [client.wait_for("SAVE"), client.wait_for("SAVE")] == [b"OK", b"OK"]
    cluster.hold("A>B")
    cluster.client("A").wait_for("SET a 1")
    seq = cluster["A"].raft.commit_seq
    client.send("SAVE")
    cluster.run(200)
    cluster.release("A>B")
    cluster.run_until(lambda: client.replies)
    assert client.take() == [b"OK"]
    assert cluster["B"].checkpoints.seq > seq


def test_save_outlives_a_failover():
    cluster = led_by("A")
    client = cluster.client("B").send("SAVE")
    cluster.settle()
    cluster.crash("A")
    cluster.run_until(lambda: client.replies)
    assert client.take() == [b"OK"]


def test_save_fails_without_a_quorum():
    cluster = led_by("A")
    cluster.crash("A", "C")
    assert cluster.client("B").wait_for("SAVE") == "-CLUSTERDOWN there is no leader; no checkpoint was created"


def test_save_reports_a_failed_checkpoint():
    cluster = led_by("A", "A")
    cluster.hosts["A"].reader_is_stopped = True
    client = cluster.client("A").send("SAVE")
    cluster.run_until(lambda: cluster["A"].checkpoints.is_folding)
    cluster.hosts["A"].post(ev.CHECKPOINT_FAILED, cluster["A"].applier.checkpoint_seq, "full", job.NO_SPACE, 100, None)
    cluster.run(100)
    assert client.take() == ["-ERR the checkpoint failed; this node's server log has the reason"]


@pytest.mark.parametrize(("node", "command"), [("A", "SAVE"), ("A", "BGSAVE"), ("B", "BGSAVE")])
def test_lastsave_advances_although_nothing_has_changed(node, command):
    cluster = led_by("A")
    client = cluster.client(node)
    assert client.wait_for("SAVE") == b"OK"
    before = client.ask("LASTSAVE")
    cluster.run(1000)
    assert client.ask("LASTSAVE") == before
    client.wait_for(command)
    assert client.ask("LASTSAVE") > before
