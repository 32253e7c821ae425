"""Follows the manual with Helm and a real control plane. No kubelet runs the pods; pods.py stands in for it."""

from __future__ import annotations

import gzip
import shutil
import ssl
import subprocess
from base64 import b64decode
from pathlib import Path

import pytest

from tests.support.cluster.control_plane import needs_kubernetes
from tests.support.cluster.deployed_archive import archive_greeting, write_archive_env
from tests.support.cluster.deployments import assert_is_secured, manual_commands
from tests.support.cluster.harness import HANG_S, ROOT, Cluster, eventually
from tests.support.cluster.pods import Kubernetes, assert_serves, counting, delete
from tests.support.cluster.s3_server import SECRET, S3Server
from tests.support.releases import COMMITS, release_source

pytestmark = [needs_kubernetes, pytest.mark.slow]

(INSTALL,) = [line for line in manual_commands("Kubernetes with your own folders") if line.startswith("helm ")]
(UPGRADE,) = manual_commands("Update the pods")
START_UPGRADE = UPGRADE.partition(" --wait")[0]
(GROW,) = manual_commands("Scale the pods")
SHRINK = GROW.replace("5", "3")
PUSH = "kvnode kubernetes push"


@pytest.fixture
def pods(tmp_path: Path, clusters: list[Cluster]) -> Kubernetes:
    clusters.append(pods := Kubernetes(tmp_path))
    pods.follow()
    pods.check("kvclient set greeting hello")
    return pods


def assert_refused(pods: Kubernetes, line: str, reason: str) -> None:
    before = pods.uids(), pods.objects("secrets").get("kvnode")
    done = pods.run(line)
    assert done.returncode != 0
    assert reason in done.stderr
    assert (pods.uids(), pods.objects("secrets").get("kvnode")) == before


def test_three_five_three_and_five_members_and_a_lost_volume(pods: Kubernetes) -> None:
    shutil.copytree(pods.operator.parent, pods.directory / "outdated")
    with counting(pods):
        pods.check(f"{GROW}  # prints kvnode-4 has caught up and votes")
        assert_serves(pods, 5)
        volume = pods.volume("kvnode-3")
        pods.check("kvnode transfer-leader kvnode-4")
        pods.check(f"{SHRINK}  # prints Voters: kvnode-0, kvnode-1, kvnode-2.")
        assert_serves(pods, 3)

        # A pod that cannot start interrupts the command.
        pods.broken.add("kvnode-3")
        assert "timed out" in pods.run(f"{GROW} --timeout 3").stderr
        pods.broken.clear()
        pods.check(f"{GROW}  # prints Voters: kvnode-0, kvnode-1, kvnode-2, kvnode-3-v2, kvnode-4-v2.")
        assert_serves(pods, 5)
        assert {path.parent.name for path in volume.glob("*/identity")} == {"kvnode-3", "kvnode-3-v2"}

        lost = pods.volume("kvnode-1")
        pods.follow(manual_commands("Replace a volume"))
        assert_serves(pods, 5)
        assert pods.volume("kvnode-1") != lost

        before = pods.uids()
        pods.check("helm rollback kvnode 1 -n kvnode --wait --wait-for-jobs")
        assert pods.uids() == before
        assert_refused(pods, f"{PUSH} --folders outdated", "no folder for the member kvnode-3-v2")

        pods.check("kubectl -n kvnode scale statefulset kvnode --replicas 3")
        pods.wait_for_ready(0, 1, 2)
        # The removed member returns to its address with its data and its certificate.
        removed = f"--config kvnode-cluster/removed-node-kvnode-3/kvnode.toml --data {volume.name}/kvnode-3"
        assert pods.run(f"kvnode start {removed} --http off", "kvnode-3").returncode == 6
        pods.check(PUSH)
        assert_serves(pods, 5)

    assert pods.count_through_sentinels(["kvnode-4.members.kvnode.svc.cluster.local:23000"], "kvnode-0") == 1
    assert_refused(pods, INSTALL.replace("install kvnode", "install second"), "cannot be imported")
    pods.check("helm uninstall kvnode -n kvnode")
    pods.wait_for_ready()
    pods.follow([INSTALL.replace("install kvnode", "install second")])
    assert_serves(pods, 5)
    pods.check("kvnode status  # prints 5 of 5 members up")


