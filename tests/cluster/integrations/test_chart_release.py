"""Follows the chart's tasks, which need only Helm and kubectl, on a real control plane with pods.py as its kubelet."""

from __future__ import annotations

import re
import shlex
from base64 import b64decode
from pathlib import Path

import pytest
import redis

from tests.support.cluster.control_plane import needs_kubernetes
from tests.support.cluster.deployed_archive import archive_greeting
from tests.support.cluster.deployments import STEP_S, manual_commands
from tests.support.cluster.harness import Cluster, eventually
from tests.support.cluster.pods import NAMESPACE, Kubernetes, assert_serves, counting, delete
from tests.support.cluster.s3_server import SECRET, S3Server

pytestmark = [needs_kubernetes, pytest.mark.slow]

NAME = "jobs-kvnode"
_, INSTALL, STATUS, GREET = manual_commands("Install the chart")
(UPDATE,) = manual_commands("Update the release")
(GROW,) = manual_commands("Scale the release")
RESTORE, _ = manual_commands("Restore the release")
UPGRADE = UPDATE.partition(" --set")[0]
WAIT = "--wait --wait-for-jobs"


class Releases(Kubernetes):
    """A namespace that is kubectl's default, and whose operator has no folders."""

    def __init__(self, directory: Path, *others: str, name: str = NAME) -> None:
        super().__init__(directory, [name, *others])
        self.check(f"kubectl create namespace {NAMESPACE}")
        self.check(f"kubectl label namespace {NAMESPACE} pod-security.kubernetes.io/enforce=restricted")
        self.check(f"kubectl config set-context --current --namespace {NAMESPACE}")
        self.check("sed -i 's/^minReadySeconds: .*/minReadySeconds: 0/' deploy/helm/values.yaml")

    def secret(self, name: str) -> dict[str, bytes]:
        return {key: b64decode(value) for key, value in self.objects("secrets")[name]["data"].items()}

    def log_in(self, secret: str = NAME) -> None:
        self.credentials = {"password": self.secret(secret)["password"].decode()}
        for id in self.ids:
            self._close_probe(id)

    def held_secrets(self) -> tuple[object, ...]:
        return self.secret(NAME), self.secret(f"{NAME}-members"), self.secret(f"{NAME}-archive")

    def await_job(self, line: str, printed: str) -> str:
        """Run a command that starts a job, and wait until that prints a text. Return what it has printed."""
        since = len(self.log_text("update"))
        self.check(line)
        eventually(lambda: printed in self.log_text("update")[since:], f"the job prints {printed!r}", STEP_S, 0.2)
        return self.log_text("update")[since:]

    def assert_job_refuses(self, line: str, reason: str) -> None:
        before = self.uids()
        self.await_job(line, reason)
        self.check("kubectl wait job --all --for condition=failed --timeout 9m")
        assert self.uids() == before

    def through_url(self, url: str, call: str) -> str:
        """Use redis-py on the pods' network."""
        code = f"import redis; print(redis.from_url({url!r}).{call})"
        done = self.run(shlex.join(["python", "-c", code]), self.ids[0])
        return done.stdout.strip() or done.stderr


@pytest.fixture
def pods(tmp_path: Path, clusters: list[Cluster]) -> Releases:
    clusters.append(pods := Releases(tmp_path, "cache-kvnode"))
    pods.follow([INSTALL, f"{STATUS}  # prints 3 of 3 members up", GREET])
    pods.log_in()
    return pods


def read_notes(pods: Releases, release: str) -> tuple[str, list[str]]:
    """Return the URL with its password, and the output of the notes' other commands."""
    notes = pods.run(f"helm get notes {release}").stdout
    _, password, *printed = [
        "" if " logs " in line else pods.run(line).stdout for line in re.findall(r"(?m)^  (kubectl .*)", notes)
    ]
    return re.search(r"rediss?://\S+", notes)[0].replace("PASSWORD", password), printed


