"""Runs the nodes that the files in deploy/ define. deployments.py describes how."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from kvnode.config.config import load
from tests.support.cluster import deployments as files
from tests.support.cluster.deployments import Systemd, assert_is_secured, manual_commands, unit_values
from tests.support.cluster.harness import Cluster, eventually


def system_calls(names: list[str]) -> set[str]:
    """Expand the groups of a systemd filter."""
    found = set()
    for name in names:
        if name.startswith("@"):
            text = subprocess.check_output(["systemd-analyze", "syscall-filter", name], text=True)
            found |= system_calls(re.findall(r"^ +([@\w-]+)$", text, re.MULTILINE))
        else:
            found.add(name)
    return found


def test_systemd(tmp_path: Path, clusters: list[Cluster]) -> None:
    clusters.append(machines := Systemd(tmp_path))
    machines.follow()
    assert "3 of 3 members up" in machines.printed
    assert_is_secured(machines)
    assert [f"/var/lib/{name}" for name in unit_values("StateDirectory")] == [files.DATA]
    assert [machines.stop(id) for id in machines.ids] == [0, 0, 0]


def test_members_of_a_secured_cluster_are_added_removed_and_replaced(tmp_path: Path, clusters: list[Cluster]) -> None:
    clusters.append(machines := Systemd(tmp_path))
    machines.follow()
    machines.add_machine("D", "10.0.0.4")
    machines.follow(manual_commands("Add a member", "MEMBERS.md"))
    machines.follow(manual_commands("Remove a member", "MEMBERS.md"))
    machines.lose_machine("C")
    machines.add_machine("E", "10.0.0.9")
    machines.follow(manual_commands("Replace a machine", "MEMBERS.md"))
    assert_is_secured(machines)
    for id in machines.ids:
        config = load({}, {}, machines.config(id) / "kvnode.toml")
        assert (list(config.member_ids), config.join) == (["A", "B", "E"], machines.info(id)["cluster_id"])
    machines.kill("A")
    machines.wait_for_leader()
    machines.check("kvclient --node 10.0.0.9:3000 --user app --password-file app.password get greeting")
    assert machines.printed.endswith("goodbye\n")


@pytest.mark.skipif(not (shutil.which("strace") and shutil.which("systemd-analyze")), reason="needs strace and systemd")
def test_the_unit_allows_every_system_call_of_a_node(tmp_path: Path, clusters: list[Cluster]) -> None:
    clusters.append(machines := Systemd(tmp_path))
    # With -D, the node is the process that the harness signals.
    machines.prefixes = {id: ["strace", "-D", "-f", "-A", "-o", f"{tmp_path}/{id}.trace"] for id in machines.ids}
    machines.follow()
    leader, follower = machines.wait_for_leader(), machines.followers()[0]
    client = machines.client(leader, **machines.credentials)
    for number in range(50):
        client.set(f"key:{number}", bytes(200_000))
    assert client.eval("return redis.call('incr', KEYS[1])", 1, "counter") == 1
    machines.check("kvnode checkpoint")
    machines.check(f"kvnode backup {machines.hosts[leader]}:3000 kvnode.backup")
    machines.check(f"kvnode cert renew --ca operator {files.CONFIG}/node.crt", leader)
    eventually(lambda: "TLS reloaded" in machines.log_text(leader), "the certificate is reloaded")
    machines.stop(follower)
    shutil.rmtree(tmp_path / "data" / follower)
    machines.start(follower)
    machines.wait_until_equal(timeout_s=60)
    assert [machines.stop(id) for id in machines.ids] == [0, 0, 0]

    trace = "".join(path.read_text(errors="replace") for path in tmp_path.glob("*.trace"))
    used = set(re.findall(r"^\d+ +(\w+)\(", trace, re.MULTILINE))
    assert {"fdatasync", "setsid", "socketpair", "timer_create"} <= used
    allowed, denied = unit_values("SystemCallFilter")
    assert used - (system_calls(allowed.split()) - system_calls(denied.removeprefix("~").split())) == set()
    (families,) = unit_values("RestrictAddressFamilies")
    assert set(re.findall(r" socket(?:pair)?\((\w+)", trace)) <= set(families.split())
    written = re.findall(r' openat\(AT_FDCWD, "(/[^"]*)", O_(?:WRONLY|RDWR)', trace)
    elsewhere = {path for path in written if not path.startswith(f"{tmp_path}/data/") and "__pycache__" not in path}
    assert elsewhere <= {"/dev/null", f"{tmp_path}/names.log"}


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="needs systemd-analyze")
def test_systemd_accepts_the_unit(tmp_path: Path) -> None:
    unit = tmp_path / files.UNIT.name
    unit.write_text(files.UNIT.read_text().replace("/opt/kvnode/bin/kvnode", sys.executable))
    verified = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, text=True)
    assert (verified.returncode, verified.stdout, verified.stderr) == (0, "", "")
    command = ["systemd-analyze", "security", "--offline=true", "--threshold=20", unit]  # Exposure up to 2.0.
    rated = subprocess.run(command, capture_output=True, text=True)
    assert (rated.returncode, rated.stderr) == (0, "")
