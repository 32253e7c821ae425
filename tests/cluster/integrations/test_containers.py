"""Runs the containers that the files in deploy/ define. deployments.py describes how."""

from __future__ import annotations

import shlex
import ssl
import tomllib
from pathlib import Path

from kvnode.config.config import load
from tests.support.cluster import containers as files
from tests.support.cluster.containers import Compose, Kubernetes
from tests.support.cluster.deployments import Deployment, assert_is_secured
from tests.support.cluster.harness import HANG_S, ROOT, Cluster, eventually

GIB = 1024**3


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
