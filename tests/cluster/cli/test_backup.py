"""Tests restoring a lost cluster from a backup, and from directories copied while their nodes were running."""

from __future__ import annotations

import signal
import socket
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from kvnode.admin.backup import create
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.fetching import fetcher
from kvnode.admin.history import download
from kvnode.admin.history.choose_node import choose_node
from kvnode.admin.history.download import fetch_backup
from kvnode.cli import main
from kvnode.cli.progress import REPORTER
from kvnode.config.members import Address
from tests.support.cluster.fixtures import MakeCluster, started
from tests.support.cluster.harness import Cluster, eventually
from tests.support.cluster.restoring import NAME, kvnode, kvnode_output, restore


def address(cluster: Cluster, id: str) -> str:
    return f"{cluster.host}:{cluster.client_ports[id]}"


@contextmanager
def writing(cluster: Cluster, id: str) -> Iterator[list[int]]:
    """Set the keys n1, n2, ... in the background. The list holds the number of acknowledged writes."""
    acknowledged = [0]
    is_over = threading.Event()
    client = cluster.client(id)

    def write() -> None:
        while not is_over.wait(0.002):  # The pause bounds the data if the copy is slow.
            client.set(f"n{acknowledged[0] + 1}", acknowledged[0] + 1)
            acknowledged[0] += 1

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield acknowledged
    finally:
        is_over.set()
        thread.join()


