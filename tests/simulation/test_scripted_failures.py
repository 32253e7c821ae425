"""Scripted forms of the seeds that have failed. Unlike a seed, a script keeps its meaning when the node changes."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

import pytest

from tests.simulation.client_connection import ClientConnection
from tests.simulation.options import draw
from tests.simulation.run import Simulation
from tests.support.node.members import begin, hold_records
from tests.support.small_cluster import Cluster, led_by


def test_a_stalled_follower_does_not_delay_the_checkpoint_of_a_voter_that_the_quorum_needs() -> None:
    cluster = led_by("B", checkpoint_min_bytes=500, retain_bytes=0, segment_bytes=4096)
    cluster.crash("C")
    client = cluster.client("B")
    while cluster["B"].raft.index.base_seq < 5:
        client.ask(f"SET key {'x' * 2000}")
        cluster.run(100)
    cluster.stop_disk("A")
    cluster.hosts["A"].reader_is_stopped = True
    cluster.start("C")
    client.send("SET key last")
    cluster.run(1000)
    assert client.take() == [b"OK"]


def test_a_forwarded_pop_outlasts_its_timeout_until_a_leader_settles_it() -> None:
    """Any earlier reply would lose the element, which the dead leader has popped."""
    cluster = led_by("A")
    cluster.client("A").ask("RPUSH list element")
    cluster.run(10)
    cluster.hold("A>C")
    client = cluster.client("C").send("BLMPOP 0.001 1 list LEFT")
    cluster.settle()
    cluster.crash("A", "B")
    cluster.run(10_000)
    assert (client.replies, client.is_closed) == ([], False)
    cluster.start("B")
    cluster.run_until(lambda: client.replies)
    assert client.take() == [[b"list", [b"element"]]]


def test_a_founder_that_gets_join_before_its_first_vote_waits_and_says_how_to_go_on() -> None:
    """Its directory looks like that of a founder that has lost its disk after the cluster grew."""
    cluster = Cluster("A", may_vote=False, down="A")
    host = cluster.hosts["A"]
    cluster.stop_disk("A")
    cluster.start("A")
    cluster.crash("A")
    host.join = cluster.cluster_id
    cluster.start("A")
    assert "delete the empty data directory of A and start it once without join" in cluster.ask_to_add("B", at="A")
    cluster.crash("A")
    cluster.wipe("A")
    host.join = ""
    cluster.start("A")
    assert cluster.client("A").wait_for("SET key value") == b"OK"


def test_a_pause_follows_cluster_time_when_all_clocks_jump() -> None:
    cluster = led_by("A", "A")
    client = cluster.client("A")
    client.wait_for("CLIENT PAUSE 60000")
    client.send("SET key value")
    cluster.run(1000)
    assert client.take() == []
    cluster.hosts["A"].wall_offset_ms = 7_200_000
    cluster.run(1000)
    assert client.take() == [b"OK"]


@pytest.mark.parametrize("is_lost", [False, True])
@pytest.mark.parametrize("write", ["SET watched new", "FLUSHALL"])
def test_exec_does_not_report_a_change_before_it_is_committed(write: str, is_lost: bool) -> None:
    cluster = led_by("A")
    client = cluster.client("A")
    client.ask("SET watched old")
    client.ask("WATCH watched")
    client.ask("SELECT 1")
    hold_records(cluster, "A", "BC")
    begin(cluster, "A", write).close()
    client.send("MULTI", "SET other value", "EXEC")
    cluster.run(100)
    assert cluster.client("C").ask("GET watched") == b"old"
    assert None not in client.replies
    if is_lost:
        cluster.partition("A")
        cluster.elect("B")  # The next leader lacks the watch, which also aborts the transaction.
    cluster.heal()
    cluster.run_until(lambda: client.replies == [b"OK", b"QUEUED", None])
    assert (cluster.client("C").wait_for("GET watched") == b"old") == is_lost


def test_a_read_whose_key_expires_during_a_transfer_does_not_crash_the_leader() -> None:
    """The read must run again. A reply without commands would wait for the uncommitted write in its place."""
    cluster = led_by("A")
    client = cluster.client("A")
    client.ask("CLIENT REPLYSEQ ON")
    client.ask("SET key value PX 200")
    hold_records(cluster, "A", "BC")
    begin(cluster, "A", "SET other value")
    assert not cluster["A"].raft.leading.request_transfer("B")  # The leader now deletes no expired key.
    cluster.hold("B>A C>A")
    client.send("GET key")
    cluster.run(100)
    cluster.release("B>A C>A")
    cluster.run(200)
    cluster.heal()
    cluster.run_until(lambda: client.replies)
    assert [reply for _, reply in client.take()] == [None]


def test_no_checkpoint_crashes_a_node_once_the_faults_have_stopped() -> None:
    """The final checks expect every node to run."""
    simulation = Simulation(replace(draw(7, changes=False), members=1), [])
    world, (host,) = simulation.world, simulation.hosts
    client = SimpleNamespace(id="client", on_data=lambda *_: None, on_closed=lambda *_: None)
    world.is_faulty = False
    with simulation.options.applied():
        host.start()
        for _ in range(50):
            world.run_until(world.now_ms + 1000)
            ClientConnection(client, host).send(["INCR", "count"], ["SAVE"])
    assert host.life == 1
    assert world.counts["checkpoints"] >= 40
