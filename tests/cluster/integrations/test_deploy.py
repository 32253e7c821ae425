"""Runs the nodes that the files in deploy/ define. deployments.py describes how."""

from __future__ import annotations

import re
import shlex
import shutil
import socket
import ssl
import subprocess
import tomllib
from contextlib import suppress
from pathlib import Path

import pytest
import redis

from kvnode.config.config import load
from tests.support.cluster import deployments as files
from tests.support.cluster.deployments import Compose, Deployment, Kubernetes, Systemd, manual_commands, unit_values
from tests.support.cluster.harness import HANG_S, ROOT, Cluster, eventually

GIB = 1024**3


def assert_is_secured(deployment: Deployment) -> None:
    for id in deployment.ids:
        security = deployment.info(id, "security")
        assert (security["protected"], security["tls_clients"], security["tls_peers"]) == (1, "required", "required")
        anonymous = deployment.credentials | {"username": None, "password": None}
        with pytest.raises(redis.AuthenticationError):
            deployment.client(id, **anonymous).get("greeting")
        with socket.create_connection(deployment.address(id), timeout=HANG_S) as plain, suppress(ConnectionResetError):
            plain.sendall(f"AUTH admin {deployment.credentials['password']}\r\n".encode())
            assert not plain.recv(100).startswith(b"+")
        assert (deployment.directory / "data" / id / "identity").exists(), "the data is not on the volume"
        assert "unprotected port" not in deployment.log_text(id)


def served_certificate(deployment: Deployment, id: str) -> str:
    return ssl.get_server_certificate(deployment.address(id), timeout=HANG_S)


def test_kubernetes(tmp_path: Path, clusters: list[Cluster]) -> None:
    clusters.append(pods := Kubernetes(tmp_path))
    pods.follow()
    assert "3 of 3 members up" in pods.printed
    assert_is_secured(pods)
    pods.check("kvnode verify kvnode.backup")
    for id in pods.ids:
        assert [pods.probe(id, kind) for kind in ("startup", "liveness", "readiness")] == [200, 200, 200]
        assert pods.get(id, "/metrics") == 401
        # The manual has changed the Secret.
        eventually(lambda id=id: "users reloaded" in pods.log_text(id), f"{id} has the new user")
        renewed = (pods.operator.parent / f"node-{id}/node.crt").read_text()
        eventually(lambda id=id, renewed=renewed: served_certificate(pods, id) == renewed, f"{id} is renewed")

    mounted = b"".join(path.read_bytes() for path in pods.config("kvnode-0").glob("..data/*"))
    for name in ("ca.key", "admin.password"):
        assert (pods.operator / name).read_bytes().strip() not in mounted

    login = "--user app --password-file kvnode-cluster/app.password --tls-ca-file kvnode-cluster/operator/ca.crt"
    for service in ("kvnode.kvnode.svc", "kvnode.kvnode.svc.cluster.local"):
        pods.check(f"kvclient --node {service}:3000 {login} incr visits")
    assert pods.printed.endswith("1\n2\n")

    # Without a quorum, a pod must leave the Service, but a restart would not help it.
    pods.kill("kvnode-1", "kvnode-2")
    eventually(lambda: pods.probe("kvnode-0", "readiness") == 503, "kvnode-0 is not ready")
    assert pods.probe("kvnode-0", "startup") == pods.probe("kvnode-0", "liveness") == 200
    assert pods.stop("kvnode-0") == 0


def test_compose(tmp_path: Path, clusters: list[Cluster]) -> None:
    clusters.append(compose := Compose(tmp_path))
    compose.follow()
    assert "3 of 3 members up" in compose.printed
    assert_is_secured(compose)
    compose.check("kvnode verify kvnode.backup")
    for id in compose.ids:
        assert compose.client(id, **compose.credentials).get("greeting") == b"hello"
        assert compose.get(id, "/metrics") == 401

    with (compose.config("A") / "kvnode.toml").open("a") as file:
        file.write('tls_client_certificates = "required"\n')
    eventually(lambda: compose.get("A", "/healthz") is None, "A requires client certificates")
    eventually(lambda: compose.health_check("A").returncode == 0, "A is healthy")

    image_check = shlex.join(files.IMAGE_HEALTH_CHECK)
    compose.kill("B", "C")
    eventually(lambda: compose.health_check("A").stdout.startswith("503"), "A is not ready")
    assert compose.health_check("A").returncode == 1
    compose.check(image_check, "A")
    assert compose.stop("A") == 0
    failed = compose.run(image_check, "A")
    assert (failed.returncode, failed.stderr) == (1, "")
    assert "Connection refused" in failed.stdout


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


def test_a_secured_cluster_recovers_from_a_lost_quorum(tmp_path: Path, clusters: list[Cluster]) -> None:
    clusters.append(machines := Systemd(tmp_path))
    machines.follow()
    machines.check("kvnode member add C=10.0.0.3:3000")  # C is a member, so this only writes `join` and the pin.
    machines.check(". operator/env.sh")
    machines.check('test -n "$KVCLIENT_CLUSTER_IDENTITY"')
    machines.lose_machine("A")
    machines.lose_machine("B")
    machines.follow(manual_commands("Recover from a lost quorum", "MEMBERS.md"))
    machines.add_machine("D", "10.0.0.4")
    machines.follow(manual_commands("Add a member", "MEMBERS.md"))
    machines.check("kvclient --node 10.0.0.4:3000 get greeting  # prints goodbye")
    machines.check('test "$KVCLIENT_NODES" = 10.0.0.3:3000,10.0.0.4:3000')


