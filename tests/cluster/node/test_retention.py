"""Retention and the checkpoint process on real nodes."""

import json
import shutil
import socket
import subprocess
import sys

import pytest

from kvnode.node.checkpoint_builder.job import PACKAGE_REPLACED, failure
from kvnode.node.disk_ops import MakeCheckpoint
from kvnode.runtime import checkpoint_process
from tests.support.cluster.checkpoints import make_checkpoint, persistence
from tests.support.cluster.harness import HANG_S, ROOT, eventually, node_environment, program
from tests.support.releases import release_environment, release_source


def start(cluster):
    cluster.start()
    cluster.wait_for_leader()
    return cluster.client("A")


def restore(cluster, seq):
    command = [*program("kvnode"), "restore", cluster.data("A"), "--until-seq", str(seq), "--cluster", cluster.spec]
    command += ["--cluster-name", "new", "--id", "A", "--data", cluster.directory / f"restored-{seq}"]
    return subprocess.run(command, capture_output=True, text=True, env=node_environment(), check=False)


def flush_and_make_two_checkpoints(cluster):
    """Return the seq before the FLUSHALL. By then the log no longer starts at seq 1."""
    client = start(cluster)
    for key in "ab":
        client.set(key, bytes(100_000))
        make_checkpoint(cluster)
    client.set("c", "1")
    seq = cluster.info("A")["last_seq"]
    client.flushall()
    for key in "xy":
        client.set(key, "1")
        make_checkpoint(cluster)
    return seq


def test_state_before_flushall_is_restorable_after_two_checkpoints(make_cluster):
    cluster = make_cluster("A", {"retain_bytes": "64KiB"})
    seq = flush_and_make_two_checkpoints(cluster)
    before = persistence(cluster)
    cluster.stop("A")
    start(cluster)
    after = persistence(cluster)

    restored = restore(cluster, seq)
    assert "3 keys" in restored.stdout, restored.stderr
    for field in "earliest_restorable_seq", "earliest_restorable_ms":
        assert after[field] == before[field] > 1
    assert restore(cluster, after["earliest_restorable_seq"]).returncode == 0
    assert restore(cluster, after["earliest_restorable_seq"] - 1).returncode == 2


def test_previous_release_opens_a_directory_with_more_than_two_checkpoints(make_cluster):
    release = release_environment("0.2.0")
    cluster = make_cluster("A", {"retain_bytes": "64KiB", "cluster_version_max": 1})
    flush_and_make_two_checkpoints(cluster)
    cluster.stop("A")
    assert len(list(cluster.data("A").glob("checkpoints/*"))) > 2
    cluster.environments["A"] = release
    del cluster.options["cluster_version_max"]
    assert sorted(start(cluster).keys()) == [b"x", b"y"]
    make_checkpoint(cluster)


def test_checkpoint_process_does_not_depend_on_its_standard_streams(make_cluster, tmp_path):
    (tmp_path / "sitecustomize.py").write_text(
        "import io, os, sys\n"
        "print('hello')\n"
        "os.write(1, b'\\xff no newline')\n"
        "sys.stdout = io.StringIO()\n"
        "sys.stdin.close()\n"
    )
    cluster = make_cluster("A")
    cluster.environments["A"] = {"PYTHONPATH": f"{tmp_path}:{ROOT}"}
    start(cluster).set("key", "value")
    make_checkpoint(cluster)


def install(source, target):
    shutil.rmtree(target, ignore_errors=True)
    for package in "kvnode", "kvclient":
        shutil.copytree(source / package, target / package)


@pytest.mark.parametrize("change", ["edited", "truncated", "removed"])
def test_node_does_not_run_a_replaced_package(make_cluster, tmp_path, change):
    packages = tmp_path / "packages"
    install(ROOT, packages)
    cluster = make_cluster("A")
    cluster.environments["A"] = {"PYTHONPATH": str(packages)}
    client = start(cluster)
    client.set("key", "value")
    if change == "edited":
        with (packages / "kvnode/node/checkpoint_builder/changes.py").open("a") as file:
            file.write("def fold(before, changes): return iter(())\n")
    elif change == "truncated":
        (packages / "kvnode/node/checkpoint_builder/changes.py").write_text("def fold(")
    else:
        shutil.rmtree(packages / "kvnode")
        (packages / "kvnode.py").touch()  # Hide the identical copy that a build without a compiler installs.
    client.bgsave()
    eventually(lambda: "restart the node" in cluster.log_text("A"), "the node asks for a restart")
    cluster.wait_for_info("A", "persistence", rdb_last_bgsave_status="err")
    cluster.wait_for_info("A", state="no checkpoints")
    assert "Traceback" not in cluster.log_text("A")
    assert client.get("key") == b"value"

    cluster.stop("A")
    install(ROOT, packages)
    assert start(cluster).get("key") == b"value"


def test_a_removed_virtual_environment_counts_as_a_replaced_package(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "executable", str(tmp_path / "bin/python"))
    monkeypatch.setattr(checkpoint_process, "__file__", str(tmp_path / "kvnode/runtime/checkpoint_process.py"))
    events = []
    checkpoint_process.CheckpointProcess(tmp_path, 0, events.extend).perform([MakeCheckpoint(1)])
    assert events == [failure(1, checkpoint_process.REPLACED, PACKAGE_REPLACED)]


def test_the_checkpoint_process_exits_silently_if_the_node_cannot_read_its_answer(tmp_path):
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.sendall(json.dumps([checkpoint_process.LOADED_FINGERPRINT, str(tmp_path), 1, 1]).encode() + b"\n")
        ours.shutdown(socket.SHUT_RD)
        command = [sys.executable, "-c", checkpoint_process.BOOTSTRAP, str(theirs.fileno()), *sys.path]
        run = subprocess.run(command, pass_fds=[theirs.fileno()], capture_output=True, text=True, timeout=HANG_S)
    assert (run.returncode, run.stderr) == (0, "")


def test_previous_release_makes_checkpoints_after_its_package_is_upgraded(make_cluster, tmp_path):
    packages = tmp_path / "packages"
    install(release_source("0.2.0"), packages)
    cluster = make_cluster("A")
    cluster.environments["A"] = {"PYTHONPATH": str(packages)}
    start(cluster).set("key", "value")
    install(ROOT, packages)
    make_checkpoint(cluster)
    cluster.stop("A")
    cluster.environments["A"] = release_environment("0.2.0")
    assert start(cluster).get("key") == b"value"
