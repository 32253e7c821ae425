"""Renders the chart, and checks the parts that have no effect without a kubelet or a network."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from kvnode.admin.kubernetes.pod_folders import create
from kvnode.config.members import MEMBERS_MAX
from kvnode.versions import RELEASE
from tests.support.cluster.deployments import DEPLOY

pytestmark = pytest.mark.skipif(not shutil.which("helm"), reason="needs helm")
VALUES = "operator/values.yaml"
USUAL = f"-n kvnode -f {VALUES}"


@pytest.fixture
def root(tmp_path: Path) -> Path:
    create(tmp_path, "kvnode", "kvnode:test", 3, (), 1, 1)
    return tmp_path


def helm(root: Path, arguments: str) -> subprocess.CompletedProcess[str]:
    environment = {"PATH": os.environ["PATH"], "HOME": str(root), "KUBECONFIG": str(root / "none")}
    command = ["helm", *arguments.split(), DEPLOY / "helm"]
    return subprocess.run(command, cwd=root, env=environment, capture_output=True, text=True)


def render(root: Path, options: str = "") -> dict[tuple[str, str], Any]:
    done = helm(root, f"template {USUAL} {options}")
    assert (done.returncode, done.stderr) == (0, "")
    return {(each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(done.stdout)}


def test_the_chart_has_this_version_and_passes_the_linter(root: Path) -> None:
    chart = yaml.safe_load((DEPLOY / "helm/Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == RELEASE
    assert helm(root, f"lint --strict {USUAL}").returncode == 0


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ("-n kvnode --set image=new", "pass -f"),
        (f"-n other -f {VALUES}", "for the namespace kvnode, not other"),
        (f"{USUAL} --set replicas=5", "replicas"),
        (f"{USUAL} --set archive.location=s3://bucket", "location"),
        (f"{USUAL} --set memory=3GiB", "memory"),
        (f"{USUAL} --set settings.DATA=/tmp", "settings.DATA"),
        (f"{USUAL} --set settings.password=secret", "settings.password"),
        (f"{USUAL} --set settings.cluster-name=new", "settings.cluster-name"),
    ],
)
def test_bad_values_are_refused(root: Path, options: str, reason: str) -> None:
    done = helm(root, f"template {options}")
    assert (done.returncode, reason in done.stderr) == (1, True), done.stderr


def test_services_and_policies_select_the_pods_and_their_ports(root: Path) -> None:
    objects = render(root)
    stateful_set = objects["StatefulSet", "kvnode"]["spec"]
    selector, (container,) = stateful_set["selector"], stateful_set["template"]["spec"]["containers"]
    ports = {each["name"]: each["containerPort"] for each in container["ports"]}
    headless = objects["Service", stateful_set["serviceName"]]["spec"]
    assert (stateful_set["serviceName"], headless["clusterIP"]) == ("members", "None")
    assert headless["publishNotReadyAddresses"]
    for service in (headless, objects["Service", "kvnode"]["spec"]):
        assert service["selector"] == selector["matchLabels"]
        assert all(each["port"] == ports[each["targetPort"]] for each in service["ports"])
    assert [each["memory"] for each in container["resources"].values()] == ["3Gi", "3Gi"]
    assert len(objects["Role", "kvnode-update"]["rules"][-1]["resourceNames"]) == MEMBERS_MAX

    policy = objects["NetworkPolicy", "kvnode"]["spec"]
    assert policy["podSelector"] == selector
    assert {each["port"] for rule in policy["ingress"] for each in rule["ports"]} == {*ports.values()}
    for direction, side in (("ingress", "from"), ("egress", "to")):
        (rule,) = [each for each in policy[direction] if {"port": ports["peer"]} in each["ports"]]
        assert rule[side] == [{"podSelector": selector}]


def test_the_archiver_is_optional_and_reaches_only_the_client_port(root: Path) -> None:
    assert ("Deployment", "kvnode-archive") not in render(root)
    objects = render(root, "--set archive.replicas=2,archive.podLabels.identity=cloud")
    archiver = objects["Deployment", "kvnode-archive"]["spec"]
    assert archiver["template"]["metadata"]["labels"] == archiver["selector"]["matchLabels"] | {"identity": "cloud"}
    rule = {"from": [{"podSelector": archiver["selector"]}], "ports": [{"port": 3000}]}
    assert rule in objects["NetworkPolicy", "kvnode"]["spec"]["ingress"]


def test_the_job_gets_a_new_name_exactly_when_the_pods_change(root: Path) -> None:
    def job(options: str = "") -> str:
        (name,) = [name for kind, name in render(root, options) if kind == "Job"]
        return name

    changes = "image=new", "memory=4Gi", "settings.timeout=9", "podAnnotations.a=b"
    assert len({job(), *(job(f"--set {each}") for each in changes)}) == 1 + len(changes)
    assert job() == job("--set archive.replicas=1")


def test_optional_values(root: Path) -> None:
    values = "networkPolicy=false,onePodPerWorker=false,storageClass=ssd,settings.tls_client_certificates=required"
    objects = render(root, f"--set {values}")
    stateful_set = objects["StatefulSet", "kvnode"]["spec"]
    pod = stateful_set["template"]["spec"]
    assert ("NetworkPolicy", "kvnode") not in objects
    assert [*pod["affinity"]["podAntiAffinity"]] == ["preferredDuringSchedulingIgnoredDuringExecution"]
    assert stateful_set["volumeClaimTemplates"][0]["spec"]["storageClassName"] == "ssd"
    assert pod["containers"][0]["readinessProbe"]["exec"] == {"command": ["python", "/opt/kvnode/probe.py", "/readyz"]}