def test_two_releases_in_one_namespace_work_as_their_notes_say(pods: Releases) -> None:
    url, (status,) = read_notes(pods, "jobs")
    assert re.fullmatch(r"redis://:[0-9a-f]{48}@jobs-kvnode.kvnode.svc:6379", url)
    assert "3 of 3 members up" in status
    assert pods.through_url(url, "get('greeting')") == "b'hello'"
    assert "AuthenticationError" in pods.through_url(f"redis://{NAME}:6379", "get('greeting')")
    security = pods.info(pods.ids[0], "security")
    assert (security["protected"], security["tls_peers"]) == (1, "required")
    assert pods.credentials["password"] not in pods.run("helm get all jobs").stdout + pods.log_text("update")

    pods.check(INSTALL.replace("install jobs", "install cache --set tls=true,replicas=1"))
    pods.inner_names.set(0, pods.hosts["cache-kvnode-0"], "cache-kvnode.kvnode.svc")
    secure, (ca, status) = read_notes(pods, "cache")
    assert "1 of 1 member" in status
    (pods.directory / "ca.crt").write_text(ca)
    assert pods.through_url(f"{secure}?ssl_ca_certs=ca.crt&ssl_check_hostname=true", "get('greeting')") == "None"
    assert "Error" in pods.through_url(secure.replace("rediss:", "redis:"), "ping()")
    assert "AuthenticationError" in pods.through_url(
        secure.replace("rediss:", "redis:").replace("@cache", "@jobs"), "ping()"
    )

    pods.follow(manual_commands("Uninstall"))
    assert {name.split("-")[0] for name in pods.objects("secrets") if "." not in name} == {"cache"}
    assert [*pods.objects("persistentvolumeclaims")] == ["data-cache-kvnode-0"]
    pods.check("kubectl exec cache-kvnode-0 -- kvclient set greeting hello")


def test_no_upgrade_replaces_a_secret(pods: Releases) -> None:
    held, first = pods.held_secrets(), pods.uids()
    pods.check(UPDATE)
    assert not first.items() & pods.uids().items()
    for lines in (
        [f"helm rollback jobs 1 {WAIT}"],
        [f"{UPGRADE} --force-replace --server-side=false {WAIT}"],
        ["helm uninstall jobs --wait", INSTALL],
    ):
        pods.follow(lines)
        assert_serves(pods, 3)
        assert pods.held_secrets() == held

    folders = "--set namespace=kvnode,memory=1Gi,storage=8Gi"
    assert "remove the value namespace" in pods.run(f"{UPGRADE} {folders}").stderr
    pods.check("kubectl create secret generic other --from-literal password=other")
    pods.assert_job_refuses(f"{UPGRADE} --set existingSecret=other", f"password from the Secret {NAME}")
    pods.check(f"kubectl get secret {NAME}-folders -o yaml > copy.yaml; kubectl delete secret {NAME}-folders")
    pods.assert_job_refuses(f"{UPGRADE} --set existingSecret=", "is missing")
    assert "Failed" in pods.run(f"{UPGRADE} {WAIT} --timeout 60s").stderr
    pods.check("kubectl create -f copy.yaml")
    pods.check(f"kubectl get secret {NAME} -o yaml > copy.yaml; kubectl delete secret {NAME}")
    pods.assert_job_refuses(UPGRADE, f"the Secret {NAME} is missing")
    pods.check("kubectl create -f copy.yaml")
    assert pods.held_secrets() == held

    before = pods.secret(f"{NAME}-members")
    pods.follow([*manual_commands("Change the certificates")])
    changed = {key for key, _ in before.items() - pods.secret(f"{NAME}-members").items()}
    assert changed == {f"{id}.crt" for id in pods.ids}
    assert_serves(pods, 3)


def test_three_five_three_and_five_members(pods: Releases) -> None:
    with counting(pods):
        pods.check(GROW)
        assert_serves(pods, 5)
        pods.check(f"{INSTALL.replace('install', 'upgrade')} --reset-values")
        assert_serves(pods, 5)
        pods.check(f"kubectl exec {NAME}-0 -- kvnode transfer-leader {NAME}-4")

        # No pod stops while the cluster cannot remove its member.
        pods.broken.add(f"{NAME}-1")
        pods.wait_for_ready(0, 2, 3, 4)
        before = pods.uids()
        pods.await_job(f"{UPGRADE} --set replicas=3", "Waiting for 3 voters")
        assert pods.uids() == before
        pods.broken.clear()
        assert_serves(pods, 3)

        # A pod that cannot start does not block the way back.
        pods.broken.add(f"{NAME}-3")
        pods.await_job(f"{UPGRADE} --set replicas=5", "waiting: ")
        pods.check(GROW.replace("5", "3"))
        assert_serves(pods, 3)
        pods.broken.clear()

        pods.await_job(f"helm rollback jobs 2 {WAIT}", f"{NAME}-2, {NAME}-3-v3, {NAME}-4-v2.")
        pods.follow(manual_commands("Replace a pod's volume"))
        assert_serves(pods, 5)
    pods.check(f"{STATUS}  # prints 5 of 5 members up")