def test_the_nightly_backup_prunes_only_after_a_success_and_reports_problems(
    tmp_path: Path, clusters: list[Cluster]
) -> None:
    clusters.append(machines := Systemd(tmp_path))
    machines.follow()
    folder = tmp_path / "backups"
    machines.replacements |= {"/etc/kvnode-backup": str(tmp_path / "credentials"), "/var/backups/kvnode": str(folder)}
    machines.follow(manual_commands("Back up every night", "BACKUP.md", "bash"))
    *variables, schedule = manual_commands("Back up every night", "BACKUP.md", "crontab")
    job, _, count = schedule.partition(" root ")[2].rpartition(" ")

    def run_job(count: str) -> tuple[int, str]:
        done = machines.run(f'env -i PYTHONPATH="${{PYTHONPATH:-}}" {shlex.join(variables)} {job} {count}')
        return done.returncode, done.stdout + done.stderr

    assert run_job(count) == (0, "")
    (first,) = folder.iterdir()
    assert first.stat().st_mode & 0o077 == 0
    machines.check(f"kvnode restore /var/backups/kvnode/{first.name} --cluster-name new --id A --data restored")
    machines.check("kvnode inspect-log restored --key greeting  # prints goodbye")

    oldest = first.rename(folder / "nightly-20000101T030000Z.backup")
    corrupt, unrelated = folder / "nightly-20000102T030000Z.backup", folder / "incident.backup"
    corrupt.write_bytes(oldest.read_bytes()[:-1])
    unrelated.touch()
    (left_by_a_kill := folder / "new.backup.unfinished").mkdir()
    for name in ("lock", "backup"):
        (left_by_a_kill / name).touch()
    code, output = run_job("2")
    assert (code, f"kvnode verify {corrupt} failed" in output) == (1, True), output
    kept = set(folder.iterdir())
    assert (len(kept), oldest in kept, unrelated in kept) == (3, False, True)

    assert [run_job(count)[0] for count in ("0", "many", "")] == [2, 2, 2]
    machines.kill("B", "C")
    machines.wait_for_info("A", leader="")
    code, output = run_job("1")
    assert (code, "may lack some acknowledged writes" in output) == (1, True), output
    machines.kill("A")
    assert run_job("1")[0] == 2
    assert kept < set(folder.iterdir())
    (leaderless,) = set(folder.iterdir()) - kept
    assert leaderless.name.startswith("doubtful-")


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


def test_compose_publishes_ports_on_loopback_only() -> None:
    for service in files.COMPOSE["services"].values():
        assert {port.split(":")[0] for port in service["ports"]} == {"127.0.0.1"}
        assert "8080" in [port.split(":")[2] for port in service["ports"]]


def test_memory_limits_follow_the_sizing_rule() -> None:
    def needed(maxmemory: str) -> int:
        return 2 * load({"id": "A", "maxmemory": maxmemory}, {}).maxmemory + GIB

    for service in files.COMPOSE["services"].values():
        assert int(service["mem_limit"].removesuffix("m")) * 1024**2 >= needed(
            service["environment"]["KVNODE_MAXMEMORY"]
        )
    (maxmemory,) = [each["value"] for each in files.CONTAINER["env"] if each["name"] == "KVNODE_MAXMEMORY"]
    for resources in files.CONTAINER["resources"].values():
        assert int(resources["memory"].removesuffix("Gi")) * GIB >= needed(maxmemory)


def test_services_and_policies_select_the_pods_and_their_ports() -> None:
    selector = files.STATEFUL_SET["selector"]
    ports = {each["name"]: each["containerPort"] for each in files.CONTAINER["ports"]}
    for name in ("kvnode", files.STATEFUL_SET["serviceName"]):
        service = files.OBJECTS["Service", name]["spec"]
        assert service["selector"] == selector["matchLabels"]
        assert all(each["port"] == ports[each["targetPort"]] for each in service["ports"])
    assert files.STATEFUL_SET["podManagementPolicy"] == "Parallel"
    assert files.OBJECTS["PodDisruptionBudget", "kvnode"]["spec"] == {"maxUnavailable": 1, "selector": selector}
    (claim,) = files.STATEFUL_SET["volumeClaimTemplates"]
    assert {"name": claim["metadata"]["name"], "mountPath": files.DATA} in files.CONTAINER["volumeMounts"]

    policy = files.OBJECTS["NetworkPolicy", "kvnode"]["spec"]
    assert policy["podSelector"] == selector
    for direction, side in (("ingress", "from"), ("egress", "to")):
        (rule,) = [each for each in policy[direction] if {"port": ports["peer"]} in each["ports"]]
        assert rule[side] == [{"podSelector": selector}]


def test_the_image_has_this_version_and_its_build_gets_only_the_source() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert files.KUSTOMIZATION["images"][0]["newTag"] == project["version"]
    rules = [line for line in (ROOT / ".dockerignore").read_text().splitlines() if not line.startswith("#")]
    assert rules[0] == "*"
    source = {"kvnode", "kvclient", "pyproject.toml", "setup.py", "requirements.lock", "deploy/docker/probe.py"}
    included = {rule[1:] for rule in rules if rule.startswith("!")}
    assert included == {*source, project["readme"], *project["license-files"]}