def test_applying_the_output_of_helm_template_updates_the_pods(pods: Kubernetes) -> None:
    template = START_UPGRADE.replace("upgrade", "template")
    for change in ("memory=4Gi", "image=kvnode:new"):
        before, since = pods.uids(), len(pods.log_text("update"))
        pods.check(f"{template} --set minReadySeconds=0,{change} | kubectl -n kvnode apply -f -")
        pods.check("kubectl -n kvnode wait job --all --for condition=complete --timeout 9m")
        pods.wait_for_log("update", "All pods are up to date", since)
        assert_serves(pods, 3)
        assert not before.items() & pods.uids().items()


def test_an_update_waits_while_a_member_is_down_and_can_repair_it(pods: Kubernetes) -> None:
    def upgrade(options: str, line: str) -> None:
        since = len(pods.log_text("update"))
        pods.follow([f"{START_UPGRADE} {options}"])
        pods.wait_for_log("update", line, since)

    def replaced() -> set[str]:
        return {name for name, _ in first.items() - pods.uids().items()}

    first = pods.uids()
    upgrade("--set settings.heartbeat_ms=soon", "KVNODE_HEARTBEAT_MS: 'soon'")
    assert replaced() == set()

    # The StatefulSet's own update would now stop kvnode-2, and with it the quorum.
    pods.broken.add("kvnode-1")
    pods.wait_for_ready(0, 2)
    with counting(pods):
        upgrade("--set settings.listen=misspelled.test", "Waiting for kvnode-1 to be ready")
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "kvnode-2"}}
        with pytest.raises(AssertionError, match="disruption budget"):
            pods.api.request("POST", "kvnode/pods/kvnode-2/eviction", eviction)
        pods.broken.clear()
        pods.wait_for_log("kvnode-1", "misspelled.test")

    # The bad update does not spread when the others lose their quorum. A restart would not help them.
    pods.broken.add("kvnode-2")
    pods.wait_for_ready()
    (container,) = pods.objects("pods")["kvnode-0"]["spec"]["containers"]
    assert [pods.probe("kvnode-0", container, kind) for kind in ("startup", "liveness", "readiness")] == [200, 200, 503]
    pods.broken.clear()
    pods.wait_for_ready(0, 2)
    assert replaced() == {"kvnode-1"}

    with (pods.operator / "values.yaml").open("a") as file:
        file.write("settings: {retain_bytes: 300000000}\n")
    pods.follow([UPGRADE])
    assert_serves(pods, 3)
    for name in pods.ids:
        assert [*pods.client(name, **pods.credentials).config_get("retain_bytes").values()] == ["300000000"]


def test_secrets_stay_private_and_files_and_backups_reach_the_pods(pods: Kubernetes) -> None:
    (pods.directory / "data").mkdir()
    for name in pods.ids:
        (pods.directory / "data" / name).symlink_to(pods.volume(name) / name)
        assert pods.get(name, "/metrics") == 401
    assert_is_secured(pods)
    for number, service in enumerate(("kvnode.kvnode.svc", "kvnode.kvnode.svc.cluster.local"), 1):
        assert pods.count_through_sentinels([f"{service}:23000"], "kvnode-0") == number
    pods.check_client_config("kvnode-0")
    stored = {key: b64decode(value) for each in pods.objects("secrets").values() for key, value in each["data"].items()}
    stored["release"] = gzip.decompress(b64decode(stored["release"]))
    for name, line in (("ca.key", 2), ("backup.key", 2), ("admin.password", 0), ("metrics.password", 0)):
        assert (pods.operator / name).read_bytes().splitlines()[line] not in b"".join(stored.values())

    pods.check("kvnode kubernetes init --image kvnode --out other")
    assert_refused(pods, f"{PUSH} --folders other", "another cluster")
    pods.check("kvnode user add app --acl-file kvnode-cluster/operator/users.acl --save-password app.password")
    pods.check("kvnode cert renew --ca kvnode-cluster/operator kvnode-cluster/node-*/node.crt")
    pods.check("echo 'heartbeat_ms = 90' >> kvnode-cluster/node-kvnode-0/kvnode.toml")
    pods.check(f"{PUSH}  # prints Run `helm upgrade`")
    assert "restartedAt" in pods.run("kubectl -n kvnode get statefulset kvnode -o yaml").stdout

    def is_renewed(name: str) -> bool:
        renewed = (pods.operator.parent / f"node-{name}/node.crt").read_text()
        return ssl.get_server_certificate(pods.address(name), timeout=HANG_S) == renewed

    eventually(lambda: all(map(is_renewed, pods.ids)), "the certificates are renewed", poll_s=0.2)
    pods.wait_for_log("kvnode-0", "users reloaded")
    pods.check("kvnode backup --node localhost:3000 kvnode.backup")
    pods.check("kvclient --user app --password-file app.password set greeting mistake")

    _, restore = manual_commands("Restore the pods")
    pods.check("kvnode restore kvnode.backup")
    assert_refused(pods, PUSH, restore)
    pods.broken.add("kvnode-2")
    interrupt = "until grep -q kvnode-1 printed; do kill -0 $!; sleep 0.2; done; kill $!"
    pods.check(f"touch printed; {restore} > printed & {interrupt}")
    pods.broken.clear()
    resume = "kvnode restore kvnode-cluster/operator/cluster.restore"
    pods.follow([f"{resume} --undo", f"{restore} --undo"])
    assert_serves(pods, 3, b"mistake")

    delete(pods, "secret/kvnode pvc/data-kvnode-{0,1,2} pod/kvnode-{0,1,2}")
    pods.check(resume)
    assert restore in pods.run(PUSH).stderr
    pods.follow([restore, f"{restore}  # prints already"])
    assert_serves(pods, 3)
    shutil.copytree(pods.operator.parent, pods.directory / "outdated")

    pods.check("kvclient set greeting survivor")
    delete(pods, "pvc/data-kvnode-{1,2} pod/kvnode-{1,2}")
    pods.wait_for_ready()
    pods.follow(["kvnode restore --survivors kvnode-0", restore])
    assert_serves(pods, 1, b"survivor")
    assert_refused(pods, f"{restore} --folders outdated", "outdated")
    pods.check(SHRINK)
    assert_serves(pods, 3, b"survivor")


