"""Renders the chart, and checks the parts that have no effect without a kubelet or a network."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from kvnode.admin.kubernetes.pod_folders import Site, create, place_of
from kvnode.config.members import MEMBERS_MAX
from kvnode.versions import RELEASE
from tests.support.cluster.deployments import DEPLOY

pytestmark = pytest.mark.skipif(not shutil.which("helm"), reason="needs helm")
VALUES = "operator/values.yaml"
USUAL = f"-n kvnode -f {VALUES}"
ALONE = "-n kvnode --set image=new,archive.location=s3://bucket"


@pytest.fixture
def root(tmp_path: Path) -> Path:
    create(tmp_path, "kvnode", "kvnode:test", 3, (), 1, 1)
    return tmp_path


def helm(root: Path, arguments: str) -> subprocess.CompletedProcess[str]:
    environment = {"PATH": os.environ["PATH"], "HOME": str(root), "KUBECONFIG": str(root / "none")}
    command = ["helm", *arguments.split(), DEPLOY / "helm"]
    return subprocess.run(command, cwd=root, env=environment, capture_output=True, text=True)


def render(root: Path, options: str = "", release: str = USUAL) -> dict[tuple[str, str], Any]:
    done = helm(root, f"template {release} {options}")
    assert (done.returncode, done.stderr) == (0, "")
    return {(each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(done.stdout)}


def test_the_chart_has_this_version_and_passes_the_linter(root: Path) -> None:
    chart = yaml.safe_load((DEPLOY / "helm/Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == RELEASE
    assert helm(root, f"lint --strict {USUAL}").returncode == 0
    assert helm(root, "lint --strict --set image=new").returncode == 0


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ("", "--set image"),
        ("-n kvnode --set namespace=kvnode,image=new", "pass -f"),
        ("--set image=new,replicas=0", "replicas"),
        ("--set image=new,settings.tls_peers=accept", "mutual TLS"),
        ("--set image=new,settings.TLS-PEERS=accept", "mutual TLS"),
        ("--set image=new,settings.protected=false", "settings.protected"),
        ("--set image=new,restore.name=monday", "no source"),
        ("--set image=new,restore.arguments=s3://bucket", "restore.name"),
        (f"{USUAL} --set restore.name=monday", "restore.name"),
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


def test_releases_share_no_name_or_selector_and_the_job_derives_their_hostnames(root: Path) -> None:
    names = "kvnode", "jobs", "1st", "kv-1st", "a.b", "a-b", "x" * 33, "x" * 52 + "a", "x" * 52 + "b"
    releases = [render(root, "--set archive.replicas=1"), *(render(root, release=f"{name} {ALONE}") for name in names)]
    assert len({key for objects in releases for key in objects}) == sum(map(len, releases))
    labels = []
    for objects in releases:
        assert all(re.fullmatch(r"[a-z][a-z0-9-]{0,59}[a-z0-9]", name) for _, name in objects)
        own = [
            each["spec"]["template"]["metadata"]["labels"]
            for each in objects.values()
            if "template" in each.get("spec", ())
        ]
        labels += [each["app.kubernetes.io/name"] for each in own]
        assert set(re.findall(r"app.kubernetes.io/name: (\S+)", yaml.dump([*objects.values()]))) == {*labels[-3:]}

        ((name, spec),) = [(name, each["spec"]) for (kind, name), each in objects.items() if kind == "StatefulSet"]
        member = (site := Site("kvnode", name)).member("A", 14)
        assert (member.host, place_of(member)) == (f"{name}-14.{spec['serviceName']}.kvnode.svc", (site, 14))
        ports = {each["name"]: each["port"] for each in objects["Service", spec["serviceName"]]["spec"]["ports"]}
        assert (ports["client"], ports["peer"]) == (member.client_port, member.peer_port)
    assert len({*labels}) == len(labels)


def test_the_defaults_admit_the_namespace_fit_one_worker_and_render_no_secret(root: Path) -> None:
    objects = render(root, release=f"jobs {ALONE}")
    assert objects == render(root, release=f"jobs {ALONE}")
    assert "Secret" not in {kind for kind, _ in objects}
    assert objects["Service", "jobs-kvnode"]["spec"]["ports"][0]["port"] == 6379
    rules = objects["NetworkPolicy", "jobs-kvnode"]["spec"]["ingress"]
    (applications,) = [rule for rule in rules if {"podSelector": {}} in rule["from"]]
    assert {each["port"] for each in applications["ports"]} == {6379, 8080, 26379}
    (peers,) = [rule["from"] for rule in rules if {"port": 16379} in rule["ports"]]
    assert [[*each["podSelector"]["matchLabels"].values()] for each in peers] == [
        ["jobs-kvnode"],
        ["jobs-kvnode-update"],
    ]

    def placement(objects: Any, name: str) -> tuple[bool, object]:
        pod = objects["StatefulSet", name]["spec"]["template"]["spec"]
        is_spread = "requiredDuringSchedulingIgnoredDuringExecution" in pod["affinity"]["podAntiAffinity"]
        return is_spread, pod["containers"][0]["resources"]["requests"]

    assert placement(objects, "jobs-kvnode") == (False, {"cpu": "250m", "memory": "1Gi"})
    assert placement(render(root, "--set onePodPerWorker=true", f"jobs {ALONE}"), "jobs-kvnode")[0]
    assert placement(render(root), "kvnode") == (True, {"cpu": "1", "memory": "3Gi"})


@pytest.mark.parametrize("release", [f"{USUAL} --set archive.replicas=1", ALONE])
def test_no_container_depends_on_the_entry_point_or_the_user_of_the_image(root: Path, release: str) -> None:
    specs = [each.get("spec", {}) for each in render(root, release=release).values()]
    pods = [spec["template"]["spec"] for spec in specs if "template" in spec]
    assert [pod["securityContext"]["runAsUser"] for pod in pods] == [10001] * 3
    assert all("command" in each for pod in pods for each in pod["containers"] + pod.get("initContainers", []))
