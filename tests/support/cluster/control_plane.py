"""A real Kubernetes API server with its own etcd and controllers, on loopback. It has no scheduler and no kubelet."""

from __future__ import annotations

import json
import secrets
import shutil
import ssl
import subprocess
from contextlib import ExitStack, closing
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

import pytest

from kvnode.access.certificates import create_ca, issue
from kvnode.local.ports import reserve_port
from kvnode.local.processes import spawn
from tests.support.cluster.harness import HANG_S, HOST, eventually

PROGRAMS = "helm", "kubectl", "kube-apiserver", "kube-controller-manager", "etcd"
needs_kubernetes = pytest.mark.skipif(not all(map(shutil.which, PROGRAMS)), reason=f"needs {', '.join(PROGRAMS)}")


class ControlPlane:
    """A Kubernetes API server with its etcd and controllers.

    `environment` points kubectl and Helm at this server, and away from the user's own. `flags` has further flags
    for each program, and can add the scheduler."""

    def __init__(self, directory: Path, stack: ExitStack, flags: dict[str, str] | None = None) -> None:
        directory.mkdir()
        self._directory, self._stack, self._flags = directory, stack, flags or {}
        etcd, etcd_peer, self.port = (reserve_port(stack) for _ in range(3))
        self._token = secrets.token_hex(16)
        ca = create_ca("kubernetes", 1)
        server = issue(ca, member="api", hosts=[HOST, "10.96.0.1"], days=1)  # Pods use the second address.
        self.ca = ca.cert_pem.decode()
        self._context = ssl.create_default_context(cadata=self.ca)
        cluster = {"server": f"https://{HOST}:{self.port}", "certificate-authority": "ca.crt"}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": self._token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
            "current-context": "test",
        }
        files = {"ca.crt": self.ca, "api.crt": server.cert_pem.decode(), "api.key": server.key_pem.decode()}
        files |= {"tokens": f"{self._token},admin,1,system:masters\n", "kubeconfig": json.dumps(config)}
        for name, text in files.items():
            (directory / name).touch(0o600)
            (directory / name).write_text(text)
        self.environment = {"HOME": str(directory), "KUBECONFIG": str(directory / "kubeconfig")}
        self._start(
            f"etcd --data-dir etcd --listen-client-urls http://{HOST}:{etcd} --advertise-client-urls http://{HOST}:{etcd}"
            f" --listen-peer-urls http://{HOST}:{etcd_peer}"
        )
        self._start(
            f"kube-apiserver --etcd-servers http://{HOST}:{etcd} --bind-address {HOST} --advertise-address {HOST}"
            f" --secure-port {self.port} --tls-cert-file api.crt --tls-private-key-file api.key"
            " --token-auth-file tokens --authorization-mode RBAC --endpoint-reconciler-type none"
            " --service-cluster-ip-range 10.96.0.0/24 --service-account-issuer test"
            " --service-account-key-file api.crt --service-account-signing-key-file api.key"
        )
        eventually(self._is_ready, "the API server is ready", 120, poll_s=0.3)
        self._start(
            "kube-controller-manager --kubeconfig kubeconfig --secure-port 0 --leader-elect=false"
            " --controllers statefulset,deployment,replicaset,"
            "disruption,job,serviceaccount,garbagecollector,pvc-protection"
        )
        if "kube-scheduler" in self._flags:
            self._start("kube-scheduler")

    def _start(self, command: str) -> None:
        name, *arguments = command.split()
        arguments += self._flags.get(name, "").split()
        with (self._directory / f"{name}.log").open("w") as log:
            options = {"cwd": self._directory, "env": self.environment, "stdout": log, "stderr": subprocess.STDOUT}
            process = self._stack.enter_context(spawn([shutil.which(name), *arguments], **options))
        self._stack.callback(process.kill)

    def _is_ready(self) -> bool:
        try:
            return bool(self.request("GET", "default"))
        except (OSError, AssertionError):
            return False

    def request(self, method: str, path: str, body: object = None) -> Any:
        """`path` starts with a namespace. Return None if the object is gone or has changed."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": kind}
        with closing(HTTPSConnection(HOST, self.port, timeout=HANG_S, context=self._context)) as connection:
            connection.request(method, f"/api/v1/namespaces/{path}", json.dumps(body) if body else None, headers)
            response = connection.getresponse()
            if response.status in (404, 409):
                return None
            assert response.status < 300, response.read()
            return json.load(response)
