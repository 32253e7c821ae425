"""Runs nodes, fixtures and tools on the paths for macOS. On Linux, tests/support/like_macos.py selects those paths."""

import re
import socket
import subprocess
import sys
from contextlib import contextmanager

import pytest

from tests.support.cluster.applications import TIMEOUT_S, application, processes_of, run_application
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HANG_S, ROOT, eventually, node_environment
from tests.support.cluster.web import fetch
from tests.support.like_macos import make_python
from tests.support.suites import SUITES


@pytest.fixture(autouse=True)
def _python(tmp_path, monkeypatch):
    if sys.platform == "linux":
        monkeypatch.setattr(sys, "executable", make_python(tmp_path / "python"))


@pytest.mark.slow
@pytest.mark.parametrize(
    "selection",
    [
        ["--suite", "smoke", "-m", "not slow", *SUITES["smoke"].paths],
        ["tests/cluster/local/test_pytest_plugin.py", "-m", "not (slow or timing)"],
        ["tests/cluster/local/test_orphans.py", "-k", "exec or before_a_child or close_waits or cluster_command"],
    ],
    ids=["smoke", "fixtures", "orphans"],
)
def test_other_tests_pass(tmp_path, selection):
    command = [sys.executable, "-m", "pytest", f"--basetemp={tmp_path}/tests", *selection]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_log_is_appended_with_a_full_fsync(tmp_path):
    source = """
        import fcntl
        from kvnode.log.files import REAL
        fcntl.fcntl = lambda fd, command: print(command == fcntl.F_FULLFSYNC)
        REAL.fdatasync(1)
    """
    assert run_application(tmp_path, "-c", source) == "True\n"


def test_a_paused_node_dies_with_its_program_although_a_fork_keeps_the_lifeline(tmp_path):
    source = """
        import ctypes, signal, kvnode
        with kvnode.local_cluster(1).pause("A"):
            if worker := ctypes.PyDLL(None).fork():
                print(worker)
            signal.pause()
    """
    with application(tmp_path, "-c", source) as process:
        worker = int(process.stdout.readline())
        process.kill()
        process.wait()
        eventually(lambda: processes_of(tmp_path) == [worker], "the node and its guard exit")


def test_a_node_reports_its_resources_and_no_warning(make_cluster):
    cluster = started(make_cluster("A").with_http())
    info = cluster.client("A").info()
    assert 2**24 < info["used_memory"] <= info["used_memory_peak"] < 2**34
    assert info["maxclients"] == 10_000
    metrics = dict(re.findall(r"^process_(\w+) (.*)", fetch(cluster, "A", "/metrics").body.decode(), re.MULTILINE))
    assert 0 < float(metrics["open_fds"]) < float(metrics["max_fds"]) == 10_240
    assert metrics.keys() >= {"start_time_seconds", "resident_memory_bytes"}
    assert "level=warning" not in cluster.wait_for_log("A", "serving")


def test_a_node_asks_whether_another_server_has_its_port(make_cluster):
    cluster = make_cluster("A")
    with socket.create_server(cluster.address("A")) as other:
        assert "Address already in use" in cluster.refused_start("A")[1]
        other.setblocking(False)
        other.accept()[0].close()


def test_init_user_add_backup_and_restore_after_the_finder_has_seen_every_folder(make_cluster):
    cluster = make_cluster("A")
    root = cluster.directory
    config = "--config kvnode-cluster/node-A/kvnode.toml"

    def run(line):
        for folder in list(root.glob("**/")):
            for name in (".DS_Store", "._identity"):
                (folder / name).write_bytes(b"\0\0\0\1")
        login = "" if line.startswith("kvnode init") else ". kvnode-cluster/operator/env.sh; "
        command = ["sh", "-c", f'{login}"$0" -m {line} 2>&1', sys.executable]
        done = subprocess.run(command, cwd=root, env=node_environment(), capture_output=True, timeout=TIMEOUT_S)
        assert done.returncode == 0, done
        return done.stdout.decode()

    @contextmanager
    def serving():
        with application(root, "-m", "kvnode", "start", *config.split(), stderr=subprocess.STDOUT) as node:
            assert any("event=serving" in line for line in node.stdout)
            yield node.pid
            node.terminate()
            assert node.wait(HANG_S) == 0

    run(f"kvnode init --cluster {cluster.spec} --data {root}/data --sentinel-port-offset 0")
    run("kvnode user add local --acl-file kvnode-cluster/operator/users.acl")
    with serving() as pid:
        run("kvclient set key saved")
        run("kvnode user add app --save-password app.password")
        run("kvnode checkpoint")
        run("kvnode backup monday.backup")
        run("kvclient export keys.jsonl")
        run("kvclient set key later")
        assert f'"process_id": {pid}' in run("kvnode verify --json data/A")
    (root / "data/A/lock").write_text(f"{pid}\n")  # A killed node leaves this.
    assert '"process_id": null' in run("kvnode verify --json data/A")
    run("kvnode restore monday.backup")
    run(f"kvnode restore kvnode-cluster/operator/cluster.restore {config}")
    with serving():
        assert run("kvclient get key --user app --password-file app.password") == "saved\n"