def test_rendered_templates_with_an_existing_secret(tmp_path: Path, clusters: list[Cluster]) -> None:
    clusters.append(pods := Releases(tmp_path))
    create, apply = manual_commands("Your own password")
    pods.await_job(apply, "Waiting for the Secret jobs-password")
    pods.await_job(create, "All pods are up to date")
    pods.log_in("jobs-password")
    pods.check(GREET)
    held, first = pods.secret(f"{NAME}-members"), pods.uids()
    pods.await_job(f"kubectl delete job --all; {apply}", "All pods are up to date")
    assert (pods.secret(f"{NAME}-members"), pods.uids()) == (held, first)

    pods.await_job(apply.replace(",existingSecret=jobs-password", ""), "Set existingSecret as before")
    assert NAME not in pods.objects("secrets")

    # kubectl leaves the earlier job running.
    pods.broken.add(f"{NAME}-3")
    pods.await_job(apply.replace(" |", ",replicas=5 |"), "waiting: ")
    printed = pods.await_job(apply.replace(" |", ",replicas=3 |"), "All pods are up to date")
    assert "has taken over" in printed
    assert_serves(pods, 3)

    pods.check("""kubectl patch secret jobs-password -p '{"stringData": {"password": "changed"}}'""")
    url = f"redis://:changed@{NAME}:6379"
    eventually(lambda: pods.through_url(url, "ping()") == "True", "the new password works", poll_s=0.2)


def test_the_chart_is_a_dependency_twice(tmp_path: Path, clusters: list[Cluster]) -> None:
    clusters.append(pods := Releases(tmp_path, "shop-cache", name="shop-queue"))
    heading, queue = manual_commands("As a dependency", "yaml")
    pod = """\
apiVersion: v1
kind: Pod
metadata: {name: app, labels: {app.kubernetes.io/name: shop}}
spec:
  restartPolicy: Never
  securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: app
      image: app
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      command: [sh, -c, 'until kvclient --node "$REDIS_URL" set greeting hello; do sleep 1; done']
"""
    chart = ["apiVersion: v2", "name: shop", "version: 1.0.0", heading, queue, queue.replace("queue", "cache")]
    files = {
        "Chart.yaml": "\n".join(chart),
        "values.yaml": "global: {a: b}\nqueue: {enabled: true, image: kvnode}\ncache: {image: kvnode, replicas: 1}",
        "templates/app.yaml": pod + "".join(f"      {x}\n" for x in manual_commands("As a dependency", "gotemplate")),
    }
    (tmp_path / "shop/templates").mkdir(parents=True)
    for name, text in files.items():
        (tmp_path / "shop" / name).write_text(text)
    pods.check("helm dependency build --skip-refresh shop && helm install shop shop")
    pods.check("kubectl wait job --all --for condition=complete --timeout 9m")
    pods.check("kubectl wait pod/app --for jsonpath={.status.phase}=Succeeded --timeout 9m")
    pods.check("kubectl exec shop-queue-2 -- kvclient get greeting  # prints hello")
    pods.check("kubectl exec shop-cache-0 -- kvclient dbsize  # prints 0")
    assert pods.secret("shop-queue") != pods.secret("shop-cache")


def write_bucket_env(pods: Releases, s3: S3Server) -> None:
    (pods.directory / "bucket.env").write_text("".join(f"{name}={value}\n" for name, value in s3.variables().items()))