def test_a_lost_cluster_is_restored_from_a_backup(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = started(make_cluster("ABC", {"segment_bytes": 4096, "checkpoint_min_bytes": 8192}))
    client = cluster.client("A")
    for number in range(300):
        client.set(f"key {number % 50}", f"value {number}")
    client.append("key 1", " and more")
    client.delete("key 2")
    digest = cluster.wait_until_equal()
    backup = tmp_path / "monday.backup"
    assert f"digest {digest}\n" in kvnode_output("backup", address(cluster, "B"), backup)
    assert digest in kvnode_output("verify", backup)

    cluster.kill("A", "B", "C")
    for id in "ABC":
        cluster.wipe(id)
    for id in "AB":
        assert f"digest {digest}\n" in restore(cluster, id, backup)
    cluster.options["cluster_name"] = NAME
    started(cluster)
    assert cluster.wait_until_equal() != ""
    assert cluster.digest("C") == digest
    assert cluster.client("C").set("key 2", "again")
    assert cluster.client("A").get("key 2") == b"again"


def test_a_backup_has_the_libraries(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = started(make_cluster("A"))
    source = "#!lua name=lib\nredis.register_function('f', function() return 7 end)"
    cluster.client("A").function_load(source)
    assert "FUNCTIONLOAD" in kvnode_output("inspect-log", cluster.data("A"))
    backup = tmp_path / "monday.backup"
    kvnode_output("backup", address(cluster, "A"), backup)
    kvnode_output("verify", backup)
    cluster.kill("A")
    cluster.wipe("A")
    restore(cluster, "A", backup)
    cluster.options["cluster_name"] = NAME
    assert started(cluster).client("A").fcall("f", 0) == 7


def test_copies_taken_under_load_restore_all_earlier_writes(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = started(make_cluster("ABC", {"segment_bytes": 4096, "checkpoint_min_bytes": 8192, "retain_bytes": 0}))
    with writing(cluster, "A") as acknowledged:
        eventually(lambda: acknowledged[0] >= 200, "some writes")
        before = acknowledged[0]
        copies = [tmp_path / "A", tmp_path / "B"]
        subprocess.run(["cp", "-r", cluster.data("A"), copies[0]], check=False)  # Files may vanish during the copy.
        copies[1].mkdir()
        archive = subprocess.run(["tar", "c", "-C", cluster.data("B"), "."], capture_output=True, check=False).stdout
        subprocess.run(["tar", "x", "-C", copies[1]], input=archive, check=True)
    cluster.kill("A", "B", "C")
    for id in "ABC":
        cluster.wipe(id)
    for id in "AB":
        report = restore(cluster, id, *copies)
        assert "after the copying began\n- all writes after " in report
        assert "if files vanished during the copy" in report
    cluster.options["cluster_name"] = NAME
    started(cluster)
    cluster.wait_until_equal()
    found = cluster.client("C").mget([f"n{number}" for number in range(1, before + 1)])
    assert found == [b"%d" % number for number in range(1, before + 1)]


def test_nodes_started_on_inconsistent_copies_suggest_restore(make_cluster: MakeCluster) -> None:
    """Each node's mark file is newer than its log."""
    cluster = started(make_cluster("ABC"))
    client = cluster.client("A")
    client.set("key", "value")
    cluster.wait_until_equal()
    marks = {}
    for id in "ABC":
        log = next(cluster.data(id).glob("*.log"))
        marks[id] = log.read_bytes()
    client.set("key", "later")
    cluster.wait_until_equal()
    cluster.kill("A", "B", "C")
    for id in "ABC":
        next(cluster.data(id).glob("*.log")).write_bytes(marks[id])
    cluster.start()
    eventually(lambda: "kvnode restore" in cluster.info("B")["why_no_leader"], "it names the command")
    cluster.wait_for_log("A", "kvnode restore")


def test_a_single_node_is_restored_to_an_earlier_seq(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = started(make_cluster("A", {"segment_bytes": 4096, "checkpoint_min_bytes": 4096, "retain_bytes": 0}))
    client = cluster.client("A")
    for number in range(120):
        client.set("key", number)
    seq = cluster.info("A")["last_seq"]
    digest = cluster.digest("A")
    client.flushall()
    peer_port = f"{cluster.host}:{cluster.peer_ports['A']}"
    output = kvnode("backup", peer_port, tmp_path / "full").stderr
    assert output == f"kvnode: {peer_port} is a peer port; use the node's client port\n"
    kvnode_output("backup", address(cluster, "A"), tmp_path / "full", "--with-log")
    cluster.kill("A")
    cluster.wipe("A")
    assert f"digest {digest}\n" in restore(cluster, "A", tmp_path / "full", "--until-seq", seq)
    cluster.options["cluster_name"] = NAME
    started(cluster)
    assert cluster.client("A").get("key") == b"119"


def test_a_node_without_a_quorum_is_backed_up_with_a_warning(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = started(make_cluster())
    cluster.client("A").set("key", "value")
    digest = cluster.wait_until_equal()
    cluster.kill("A", "B")
    cluster.wait_for_info("C", leader="")
    cluster.client("C").config_set("request_timeout_ms", 1000)  # The node must give up before the tool does.
    run = kvnode("backup", address(cluster, "C"), tmp_path / "last")
    assert run.returncode == 0, run.stderr
    assert "may lack some acknowledged writes (CLUSTERDOWN " in run.stderr
    assert f"digest {digest}\n" in run.stdout
    plan = choose_node(Connector(), Address(*cluster.address("C")), [], REPORTER)
    assert len(plan.fetcher.addresses) == 1, "no other member may supply its log"


@pytest.mark.slow
def test_a_stale_member_does_not_supply_the_backup(make_cluster: MakeCluster, tmp_path: Path) -> None:
    """The member is stale because it was restored from an earlier backup, so the others refuse it."""
    cluster = started(make_cluster("ABC", {"cluster_version_max": 2}))  # No identity tells the two backups apart.
    monday, tuesday, nightly = tmp_path / "monday", tmp_path / "tuesday", tmp_path / "nightly"
    for backup in (monday, tuesday):
        cluster.client("A").set("day", backup.name)
        kvnode_output("backup", address(cluster, "A"), backup)
    cluster.kill(*"ABC")
    for id, backup in zip("ABC", (tuesday, tuesday, monday), strict=True):
        cluster.wipe(id)
        restore(cluster, id, backup)
    cluster.options["cluster_name"] = NAME
    cluster.start("A", "B", gone_members="C")
    cluster.client(cluster.wait_for_leader()).set("day", "wednesday")
    digest = cluster.wait_until_equal()
    cluster.start("C", request_timeout_ms=1000)  # The node must give up before the tool does.

    run = kvnode("backup", address(cluster, "C"), nightly)
    assert run.returncode == 0, run.stderr
    assert "cannot confirm that it is up to date, so the backup comes from" in run.stderr
    assert f"digest {digest}\n" in run.stdout

    cluster.kill("A", "B")
    run = kvnode("backup", address(cluster, "C"), nightly)
    assert run.returncode == 1, run.stderr
    assert "Use another file name" in run.stderr
    assert digest in kvnode_output("verify", nightly)


def test_backup_fails_if_only_a_deposed_leader_remains(
    make_cluster: MakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = started(make_cluster())
    deposed, others = cluster.wait_for_leader(), cluster.followers()
    cluster.wait_until_equal()
    seq = cluster.info(deposed)["last_seq"]
    for id in others:
        cluster.send_signal(id, signal.SIGSTOP)
    with socket.create_connection(cluster.address(deposed)) as connection:
        connection.sendall(b"SET uncommitted 1\r\n" * 20)
        eventually(lambda: cluster.info(deposed)["durable_seq"] >= seq + 20, "the leader logs the writes")
        cluster.kill(*cluster.ids)
    cluster.start(*others)
    source = cluster.wait_for_leader()
    cluster.client(source).set("acknowledged", 1)

    def fetch_after_the_source_dies(*arguments: Any, **options: Any) -> None:
        cluster.kill(*others)
        cluster.start(deposed)
        fetch_backup(*arguments, **options)

    monkeypatch.setattr(download, "fetch_backup", fetch_after_the_source_dies)
    monkeypatch.setattr(create, "NICENESS", 0)
    monkeypatch.setattr(fetcher, "PATIENCE_S", 0)
    result = CliRunner().invoke(main, ["backup", address(cluster, source), str(tmp_path / "monday")])
    assert result.exit_code == 1, result.output
    assert "differs from the committed log" in result.stderr
    assert not list(tmp_path.glob("monday*"))


def test_without_a_quorum_an_empty_member_is_skipped(cluster, tmp_path):
    cluster.client("C").set("k", "v")
    cluster.wait_until_equal()
    cluster.kill(*"ABC")
    cluster.wipe("A")
    cluster.start("A", "C", request_timeout_ms=200)
    run = kvnode("backup", "--cluster", cluster.spec, tmp_path / "backup")
    assert (run.returncode, "1 key" in run.stdout) == (0, True), run
