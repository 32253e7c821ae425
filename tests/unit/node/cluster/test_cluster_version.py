"""Tests that the cluster version increases only while all members allow it, and never decreases."""

from dataclasses import replace

import pytest

from kvnode.net.frames import frame
from kvnode.node import events as ev
from kvnode.node.cluster import cluster_version
from kvnode.node.peers import wire
from kvnode.versions import SUPPORTED
from tests.support.small_cluster import Cluster, led_by

DELAY_MS = 3_000


@pytest.fixture(autouse=True)
def short_delay(monkeypatch):
    monkeypatch.setattr(cluster_version, "RAISE_DELAY_MS", DELAY_MS)


def versions(cluster, members="ABC"):
    return {cluster[member].applier.keyspace.version for member in members}


def restart(cluster, members, version_max=SUPPORTED):
    cluster.settings["cluster_version_max"] = version_max
    cluster.crash(*members)
    cluster.start(*members)
    cluster.elect("A")


@pytest.mark.parametrize("version", range(SUPPORTED + 1))
def test_a_new_cluster_starts_at_the_highest_allowed_version(version):
    assert versions(led_by("A", cluster_version_max=version)) == {version}


def test_a_new_cluster_gets_its_version_if_a_member_dies_before_the_first_election():
    cluster = Cluster()
    cluster.crash("C")
    cluster.elect("A")
    assert versions(cluster, "A") == {SUPPORTED}


@pytest.mark.parametrize("held", [1, 2])
@pytest.mark.parametrize("holder", "AC")
def test_one_member_holds_the_whole_cluster(holder, held):
    cluster = led_by("A", cluster_version_max=held)
    restart(cluster, "ABC".replace(holder, ""))
    cluster.run(2 * DELAY_MS)
    assert versions(cluster) == {held}
    restart(cluster, holder)
    cluster.run(DELAY_MS - 200)
    assert versions(cluster) == {held}
    cluster.run(500)
    assert versions(cluster) == {SUPPORTED}
    for host in cluster.hosts.values():
        assert ("info", "cluster version raised", {"previous": held, "version": SUPPORTED}) in host.log_events


@pytest.mark.parametrize("start", range(SUPPORTED))
@pytest.mark.parametrize("fault", ["crash", "hold"])
def test_the_version_does_not_rise_while_a_member_is_down_or_silent(start, fault):
    cluster = led_by("A", cluster_version_max=start)
    restart(cluster, "ABC")
    getattr(cluster, fault)("C")
    cluster.run(DELAY_MS)
    cluster.client("A").send("HSET h f v")
    cluster.run(DELAY_MS)
    assert versions(cluster, "AB") == {start}


def test_the_version_rises_only_when_its_entry_commits():
    cluster = led_by("A", cluster_version_max=1)
    restart(cluster, "ABC")
    cluster.stop_disk("B", "C")
    cluster.run(DELAY_MS + 200)
    assert cluster.log("A")[-1] == ("VERSION", SUPPORTED)
    assert versions(cluster) == {1}


def test_the_version_survives_expiry_flushall_checkpoints_and_restarts():
    cluster = led_by("A")
    for _ in range(2):
        cluster.client("A").send("SET k v EX 100", "FLUSHALL", "BGSAVE")
        cluster.run(500)
        assert versions(cluster) == {SUPPORTED}
    restart(cluster, "ABC", version_max=1)
    assert cluster["A"].checkpoints.seq == 7
    assert versions(cluster) == {SUPPORTED}


@pytest.mark.parametrize(("version", "format_number"), [(1, 1), (2, 2), (3, 2)])
def test_the_checkpoint_format_changes_only_at_version_2(version, format_number):
    cluster = led_by("A", cluster_version_max=version)
    cluster.client("A").send("SET k v", "BGSAVE")
    cluster.run(500)
    data = cluster.hosts["A"].disk.file(cluster["A"].checkpoints.newest.path).data
    assert b"kvnode checkpoint%c" % format_number in data


@pytest.mark.parametrize(
    ("version", "fields", "is_refused"), [(1, [], False), (2, [], True), (2, [2, ""], False), (3, [2, ""], True)]
)
def test_a_release_that_lacks_the_version_is_refused_in_both_directions(version, fields, is_refused):
    cluster = led_by("A", cluster_version_max=version)
    cluster.crash("C")
    host = cluster.hosts["A"]
    host.post(ev.LINK_ACCEPTED, 998, "C:1")
    hello = [wire.MAGIC, 1, cluster.cluster_id, "C", "A", "data", None, None, 1, 0, *fields]
    host.post(ev.LINK_BYTES, 998, frame(hello))
    host.post(ev.LINK_DIALED, 999, "C", "data", "C:1")
    host.post(ev.LINK_BYTES, 999, frame(["welcome", 1, *fields]))
    host.turn()
    assert host.outputs.link_closes == ([998, 999] if is_refused else [])


