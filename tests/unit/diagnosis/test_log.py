"""Tests that `kvnode status` tells the operator about discarded and unrepairable entries, and that its advice works."""

import json

from tests.support.cli.virtual_tools import VirtualTools
from tests.support.node.scrubbing import PAUSE_MS, corrupt, evict_tail, fill, scrubbing_cluster
from tests.support.node.stale_directories import OLD, rolled_back_cluster, write
from tests.support.small_cluster import led_by


def warnings(tools, code=0):
    """Leave out the warnings about security, which every virtual cluster has."""
    report = json.loads(tools.run("status --json", code))
    return [each for each in report["warnings"] if each not in report["security_warnings"]]


def restart(cluster, member):
    cluster.crash(member)
    cluster.start(member)
    cluster.run(3000)


def corrupt_unread(cluster, member, seq):
    corrupt(cluster, member, seq)
    evict_tail(cluster, member)
    cluster.run(3 * PAUSE_MS)


def test_discarded_commits_are_reported_until_the_member_restarts(monkeypatch):
    cluster = rolled_back_cluster("AB")
    tools = VirtualTools(monkeypatch, cluster)
    cluster.start("A", "B")
    cluster.elect("A")
    cluster.start("C")
    commit_seq = cluster["C"].raft.commit_seq
    cluster.run(4000)
    (warning,) = warnings(tools)
    assert f"C has discarded committed entries up to seq {commit_seq}," in warning
    assert "Acknowledged writes may be lost." in warning
    restart(cluster, "C")
    assert not warnings(tools)


def test_an_old_copy_that_catches_up_has_discarded_nothing(monkeypatch):
    cluster = led_by("A")
    copy = cluster.hosts["C"].disk.copy()
    write(cluster, OLD, 10, 1)
    cluster.crash("C")
    cluster.hosts["C"].disk = copy
    cluster.start("C")
    cluster.run(4000)
    assert cluster.hosts["C"].incidents.divergences["log"] == 1
    assert not warnings(VirtualTools(monkeypatch, cluster))


def test_a_restart_is_advised_for_corrupt_history_that_the_peers_have_compacted(monkeypatch):
    cluster = scrubbing_cluster(retain_bytes=0)
    tools = VirtualTools(monkeypatch, cluster)
    cluster.hosts["B"].settings = {"retain_bytes": 2**30}
    restart(cluster, "B")
    for _ in range(3):
        fill(cluster)
        cluster.client("A").ask("BGSAVE")
        cluster.run(500)
    corrupt_unread(cluster, "B", 9)
    (warning,) = warnings(tools)
    assert "B has a corrupt entry at seq 9, and no intact copy is within reach. Only its history" in warning
    assert "when you restart B" in warning
    restart(cluster, "B")
    assert "corrupt" not in tools.run("status --wait 1")
    assert 9 <= cluster["B"].raft.index.base_seq < cluster["B"].checkpoints.seq


def test_no_restart_is_advised_while_any_corrupt_entry_is_needed_to_start(monkeypatch):
    cluster = scrubbing_cluster()
    tools = VirtualTools(monkeypatch, cluster)
    fill(cluster)
    cluster.client("A").ask("BGSAVE")
    cluster.run(500)
    fill(cluster)
    assert 9 < cluster["B"].checkpoints.seq < 40
    cluster.crash("A", "C")
    corrupt_unread(cluster, "B", 40)
    corrupt_unread(cluster, "B", 9)
    (warning,) = warnings(tools, code=1)
    assert "B has a corrupt entry at seq 40, and no intact copy is within reach. Keep B running" in warning
    assert "Start any member that is stopped." in warning
    cluster.start("A", "C")
    cluster.run(5000)
    assert not warnings(tools)


def test_a_single_node_advises_to_save_its_data(monkeypatch):
    cluster = led_by("A", ids="A", scrub_pause_ms=PAUSE_MS)
    fill(cluster)
    corrupt_unread(cluster, "A", 5)
    (warning,) = warnings(VirtualTools(monkeypatch, cluster))
    assert "needs that entry to start. If the warning stays, save the data with `kvclient export FILE`." in warning
