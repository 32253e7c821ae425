"""Stands in for the kubelet: runs the pods of a real control plane as processes, and reports their status to it.

Commands, variables, Secrets, claims and readiness probes come from the pods. Limits, security contexts, network
policies, other probes and the preStop delay have no effect.
"""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
import time
from base64 import b64decode
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from threading import Event
from typing import Any

from kvnode.admin.kubernetes.pod_folders import NAME, Site
from kvnode.local.processes import spawn
from tests.support.cluster.containers import ARCHIVE_SCRIPT, IMAGE_VARIABLES, Containers, archive_script
from tests.support.cluster.control_plane import ControlPlane
from tests.support.cluster.deployments import CONFIG
from tests.support.cluster.harness import HOST, eventually
from tests.support.releases import COMMITS, release_environment

NAMESPACE = "kvnode"
ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"
SYNC_S = 0.25
RESTART_S = 3
KUBECTL = """#!/bin/sh
case "$*" in
"-n {namespace} exec -i "*) script=$5-$7; shift 8;; # POD -c CONTAINER -- COMMAND
"-n {namespace} exec "*) script=$4-kvnode; shift 5;; # POD -- COMMAND
"exec "*) script=$2-kvnode; shift 3;;
*) exec {kubectl} "$@"
esac
exec sh "{directory}/exec-$script" "$@"
"""


@dataclass
class Pod:
    """A pod whose containers run as local processes.

    `containers` has those that have not finished, and `process` runs the first of them."""

    name: str
    labels: dict[str, str]
    spec: dict[str, Any]
    containers: list[dict[str, Any]]
    mounts: dict[str, str] = field(default_factory=dict)
    process: subprocess.Popen[bytes] | None = None
    started_s: float = 0.0
    is_stopping: bool = False
    status: object = None