@pytest.mark.parametrize("members", ["A", "ABC"])
def test_a_hold_below_the_cluster_version_is_reported(members):
    cluster = led_by("A", members)
    restart(cluster, members, version_max=1)
    cluster.run(3_000)
    events = [event for _, event, _ in cluster.hosts["A"].log_events]
    assert events.count("cluster_version_max has no effect: the cluster version is already higher") == 1


@pytest.mark.parametrize(
    "command", ["LPUSH k a", "SADD k a", "ZADD k 1 a", "XADD k * f v", "XGROUP CREATE k g 0 MKSTREAM", "PUBLISH c m"]
)
def test_collections_and_messages_wait_for_version_2(command):
    cluster = led_by("A", cluster_version_max=1)
    client = cluster.client("B").send(command)
    transaction = cluster.client("A").send("MULTI", "SET other 1", command, "EXEC")
    cluster.run(2_100)
    for reply in (client.take()[0], transaction.take()[-1]):
        assert reply.startswith("-CLUSTERDOWN this needs cluster version 2, but cluster_version_max holds it at 1")
    assert client.ask("DBSIZE") == 0
    assert versions(cluster) == {1}


@pytest.mark.parametrize("held", range(SUPPORTED))
def test_upgrade_raises_the_version_at_once_and_the_members_holds_do_no_harm(held):
    cluster = led_by("A", cluster_version_max=held)
    cluster.client("B").ask("SUBSCRIBE news")
    assert cluster.client("B").ask("UPGRADE") == "-TRYAGAIN B is not the leader"
    assert cluster.client("A").ask("UPGRADE") == b"OK"
    cluster.run(300)
    assert versions(cluster) == {SUPPORTED}
    assert cluster.client("A").ask("PUBLISH news hello") == 1
    restart(cluster, "ABC", held)
    assert cluster.client("C").wait_for("CONFIG CLUSTERSET timeout 100") == b"OK"
    assert cluster.client("C").ask("BGSAVE") == b"Background saving started"
    assert cluster["A"].reporter.can_exchange("B")


@pytest.mark.parametrize("fault", ["down", "old"])
def test_upgrade_needs_every_member_and_is_not_remembered(fault):
    cluster = led_by("A", cluster_version_max=3)
    assert cluster.client("A").ask("UPGRADE") == b"OK"
    if fault == "down":
        cluster.crash("C")
    else:
        link = cluster["A"].peers.links.accepted["C", wire.CONTROL]
        link.info = replace(link.info, supported=3)
    cluster.run(100)
    assert cluster.client("A").ask("UPGRADE") == "-TRYAGAIN C may be down or run an older release"
    restart(cluster, "C", 3)
    cluster.run(2 * DELAY_MS)
    assert versions(cluster) == {3}


def install_next_release(cluster, monkeypatch, version_max=SUPPORTED + 1):
    monkeypatch.setattr("kvnode.versions.SUPPORTED", SUPPORTED + 1)
    restart(cluster, "ABC", version_max)


@pytest.mark.parametrize("end", ["UPGRADE", "CONFIG CLUSTERUNSET cluster_version_max"])
def test_a_logged_hold_survives_restarts_and_a_failover(monkeypatch, end):
    cluster = led_by("A")
    assert cluster.client("B").ask(f"CONFIG CLUSTERSET cluster_version_max {SUPPORTED}") == b"OK"
    install_next_release(cluster, monkeypatch)
    cluster.elect("C")
    cluster.run(2 * DELAY_MS)
    assert versions(cluster) == {SUPPORTED}
    assert cluster.client("C").ask(end) == b"OK"
    cluster.run(DELAY_MS + 300)
    assert versions(cluster) == {SUPPORTED + 1}


def test_the_version_does_not_rise_behind_an_uncommitted_hold(monkeypatch):
    cluster = led_by("A")
    install_next_release(cluster, monkeypatch)
    cluster.run(DELAY_MS - 200)
    cluster.stop_disk("B", "C")
    client = cluster.client("A").send(f"CONFIG CLUSTERSET cluster_version_max {SUPPORTED}")
    cluster.run(400)
    cluster.start_disk("B", "C")
    cluster.run(300)
    assert (client.take(), versions(cluster)) == ([b"OK"], {SUPPORTED})


def test_a_hold_that_is_left_from_the_last_upgrade_does_not_block_the_next(monkeypatch):
    cluster = led_by("A")
    install_next_release(cluster, monkeypatch, version_max=SUPPORTED - 1)
    cluster.run(DELAY_MS + 300)
    assert versions(cluster) == {SUPPORTED + 1}
