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
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from threading import Event
from typing import Any

from kvnode.local.processes import spawn
from tests.support.cluster.containers import ARCHIVE_SCRIPT, IMAGE_COMMAND, IMAGE_VARIABLES, Containers, archive_script
from tests.support.cluster.control_plane import ControlPlane
from tests.support.cluster.deployments import CONFIG
from tests.support.cluster.harness import HOST, eventually
from tests.support.releases import COMMITS, release_environment

NAMESPACE = "kvnode"
ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"
SYNC_S = 0.25
RESTART_S = 3
KUBECTL = """#!/bin/sh
# kubectl -n NAMESPACE exec -i POD -c CONTAINER -- COMMAND
if [ "$3" = exec ]; then script={directory}/exec-$5-$7; shift 8; exec sh "$script" "$@"; fi
exec {kubectl} "$@"
"""


@dataclass
class Pod:
    """A pod whose containers run as local processes.

    `containers` has those that have not finished, and `process` runs the first of them."""

    name: str
    spec: dict[str, Any]
    containers: list[dict[str, Any]]
    mounts: dict[str, str] = field(default_factory=dict)
    process: subprocess.Popen[bytes] | None = None
    started_s: float = 0.0
    is_stopping: bool = False
    status: object = None


class Kubernetes(Containers):
    """A cluster whose nodes are the pods of a real control plane.

    The harness's ids are the names of pods. Those in `broken` have no running container."""

    heading = "Kubernetes"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, [f"kvnode-{number}" for number in range(5)])
        self.ids = self.ids[:3]
        self.broken: set[str] = set()
        self.api = ControlPlane(directory / "control-plane", self._reservations)
        own = {name: value for name, value in self._environment.items() if not name.startswith(("HELM_", "KUBE"))}
        self._environment = own | self.api.environment
        (directory / "bin/kubectl").write_text(KUBECTL.format(directory=directory, kubectl=shutil.which("kubectl")))
        (directory / "bin/kubectl").chmod(0o755)
        for domain in (f"{NAMESPACE}.svc", f"{NAMESPACE}.svc.cluster.local"):
            self.inner_names.set(0, self.hosts["kvnode-1"], f"kvnode.{domain}")
            for name, host in self.hosts.items():
                self.inner_names.set(0, host, f"{name}.members.{domain}")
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
            return {name for name, pod in pods if name in self.hosts and _conditions(pod).get("Ready") == "True"}

        eventually(lambda: ready() == {f"kvnode-{n}" for n in numbers}, f"pods {numbers} are ready", 90, SYNC_S)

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
            secrets = {name: self._request("GET", f"secrets/{name}") for name in ("kvnode", "kvnode-archive")}
            for uid in self._pods.keys() - listed.keys():
                _kill(self._pods.pop(uid))
            for uid, found in listed.items():
                name, spec = found["metadata"]["name"], found["spec"]
                pod = self._pods.setdefault(uid, Pod(name, spec, spec.get("initContainers", []) + spec["containers"]))
                if "deletionTimestamp" in found["metadata"]:
                    self._stop(pod, uid)
                elif "nodeName" not in spec:
                    self._schedule(pod)
                elif secret := secrets["kvnode-archive" if "archive" in name else "kvnode"]:
                    self._mount(pod, uid, secret)
                    self._report(pod, found, self._advance(pod, secret))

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
            self._request("DELETE", f"pods/{pod.name}", {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}})
        elif not pod.is_stopping:
            pod.is_stopping = True
            pod.process.terminate()

    def _report(self, pod: Pod, found: Any, status: object) -> None:
        change = {"metadata": {"resourceVersion": found["metadata"]["resourceVersion"]}, "status": status}
        if status != pod.status and self._request("PATCH", f"pods/{pod.name}/status", change):
            pod.status = status

    def _advance(self, pod: Pod, secret: Any) -> dict[str, Any]:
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
            self._start(pod, container, secret)
        if len(pod.containers) > 1:
            state = {"running" if pod.process else "waiting": {}}
            return {"initContainerStatuses": [{"name": container["name"], "state": state}]}
        if "readinessProbe" in container:
            is_ready = self.probe(pod.name, container, "readiness") == 200
        else:
            is_ready = code is None
        conditions = [{"type": "Ready", "status": str(is_ready)}]
        return {"phase": "Running", "initContainerStatuses": None, "conditions": conditions}

    def _start(self, pod: Pod, container: dict[str, Any], secret: Any) -> None:
        variables = dict(IMAGE_VARIABLES)
        for each in container.get("envFrom", []):
            data = self._request("GET", f"secrets/{each['secretRef']['name']}")["data"]
            variables |= {name: b64decode(value).decode() for name, value in data.items()}
        for each in container.get("env", []):
            source = each.get("valueFrom", {})
            if "secretKeyRef" in source:
                value = b64decode(secret["data"][source["secretKeyRef"]["key"]]).decode()
            elif source:
                value = {"metadata.name": pod.name}[source["fieldRef"]["fieldPath"]]
            else:
                value = re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], each.get("value", ""))
            variables[each["name"]] = value
        variables = {name: self._inside(pod, value) for name, value in variables.items()}
        variables |= {"KUBERNETES_SERVICE_HOST": HOST, "KUBERNETES_SERVICE_PORT": str(self.api.port)}
        if (tag := container["image"].rpartition(":")[2]) in COMMITS:
            variables |= release_environment(tag)
        words = shlex.join(f"{name}={value}" for name, value in (variables | self.inner_names.environment).items())
        script = f'cd /; exec env -i PATH="$PATH" PYTHONPATH="$PYTHONPATH" {words} "$@"'
        (self.directory / f"exec-{pod.name}-{container['name']}").write_text(script)
        command = [self._inside(pod, word) for word in container.get("command", IMAGE_COMMAND)]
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

    def _mount(self, pod: Pod, uid: str, secret: Any) -> None:
        folder = self.directory / f"pod-{uid}"
        volumes = {each["name"]: each for each in pod.spec["volumes"]}
        at = {each["mountPath"]: volumes[each["name"]] for each in pod.containers[0]["volumeMounts"]}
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
        if CONFIG in at:
            self._write_secret(pod, folder, at[CONFIG]["secret"], secret)

    def _write_secret(self, pod: Pod, folder: Path, volume: Any, secret: Any) -> None:
        """The kubelet writes each version into a new directory, to which it then switches the link `..data`."""
        assert volume["secretName"] == secret["metadata"]["name"]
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


def _conditions(pod: Any) -> dict[str, str]:
    return {each["type"]: each["status"] for each in pod["status"].get("conditions", [])}


def _kill(pod: Pod) -> None:
    if pod.process:
        pod.process.kill()
        pod.process.wait()
