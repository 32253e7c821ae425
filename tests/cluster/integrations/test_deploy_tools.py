"""Validates the files in deploy/ with Docker Compose and a Kubernetes API server on loopback."""

from __future__ import annotations

import json
import os
import secrets
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.cluster.containers import OBJECTS, STATEFUL_SET
from tests.support.cluster.deployments import DEPLOY, manual_commands
from tests.support.cluster.harness import HOST, eventually, free_ports, node_environment, program


def needs(*programs: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(not all(map(shutil.which, programs)), reason=f"needs {', '.join(programs)}")


def shell(script: str, directory: Path) -> subprocess.CompletedProcess[str]:
    """The variables keep kubectl and Compose away from any real cluster or engine."""
    own = {"HOME": directory, "KUBECONFIG": directory / "kubeconfig", "DOCKER_HOST": f"unix://{directory}/none"}
    environment = node_environment() | {name: str(value) for name, value in own.items()}
    command = ["sh", "-euc", f'kvnode() {{ {shlex.join(program("kvnode"))} "$@"; }}\n{script}']
    return subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, timeout=300)


def output(script: str, directory: Path) -> str:
    """These tools report many mistakes only as warnings, so a warning fails the test."""
    done = shell(script, directory)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    shutil.copytree(DEPLOY, tmp_path / "deploy", ignore=shutil.ignore_patterns("kvnode-cluster", ".env"))
    return tmp_path


@needs("docker-compose")
def test_compose_accepts_the_file(checkout: Path) -> None:
    refused = shell("cd deploy/compose; docker-compose config", checkout)
    assert refused.returncode != 0
    assert "write .env" in refused.stderr

    commands = manual_commands("Docker Compose")
    setup = commands[: commands.index("docker compose up --build --wait")]
    output("\n".join([*setup, "docker-compose config --format json > ../../config.json"]), checkout)
    services = json.loads((checkout / "config.json").read_text())["services"]
    assert len(services) == 3
    for service in services.values():
        assert Path(service["build"]["context"], service["build"]["dockerfile"]).is_file()
        assert service["user"] == f"{os.getuid()}:10001"
        assert (service["read_only"], service["cap_drop"]) == (True, ["ALL"])
        (folder,) = [each for each in service["volumes"] if each["type"] == "bind"]
        assert folder["read_only"]
        assert Path(folder["source"], "node.key").stat().st_uid == os.getuid()


@pytest.fixture
def api_server(checkout: Path) -> Iterator[None]:
    """An API server with its own etcd. Without controllers and kubelets, it stores objects and runs nothing."""
    etcd, etcd_peer, port = free_ports(3)
    token = secrets.token_hex(16)
    (checkout / "tokens").write_text(f"{token},admin,1,system:masters\n")
    output("kvnode cert ca ca", checkout)  # The server needs some key with which to sign tokens.
    commands = {
        "etcd": f"--data-dir etcd --listen-client-urls http://{HOST}:{etcd} --advertise-client-urls http://{HOST}:{etcd}"
        f" --listen-peer-urls http://{HOST}:{etcd_peer}",
        "kube-apiserver": f"--etcd-servers http://{HOST}:{etcd} --bind-address {HOST} --advertise-address {HOST}"
        f" --secure-port {port} --cert-dir certs --token-auth-file tokens --authorization-mode RBAC"
        " --endpoint-reconciler-type none --service-cluster-ip-range 10.96.0.0/24 --service-account-issuer test"
        " --service-account-key-file ca/ca.crt --service-account-signing-key-file ca/ca.key",
    }
    with ExitStack() as stack:
        for name, arguments in commands.items():
            log = stack.enter_context((checkout / f"{name}.log").open("w"))
            process = subprocess.Popen([name, *arguments.split()], cwd=checkout, stdout=log, stderr=log)
            stack.enter_context(process)
            stack.callback(process.kill)
        output(
            f"kubectl config set-cluster test --server https://{HOST}:{port}"
            " --certificate-authority certs/apiserver.crt\n"
            f"kubectl config set-credentials admin --token {token}\n"
            "kubectl config set-context test --cluster test --user admin\n"
            "kubectl config use-context test",
            checkout,
        )
        ready = "kubectl get --raw /readyz && kubectl get namespace default"
        eventually(lambda: shell(ready, checkout).returncode == 0, "the API server is ready", 120, poll_s=1)
        yield


@needs("kubectl", "kube-apiserver", "etcd")
@pytest.mark.usefixtures("api_server")
def test_kubernetes_accepts_the_manifests(checkout: Path) -> None:
    commands = manual_commands("Kubernetes")
    without_pods = [line for line in commands if not line.startswith(("docker ", "kubectl -n kvnode "))]
    script = "\n".join(without_pods).replace("kubectl apply", "kubectl apply --validate=strict")
    printed = output(f"exec 2>&1\n{script}", checkout)
    assert "Warning" not in printed
    assert printed.count(" created\n") == len(OBJECTS) + 2  # With the namespace and the Secret.
    assert "secret/kvnode configured" in printed

    def admit(pod: dict[str, object]) -> subprocess.CompletedProcess[str]:
        manifest = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "kvnode-0"}, "spec": pod}
        (checkout / "pod.json").write_text(json.dumps(manifest))
        return shell("kubectl -n kvnode create --dry-run=server -f pod.json", checkout)

    # Pod Security is enforced on pods, so create one as the StatefulSet's controller would.
    output("kubectl -n kvnode create serviceaccount default", checkout)
    stored = json.loads(output("kubectl -n kvnode get statefulset kvnode -o json", checkout))
    pod = stored["spec"]["template"]["spec"]
    for claim in STATEFUL_SET["volumeClaimTemplates"]:
        name = claim["metadata"]["name"]
        pod["volumes"].append({"name": name, "persistentVolumeClaim": {"claimName": f"{name}-kvnode-0"}})
    admitted = admit(pod)
    assert (admitted.returncode, admitted.stderr) == (0, "")
    assert "violates PodSecurity" in admit(pod | {"securityContext": {}}).stderr