class Kubernetes(Containers):
    """A cluster whose nodes are the pods of a real control plane.

    The harness's ids are the names of pods. Those in `broken` have no running container. `names` are those of the
    StatefulSets, of which the first is the harness's cluster."""

    headings = ("Kubernetes with your own folders",)

    def __init__(self, directory: Path, names: Sequence[str] = (NAME,)) -> None:
        sites = [Site(NAMESPACE, name) for name in names]
        super().__init__(directory, [site.pod(number) for site in sites for number in range(5)])
        self.site = sites[0]
        self.ids = self.ids[:3]
        self.broken: set[str] = set()
        self.api = ControlPlane(directory / "control-plane", self._reservations)
        own = {name: value for name, value in self._environment.items() if not name.startswith(("HELM_", "KUBE"))}
        self._environment = own | self.api.environment
        script = KUBECTL.format(directory=directory, namespace=NAMESPACE, kubectl=shutil.which("kubectl"))
        (directory / "bin/kubectl").write_text(script)
        (directory / "bin/kubectl").chmod(0o755)
        self._hostnames: dict[str, str] = {}
        for site in sites:
            service = f"{site.name}.{NAMESPACE}.svc"
            self.inner_names.set(0, self.hosts[site.pod(1)], site.name, service, f"{service}.cluster.local")
            for member in (site.member(site.pod(number), number) for number in range(5)):
                self.inner_names.set(0, self.hosts[member.id], member.host, f"{member.host}.cluster.local")
                self.client_ports[member.id], self._hostnames[member.id] = member.client_port, member.host
        if NAME in names:
            self.publish("kvnode-0", 3000)
        self._pods: dict[str, Pod] = {}  # by uid
        self._closing = Event()
        self._loop = self._reservations.enter_context(ThreadPoolExecutor(1)).submit(self._run_pods)

    def close(self) -> None:
        self._closing.set()
        try:
            self._loop.result()
        finally:
            for pod in self._pods.values():
                _kill(pod)
            super().close()

    def logs(self) -> dict[str, str]:
        return {path.stem: path.read_text()[-3000:] for path in sorted(self.directory.glob("*.out"))}

    def perform(self, line: str) -> None:
        if line.startswith("docker build ") or line == f"kubectl -n {NAMESPACE} port-forward kvnode-0 3000 &":
            return
        self.check(line + " --set minReadySeconds=0" * line.startswith(("helm install ", "helm upgrade ")))
        if line == f"kubectl create namespace {NAMESPACE}":
            self.check(f"kubectl label namespace {NAMESPACE} pod-security.kubernetes.io/enforce=restricted")
            self.log_in()

    def objects(self, kind: str) -> dict[str, Any]:
        return {each["metadata"]["name"]: each for each in self._request("GET", kind)["items"]}

    def uids(self) -> dict[str, str]:
        """Return the members' pods that are not being deleted. A replaced pod has another uid."""
        found = [pod["metadata"] for name, pod in self.objects("pods").items() if name in self.hosts]
        return {each["name"]: each["uid"] for each in found if "deletionTimestamp" not in each}

    def wait_for_ready(self, *numbers: int) -> None:
        """Wait until the API server lists exactly these members' pods as ready."""

        def ready() -> set[str]:
            if self._loop.done():
                self._loop.result()
            pods = self.objects("pods").items()
            own = map(self.site.pod, range(5))
            return {name for name, pod in pods if _conditions(pod).get("Ready") == "True"}.intersection(own)

        eventually(lambda: ready() == {*map(self.site.pod, numbers)}, f"pods {numbers} are ready", 90, SYNC_S)

    def volume(self, name: str) -> Path:
        return self._claim(f"data-{name}")

    def probe(self, name: str, container: dict[str, Any], kind: str) -> int | None:
        request = container[f"{kind}Probe"]["httpGet"]
        (port,) = [each["containerPort"] for each in container["ports"] if each["name"] == request["port"]]
        assert port == self.http_ports[name]
        return self.get(name, request["path"], request["scheme"])

    def _request(self, method: str, path: str, body: object = None) -> Any:
        return self.api.request(method, f"{NAMESPACE}/{path}", body)

    # The kubelet's thread

    def _run_pods(self) -> None:
        while not self._closing.wait(SYNC_S):
            listed = {each["metadata"]["uid"]: each for each in self.objects("pods").values()}
            secrets = self.objects("secrets?fieldSelector=type=Opaque")
            for uid in self._pods.keys() - listed.keys():
                _kill(self._pods.pop(uid))
            for uid, found in listed.items():
                name, spec = found["metadata"]["name"], found["spec"]
                containers = spec.get("initContainers", []) + spec["containers"]
                pod = self._pods.setdefault(uid, Pod(name, found["metadata"]["labels"], spec, containers))
                if "deletionTimestamp" in found["metadata"]:
                    self._stop(pod, uid)
                elif "nodeName" not in spec:
                    self._schedule(pod)
                elif _needed_secrets(pod) <= secrets.keys():
                    self._mount(pod, uid, secrets)
                    self._report(pod, found, self._advance(pod, secrets))

    def _schedule(self, pod: Pod) -> None:
        """The worker does not exist, so the API server has no kubelet to dial."""
        for volume in pod.spec["volumes"]:
            if source := volume.get("persistentVolumeClaim"):
                claim = self._request("GET", f"persistentvolumeclaims/{source['claimName']}")
                if not claim or "deletionTimestamp" in claim["metadata"]:
                    return
        self._request(
            "POST", f"pods/{pod.name}/binding", {"metadata": {"name": pod.name}, "target": {"name": "worker"}}
        )

    def _stop(self, pod: Pod, uid: str) -> None:
        if pod.process is None or pod.process.poll() is not None:
            if pod.spec["restartPolicy"] == "Never":  # A Job replaces its pod only once that has failed.
                self._request("PATCH", f"pods/{pod.name}/status", {"status": {"phase": "Failed"}})
            self._request("DELETE", f"pods/{pod.name}", {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}})
        elif not pod.is_stopping:
            pod.is_stopping = True
            pod.process.terminate()

    def _report(self, pod: Pod, found: Any, status: object) -> None:
        change = {"metadata": {"resourceVersion": found["metadata"]["resourceVersion"]}, "status": status}
        if status != pod.status and self._request("PATCH", f"pods/{pod.name}/status", change):
            pod.status = status

    def _advance(self, pod: Pod, secrets: Any) -> dict[str, Any]:
        """Start the container whose turn it is, and return the pod's status."""
        code = pod.process.poll() if pod.process else None
        if code is not None and pod.spec["restartPolicy"] == "Never":
            ended = {"name": pod.containers[0]["name"], "state": {"terminated": {"exitCode": code}}}
            return {"phase": "Failed" if code else "Succeeded", "containerStatuses": [ended]}
        if code == 0 and len(pod.containers) > 1:
            pod.containers, pod.process = pod.containers[1:], None
        container = pod.containers[0]
        if pod.name in self.broken:
            _kill(pod)
        elif pod.process is None or (code is not None and time.monotonic() > pod.started_s + RESTART_S):
            self._start(pod, container, secrets)
        if len(pod.containers) > 1:
            state = {"running" if pod.process else "waiting": {}}
            return {"initContainerStatuses": [{"name": container["name"], "state": state}]}
        if "readinessProbe" in container:
            is_ready = self.probe(pod.name, container, "readiness") == 200
        else:
            is_ready = code is None
        conditions = [{"type": "Ready", "status": str(is_ready)}]
        return {"phase": "Running", "initContainerStatuses": None, "conditions": conditions}

    def _start(self, pod: Pod, container: dict[str, Any], secrets: Any) -> None:
        variables = dict(IMAGE_VARIABLES)
        for each in container.get("envFrom", []):
            data = secrets[each["secretRef"]["name"]]["data"]
            variables |= {name: b64decode(value).decode() for name, value in data.items()}
        for each in container.get("env", []):
            source = each.get("valueFrom", {})
            if reference := source.get("secretKeyRef"):
                value = b64decode(secrets[reference["name"]]["data"][reference["key"]]).decode()
            elif source:
                labels = {f"metadata.labels['{name}']": value for name, value in pod.labels.items()}
                value = {"metadata.name": pod.name, **labels}[source["fieldRef"]["fieldPath"]]
            else:
                value = re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], each.get("value", ""))
            variables[each["name"]] = value.replace("localhost", self._hostnames.get(pod.name, HOST))
        variables = {name: self._inside(pod, value) for name, value in variables.items()}
        variables |= {"KUBERNETES_SERVICE_HOST": HOST, "KUBERNETES_SERVICE_PORT": str(self.api.port)}
        variables["TMPDIR"] = str(self.directory)
        if (tag := container["image"].rpartition(":")[2]) in COMMITS:
            variables |= release_environment(tag)
        words = shlex.join(f"{name}={value}" for name, value in (variables | self.inner_names.environment).items())
        script = f'cd /; exec env -i PATH="$PATH" PYTHONPATH="$PYTHONPATH" {words} "$@"'
        (self.directory / f"exec-{pod.name}-{container['name']}").write_text(script)
        command = [self._inside(pod, word) for word in container.get("command", ["kvnode", "start"])]
        with self.output(pod.name if pod.name in self.hosts else container["name"]).open("ab") as log:
            options = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log, "cwd": self.directory}
            pod.process = spawn(command, env=self.environment(pod.name) | variables, **options)
        pod.started_s = time.monotonic()

    def _inside(self, pod: Pod, text: str) -> str:
        for path, mapped in pod.mounts.items():
            text = text.replace(path, mapped)
        return text.replace("0.0.0.0", self.hosts.get(pod.name, HOST))

    def _claim(self, name: str) -> Path:
        return self.directory / f"volume-{self._request('GET', f'persistentvolumeclaims/{name}')['metadata']['uid']}"

    def _mount(self, pod: Pod, uid: str, secrets: Any) -> None:
        folder = self.directory / f"pod-{uid}"
        volumes = {each["name"]: each for each in pod.spec["volumes"]}
        at = {each["mountPath"]: volumes[each["name"]] for each in pod.containers[0].get("volumeMounts", [])}
        if not pod.mounts:
            folder.mkdir()
            if ACCOUNT in at:
                issued = self._request("POST", f"serviceaccounts/{pod.spec['serviceAccountName']}/token", {"spec": {}})
                if not issued:  # The chart was uninstalled.
                    issued = {"status": {"token": ""}}
                files = {"token": issued["status"]["token"], "namespace": NAMESPACE, "ca.crt": self.api.ca}
                for name, text in files.items():
                    (folder / name).write_text(text)
                pod.mounts = {ACCOUNT: str(folder)}
            else:
                tag = pod.containers[0]["image"].rpartition(":")[2]
                pod.mounts = {CONFIG: str(folder), ARCHIVE_SCRIPT: archive_script(folder, tag)}
            for path, each in at.items():
                if "persistentVolumeClaim" in each:
                    volume = self._claim(each["persistentVolumeClaim"]["claimName"])
                    (volume / "lost+found").mkdir(parents=True, exist_ok=True)
                    pod.mounts[path] = str(volume)
                elif "secret" in each and path != CONFIG:
                    (folder / each["name"]).mkdir()
                    pod.mounts[path] = str(folder / each["name"])
        for path, each in at.items():
            if source := each.get("secret"):
                self._write_secret(pod, Path(pod.mounts[path]), source, secrets[source["secretName"]])

    def _write_secret(self, pod: Pod, folder: Path, volume: Any, secret: Any) -> None:
        """The kubelet writes each version into a new directory, to which it then switches the link `..data`."""
        if (new := folder / f"..{secret['metadata']['resourceVersion']}").exists():
            return
        new.mkdir()
        for key, value in secret["data"].items():
            (new / key).write_text(self._inside(pod, b64decode(value).decode()))
            (new / key).chmod(volume["defaultMode"])
            if not (folder / key).is_symlink():
                (folder / key).symlink_to(f"..data/{key}")
        (folder / "..data_tmp").symlink_to(new.name)
        (folder / "..data_tmp").replace(folder / "..data")