def archivers(pods: Kubernetes) -> set[str]:
    return {name for name in pods.objects("pods") if name.startswith("kvnode-archive")}


def restart_archiver_with(pods: Kubernetes, *lines: str) -> None:
    old = archivers(pods)
    pods.follow([*lines])
    eventually(lambda: old.isdisjoint(archivers(pods)), "the archiver is replaced", poll_s=0.2)


def test_the_pods_are_archived_and_restored_at_an_empty_site(s3: S3Server, pods: Kubernetes) -> None:
    members = pods.uids()
    write_archive_env(pods, s3.url, s3.variables())
    pods.check(f"{PUSH}  # prints archive.password is missing")
    pods.follow(manual_commands("Archive the pods"))
    archive_greeting(pods, "first")
    assert pods.uids() == members
    assert SECRET not in pods.run("helm get all kvnode -n kvnode").stdout + pods.log_text("archive")

    pods.check("kvnode user rotate archive --save-password kvnode-cluster/operator/archive.password")
    restart_archiver_with(pods, PUSH)
    running = archivers(pods)
    pods.follow([PUSH, "kvnode user rotate archive --finish", UPGRADE])
    archive_greeting(pods, "last")
    assert archivers(pods) == running

    pods.check("helm uninstall kvnode -n kvnode")
    delete(pods, "secret/kvnode{,-archive} pvc/data-kvnode-{0,1,2}")
    pods.follow([INSTALL.partition(" --wait")[0], *manual_commands("Restore the pods")])
    assert_serves(pods, 3, b"last")
    archive_greeting(pods, "restored")

    # The location is now a volume, and comes from the operator's own Secret.
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    pods.api.request("POST", "kvnode/persistentvolumeclaims", {"metadata": {"name": "data-archive"}, "spec": claim})
    pods.check("kubectl -n kvnode create secret generic own --from-literal ARCHIVE_LOCATION=/mnt/archive")
    pods.check("kubectl -n kvnode create serviceaccount own")
    (pods.operator / "archive.env").write_text("")
    pods.check(PUSH)
    restart_archiver_with(
        pods, f"{UPGRADE} --set archive.claim=data-archive,archive.secret=own,archive.serviceAccount=own"
    )
    archive_greeting(pods, "on a volume")
    pods.check(f"kvnode verify {pods.volume('archive').name}")


