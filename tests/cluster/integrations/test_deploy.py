"""Runs the nodes that the files in deploy/ define. deployments.py describes how."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import redis

from tests.support.cluster import deployments as files
from tests.support.cluster.deployments import Systemd, assert_is_secured, manual_commands, unit_values
from tests.support.cluster.harness import Cluster, eventually


def test_systemd(tmp_path: Path, clusters: list[Cluster]) -> None:
    clusters.append(machines := Systemd(tmp_path))
    machines.follow()
    assert "3 of 3 members up" in machines.printed
    assert_is_secured(machines)
    login = machines.credentials | {"username": "app"}
    login["password"] = (machines.working_directory / "app.password").read_text().strip()
    for id in machines.ids:
        assert machines.info(id)["maxmemory_bytes"] > 0
        with redis.Redis(machines.hosts[id], machines.client_ports[id] + 20_000, **login) as sentinel:
            assert sentinel.sentinel_master("mymaster")["ip"] == machines.hosts[machines.wait_for_leader()]
    assert [f"/var/lib/{name}" for name in unit_values("StateDirectory")] == [files.DATA]
    assert [machines.stop(id) for id in machines.ids] == [0, 0, 0]


def node_files(machines: Systemd) -> dict[Path, bytes]:
    folders = [each for id in machines.ids for each in (machines.config(id), machines.working_directory / f"node-{id}")]
    return {file: file.read_bytes() for folder in folders for file in folder.iterdir()}


def replace(machines: Systemd, old: str, new: str, host: str) -> None:
    machines.add_machine(new, host)
    text = "\n".join(manual_commands("Replace a machine"))
    machines.follow(text.replace(" E", f" {new}").replace(" C ", f" {old} ").replace("10.0.0.9", host).splitlines())


def assert_is_healthy(machines: Systemd) -> None:
    report = json.loads(machines.run("kvnode status --json").stdout)
    assert ([each["id"] for each in report["members"]], report["warnings"]) == (list(machines.ids), [])
    machines.check("kvclient --user app --password-file app.password get greeting  # prints goodbye")


@pytest.mark.slow
def test_all_founders_are_replaced_and_no_member_ever_needs_new_files(tmp_path: Path, clusters: list[Cluster]) -> None:
    def lose_disk(id: str) -> None:
        machines.stop(id)
        shutil.rmtree(tmp_path / "data" / id)
        machines.start(id)
        machines.wait_until_all_vote()
        assert_is_healthy(machines)

    clusters.append(machines := Systemd(tmp_path))
    machines.follow()
    first = node_files(machines)
    machines.add_machine("D", "10.0.0.4")
    machines.check("kvnode member add D=10.0.0.44:3000 --no-wait")
    machines.follow(manual_commands("Add a member"))
    machines.follow(manual_commands("Remove a member"))
    machines.check("kvnode member replace C X=10.0.0.44:3000 --no-wait && kvnode member remove X")
    assert node_files(machines) == first

    machines.lose_machine("C")
    replace(machines, "C", "E", "10.0.0.9")
    first = node_files(machines) | first
    machines.lose_machine("B")
    replace(machines, "B", "F", "10.0.0.2")
    lose_disk("A")  # It lists B at the address of F, and C.
    assert {file: text for file, text in node_files(machines).items() if file in first}.items() <= first.items()
    machines.check("kvnode transfer-leader A")
    replace(machines, "A", "G", "10.0.0.7")
    lose_disk("E")  # It lists only A and B.
    machines.kill(*machines.ids)
    machines.start_all()
    assert_is_healthy(machines)
    assert_is_secured(machines)
    machines.check('sh push.sh && test "$KVCLIENT_NODES" = 10.0.0.9:3000,10.0.0.2:3000,10.0.0.7:3000')


@pytest.mark.slow
def test_the_advice_for_members_at_new_addresses_works(tmp_path: Path, clusters: list[Cluster]) -> None:
    def edit(id: str, member: str) -> None:
        file = machines.config(id) / "kvnode.toml"
        file.write_text(re.sub(rf'\b{member[0]}=[^,"]+', member, file.read_text()))

    def move(id: str, host: str) -> None:
        machines.kill(id)
        machines.hosts[id] = machines.local(host)
        edit(id, machines.local(f"{id}={host}:3000"))
        machines.start(id)

    def advice(pattern: str, count: int) -> list[str]:
        def find() -> list[str]:
            return re.findall(pattern, machines.run("kvnode status").stdout)

        eventually(lambda: len(find()) == count, "status gives advice", poll_s=3)
        return find()

    clusters.append(machines := Systemd(tmp_path))
    machines.follow()
    move("C", "10.0.0.33")
    (command,) = advice(r"stop it, and run `(.*?)`", 1)
    machines.lose_machine("C")
    machines.add_machine("D", "10.0.0.33")
    start = "ssh root@10.0.0.33 systemctl enable --now kvnode"
    machines.follow([command.replace("NEW_ID", "D"), "sh push.sh D", start])
    assert_is_healthy(machines)

    machines.kill("D")
    move("B", "10.0.0.22")
    (member,) = advice(r"put (\S+) in the cluster setting of every member", 1)
    machines.kill("A", "B")
    for id in machines.ids:
        edit(id, member)
    machines.start_all()
    assert machines.client("B", **machines.credentials).get("greeting") == b"goodbye"


@files.needs_tracing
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
    elsewhere = {
        path for path in files.assert_unit_allows(files.UNIT, trace) if not path.startswith(f"{tmp_path}/data/")
    }
    assert elsewhere <= {"/dev/null", f"{tmp_path}/names.log"}


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="needs systemd-analyze")
@pytest.mark.parametrize("name", ["kvnode.service", "kvnode-archive.service"])
def test_systemd_accepts_the_unit(tmp_path: Path, name: str) -> None:
    unit = tmp_path / name
    unit.write_text(files.UNIT.with_name(name).read_text().replace("/opt/kvnode/bin/kvnode", sys.executable))
    verified = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, text=True)
    assert (verified.returncode, verified.stdout, verified.stderr) == (0, "", "")
    command = ["systemd-analyze", "security", "--offline=true", "--threshold=20", unit]  # Exposure up to 2.0.
    rated = subprocess.run(command, capture_output=True, text=True)
    assert (rated.returncode, rated.stderr) == (0, "")