def assert_serves(pods: Kubernetes, replicas: int, greeting: bytes = b"hello") -> None:
    pods.wait_for_ready(*range(replicas))
    for name in map(pods.site.pod, range(replicas)):
        assert pods.client(name, **pods.credentials).get("greeting") == greeting


@contextmanager
def counting(pods: Kubernetes) -> Iterator[None]:
    """Write through the first pod without retries. Every write must succeed, and be applied once."""
    client, done = pods.client(pods.ids[0], **pods.credentials), Event()

    def count() -> None:
        total = client.incr("counter")
        while not done.wait(0.05):
            total += 1
            assert client.incr("counter") == total

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(count)
        try:
            yield
        finally:
            done.set()
        writer.result()


def delete(pods: Kubernetes, names: str) -> None:
    """Wait by UID, because the StatefulSet recreates the objects under the same names."""

    def uids() -> set[str]:
        done = pods.run(
            f"kubectl -n kvnode get {names} --ignore-not-found --no-headers -o custom-columns=:metadata.uid"
        )
        assert done.returncode == 0, done.stderr
        return set(done.stdout.split())

    old = uids()
    pods.check(f"kubectl -n kvnode delete {names} --wait=false")
    eventually(lambda: old.isdisjoint(uids()), f"{names} are deleted", poll_s=0.2)


def _needed_secrets(pod: Pod) -> set[str]:
    container = pod.spec["containers"][0]
    references = [each["secretRef"] for each in container.get("envFrom", [])]
    references += [each.get("valueFrom", {}).get("secretKeyRef") for each in container.get("env", [])]
    mounted = {each["secret"]["secretName"] for each in pod.spec["volumes"] if "secret" in each}
    return mounted | {each["name"] for each in references if each}


def _conditions(pod: Any) -> dict[str, str]:
    return {each["type"]: each["status"] for each in pod["status"].get("conditions", [])}


def _kill(pod: Pod) -> None:
    if pod.process:
        pod.process.kill()
        pod.process.wait()