def test_a_restore_runs_once_and_can_be_canceled(s3: S3Server, pods: Releases) -> None:
    write_bucket_env(pods, s3)
    members = pods.uids()
    pods.follow(manual_commands("Archive the release"))
    archive_greeting(pods, "good")
    seq = max(pods.info(id)["commit_seq"] for id in pods.ids)
    archive_greeting(pods, "mistake")
    assert pods.uids() == members
    pods.assert_job_refuses(
        f"{UPGRADE} --set restore.discardWrites=true,restore.name=typo,restore.arguments={s3.url}x", "changed nothing"
    )
    point = f"--set 'restore.arguments={s3.url} --until-seq {seq}'"
    pods.assert_job_refuses(f"{UPGRADE} {point}", "choose a new restore.name")

    pods.broken.add(f"{NAME}-2")
    pods.await_job(f"{UPGRADE} --set restore.name=canceled", f"Waiting for the pod of {NAME}-2")
    pods.await_job(f"{UPGRADE} --set restore.name=,restore.arguments=", "has its old data")
    pods.broken.clear()
    assert_serves(pods, 3, b"mistake")
    pods.assert_job_refuses("helm rollback jobs 5", "was canceled")

    # The job's pod is lost when two members have the data.
    pods.broken.add(f"{NAME}-2")
    printed = pods.await_job(f"{UPGRADE} {point} --set restore.name=monday", f"Waiting for the pod of {NAME}-2")
    assert "First entry left out" in printed
    pods.await_job(f"kubectl delete pod -l app.kubernetes.io/name={NAME}-update", "Undoing")
    pods.broken.clear()
    pods.check("kubectl wait job --all --for condition=complete --timeout 9m")
    assert_serves(pods, 3, b"good")

    archive_greeting(pods, "later")
    for line in (
        RESTORE,
        f"{UPDATE} --set restore.name=,restore.arguments=",
        f"helm rollback jobs 8 {WAIT}",
    ):
        pods.check(line)
        assert_serves(pods, 3, b"later")
    assert SECRET not in pods.run("helm get all jobs").stdout + pods.log_text("update")


def test_a_backup_on_a_volume_and_a_survivor_are_restored(pods: Releases) -> None:
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    pods.api.request("POST", "kvnode/persistentvolumeclaims", {"metadata": {"name": "data-backups"}, "spec": claim})
    pods.volume("backups").mkdir()
    pods.check(f"kubectl exec {NAME}-0 -- kvnode backup /tmp/first.backup")
    (pods.directory / "first.backup").rename(pods.volume("backups") / "first.backup")
    pods.check(GREET.replace("hello", "mistake"))
    source = "archive.claim=data-backups,restore.arguments=/mnt/archive/first.backup"
    pods.assert_job_refuses(f"{UPGRADE} --set restore.name=first,{source}", "the cluster is serving")
    printed = pods.await_job(f"{RESTORE} --set restore.name=first,{source}", "1 key from")
    assert "--folders" not in printed
    assert_serves(pods, 3)

    # The survivor restarts too. As the leader, it could send its data to the empty members before it steps down.
    delete(pods, f"pvc/data-{NAME}-{{1,2}} pod/{NAME}-{{0,1,2}}")
    pods.wait_for_ready()
    eventually(lambda: all("may_vote" in (pods.maybe_info(id) or ()) for id in pods.ids), "the empty members run")
    pods.check(f"{RESTORE} --set 'restore.discardWrites=false,restore.arguments=--survivors {NAME}-0'")
    assert_serves(pods, 3)
    pods.check(f"{STATUS}  # prints 3 of 3 members up")


def test_a_new_site_needs_only_the_bucket_and_never_starts_empty(s3: S3Server, pods: Releases) -> None:
    write_bucket_env(pods, s3)
    pods.follow(manual_commands("Archive the release"))
    password = pods.run(*manual_commands("Add a user")).stdout.strip()
    archive_greeting(pods, "last")
    pods.follow([*manual_commands("Uninstall"), "kubectl delete secret bucket"])

    create, install = manual_commands("Restore at a new site")
    pods.check(create)
    pods.await_job(f"{install.replace(WAIT, '')},restore.arguments={s3.url}x", "changed nothing")
    pods.await_job(f"{UPGRADE} --set restore.name=,restore.arguments=", "has no data yet")
    assert f"{NAME}-members" not in pods.objects("secrets")
    pods.follow([*manual_commands("Uninstall"), install])
    pods.log_in()
    assert_serves(pods, 3, b"last")
    assert pods.through_url(f"redis://app:{password}@{NAME}:6379", "get('greeting')") == "b'last'"
    archive_greeting(pods, "restored")
    identity = pods.info(pods.ids[0])["cluster_identity"]

    # The values still name the restore, which does not run again.
    pods.check(f"helm uninstall jobs; kubectl delete pvc -l app.kubernetes.io/name={NAME}")
    pods.await_job(install.replace(WAIT, ""), "Waiting for 3 voters")
    eventually(lambda: all("may_vote" in (pods.maybe_info(id) or ()) for id in pods.ids), "the empty members run")
    with pytest.raises(redis.RedisError):
        pods.client(pods.ids[0], **pods.credentials).set("greeting", "empty")
    pods.check(f"{RESTORE} --set restore.arguments={s3.url}/{identity}")
    assert_serves(pods, 3, b"restored")