def test_an_archiver_of_0_5_0_works_at_each_step_until_it_has_no_backup_key(s3: S3Server, pods: Kubernetes) -> None:
    def files() -> set[str]:
        return set(pods.objects("secrets")["kvnode-archive"]["data"])

    set_image = "kubectl -n kvnode set image deploy/kvnode-archive archive=kvnode:"
    write_archive_env(pods, s3.url, s3.variables())
    pods.follow(manual_commands("Archive the pods"))
    assert (needed := files()) == {"archive.env", "archive.password", "ca.crt"}
    pods.releases[""] = "0.5.0"
    restart_archiver_with(pods, PUSH)
    del pods.releases[""]
    pods.check(f"{PUSH}  # prints still has backup.key")
    for tag in "0.5.0", "new":
        restart_archiver_with(pods, set_image + tag)
        archive_greeting(pods, tag)

    restart_archiver_with(pods, *manual_commands("Upgrade from 0.5.0")[3:])
    archive_greeting(pods, "without the key")
    assert files() == needed

    pods.check(f"cd kvnode-cluster; {manual_commands('Client certificates')[0]}")
    restart_archiver_with(pods, PUSH)
    archive_greeting(pods, "with a certificate")
    assert files() == {*needed, "client.crt", "client.key"}


def test_the_chart_adopts_the_manifests_of_0_4_0(tmp_path: Path, clusters: list[Cluster]) -> None:
    source = release_source("0.4.0")
    clusters.append(pods := Kubernetes(tmp_path))
    archive = subprocess.check_output(["git", "archive", COMMITS["0.4.0"], "deploy/kubernetes", "docs"], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=tmp_path, check=True)
    (tmp_path / "release").symlink_to(source)
    old = manual_commands("Kubernetes", pages=[tmp_path / "docs/operate/DEPLOYMENT.md"])
    (init,) = [line for line in old if line.startswith("kvnode init ")]
    pods.replacements = {"kvnode init": "PYTHONPATH=release kvnode init"}
    pods.check(f"{init} && cp -r kvnode-cluster deploy/kubernetes")
    pods.follow(["kubectl create namespace kvnode", "kubectl apply -k deploy/kubernetes"])
    pods.wait_for_ready(0, 1, 2)
    pods.client("kvnode-0", **pods.credentials).set("greeting", "hello")
    assert pods.info("kvnode-0")["cluster_version"] == 3

    section = "Adopt the manifests of 0.4.0"
    (pods.operator / "values.yaml").write_text("\n".join(manual_commands(section, "yaml")))
    pods.follow(manual_commands(section))
    assert_serves(pods, 3)
    replacing = [line for line in pods.log_text("update").splitlines() if line.startswith("Replacing")]
    assert replacing == [f"Replacing kvnode-{number}." for number in (2, 1, 0)]
    pods.check("kvnode member remove kvnode-1")
    pods.check(f"{SHRINK}  # prints Voters: kvnode-0, kvnode-1-v2, kvnode-2.")
    assert_serves(pods, 3)
    pods.follow([f"{START_UPGRADE} --set memory=4Gi"])  # kubectl's earlier ownership of the field is no conflict.


@pytest.mark.parametrize("values", ["-f kvnode-cluster/operator/values.yaml", "--reuse-values"])
def test_an_installation_of_0_6_0_upgrades_with_its_values(
    tmp_path: Path, clusters: list[Cluster], values: str
) -> None:
    release_source("0.6.0")
    clusters.append(pods := Kubernetes(tmp_path))
    archive = subprocess.check_output(["git", "archive", "--prefix=old/", COMMITS["0.6.0"], "deploy/helm"], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=tmp_path, check=True)
    pods.releases[""] = "0.6.0"
    pods.replacements |= {"deploy/helm": "old/deploy/helm", ":0.7.0": ":0.6.0"}
    pods.follow()
    pods.check("kvclient set greeting hello")
    del pods.replacements["deploy/helm"], pods.releases[""]

    def names() -> tuple[object, ...]:
        services = {name: each["spec"] for name, each in pods.objects("services").items()}
        return services, pods.objects("secrets")["kvnode"], [*map(pods.volume, pods.ids)]

    before, upgrade = names(), "helm upgrade kvnode deploy/helm -n kvnode --wait --wait-for-jobs"
    assert_refused(pods, f"{upgrade} --set image=kvnode:new", "pass -f")
    for image in "", " --set image=kvnode:new":
        pods.follow([f"{upgrade} {values}{image}"])
        assert_serves(pods, 3)
        assert names() == before
    pods.check(f"{GROW}  # prints kvnode-4 has caught up and votes")
