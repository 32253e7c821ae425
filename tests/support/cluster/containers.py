"""Stands in for Docker and the kubelet. deployments.py describes how."""

from __future__ import annotations

import json
import re
import shlex
import shutil
import ssl
import subprocess
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any

import yaml

from tests.support.cluster.deployments import CONFIG, DATA, DEPLOY, Deployment
from tests.support.cluster.harness import (
    HANG_S,
    eventually,
)

DOCKERFILE = (DEPLOY / "docker/Dockerfile").read_text().replace("\\\n", "")
COMPOSE = yaml.safe_load((DEPLOY / "compose/compose.yaml").read_text())
KUSTOMIZATION = yaml.safe_load((DEPLOY / "kubernetes/kustomization.yaml").read_text())
OBJECTS = {
    (each["kind"], each["metadata"]["name"]): each
    for name in KUSTOMIZATION["resources"]
    for each in yaml.safe_load_all((DEPLOY / "kubernetes" / name).read_text())
}
STATEFUL_SET = OBJECTS["StatefulSet", "kvnode"]["spec"]
POD = STATEFUL_SET["template"]["spec"]
(CONTAINER,) = POD["containers"]


def image_instruction(name: str) -> str:
    """Return the arguments of an instruction that the Dockerfile's final stage has once."""
    (arguments,) = re.findall(rf"^{name} (.*)", DOCKERFILE.rpartition("\nFROM ")[2], re.MULTILINE)
    return arguments


IMAGE_COMMAND = json.loads(image_instruction("ENTRYPOINT")) + json.loads(image_instruction("CMD"))
IMAGE_VARIABLES = dict(re.findall(r"(KVNODE_\w+)=(\S+)", image_instruction("ENV")))
IMAGE_HEALTH_CHECK = json.loads(image_instruction("HEALTHCHECK").partition(" CMD ")[2])


class Containers(Deployment):
    """Nodes that run the image."""

    def __init__(self, directory: Path, hosts: dict[str, str]) -> None:
        super().__init__(directory, hosts)
        self.replacements["/opt/kvnode/probe.py"] = str(DEPLOY / "docker/probe.py")

    def command(self, id: str, **options: object) -> list[str]:
        return IMAGE_COMMAND

    def get(self, id: str, path: str, scheme: str = "HTTPS") -> int | None:
        """Return the status of a request like the kubelet's, which verifies nothing and has no credentials."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        address = self.hosts[id], self.http_ports[id]
        connection = (
            HTTPSConnection(*address, timeout=HANG_S, context=context)
            if scheme == "HTTPS"
            else HTTPConnection(*address, timeout=HANG_S)
        )
        try:
            connection.request("GET", path)
            return connection.getresponse().status
        except (OSError, HTTPException):
            return None
        finally:
            connection.close()


class Compose(Containers):
    heading = "Docker Compose"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, dict.fromkeys("ABC", "127.0.0.1"))
        self.services = dict(zip(self.ids, COMPOSE["services"], strict=True))
        self.names.set(0, "127.0.0.1", *self.services.values())
        for id in self.ids:
            # The member list has one client port for the host and the container, so the two must be the same.
            (port,) = [inside for _, outside, inside in self.published(id) if outside == inside != "8080"]
            self.replacements[f":{port}"] = f":{self.client_ports[id]}"
            self.replacements[f":{int(port) + 10_000}"] = f":{self.peer_ports[id]}"

    def service(self, id: str) -> dict[str, Any]:
        return COMPOSE["services"][self.services[id]]

    def published(self, id: str) -> list[list[str]]:
        return [each.split(":") for each in self.service(id)["ports"]]

    def variables(self, id: str) -> dict[str, str]:
        return IMAGE_VARIABLES | self.service(id)["environment"]

    def health_check(self, id: str) -> subprocess.CompletedProcess[str]:
        kind, *command = self.service(id)["healthcheck"]["test"]
        assert kind == "CMD"
        return self.run(shlex.join(command), id)

    def perform(self, line: str) -> None:
        if found := re.fullmatch(r"docker compose exec (\S+) (.*)", line):
            self.check(found[2], {service: id for id, service in self.services.items()}[found[1]])
        elif found := re.fullmatch(r"docker compose cp \S+:(\S+ \S+)", line):
            self.check(f"cp {found[1]}")
        else:
            assert line == "docker compose up --build --wait"
            for id in self.ids:
                assert not {"command", "entrypoint"} & self.service(id).keys()
                mounts = {each["target"]: each["source"] for each in self.service(id)["volumes"]}
                assert mounts[DATA] in COMPOSE["volumes"]
                self.config(id).symlink_to(self.working_directory / mounts[CONFIG])
            self.start_all()
            for id in self.ids:
                eventually(lambda id=id: self.health_check(id).returncode == 0, f"{id} is healthy")


class Kubernetes(Containers):
    heading = "Kubernetes"

    def __init__(self, directory: Path) -> None:
        # The first pod has the address of localhost, because the manual runs the tools in that pod.
        hosts = {f"kvnode-{number}": f"127.0.40.{number + 1}" for number in range(STATEFUL_SET["replicas"])}
        super().__init__(directory, hosts)
        self.use_one_port_for_all()
        self._secret_version = 0
        domain = f"{KUSTOMIZATION['namespace']}.svc"
        headless = OBJECTS["Service", STATEFUL_SET["serviceName"]]["spec"]
        assert headless["clusterIP"] == "None"
        if headless.get("publishNotReadyAddresses"):
            for id, host in hosts.items():
                self.names.set(0, host, f"{id}.{STATEFUL_SET['serviceName']}.{domain}")
        self.names.set(0, hosts["kvnode-0"], "localhost")
        self.names.set(0, hosts["kvnode-1"], f"kvnode.{domain}")
        self.names.set(0, hosts["kvnode-2"], f"kvnode.{domain}.cluster.local")

    def variables(self, id: str) -> dict[str, str]:
        assert not {"command", "args"} & CONTAINER.keys()
        found: dict[str, str] = {}
        for each in CONTAINER["env"]:
            if "value" in each:
                found[each["name"]] = re.sub(r"\$\((\w+)\)", lambda name: found[name[1]], each["value"])
            else:
                assert each["valueFrom"] == {"fieldRef": {"fieldPath": "metadata.name"}}
                found[each["name"]] = id
        return IMAGE_VARIABLES | found

    def probe(self, id: str, kind: str) -> int | None:
        request = CONTAINER[f"{kind}Probe"]["httpGet"]
        (port,) = [each["containerPort"] for each in CONTAINER["ports"] if each["name"] == request["port"]]
        assert self.local(f":{port}", id) == f":{self.http_ports[id]}"
        return self.get(id, request["path"], request.get("scheme", "HTTP"))

    def mount_secret(self) -> None:
        """Write the Secret as the kubelet does: into a new directory, to which it then switches the link `..data`."""
        (secret,) = KUSTOMIZATION["secretGenerator"]
        (mount,) = [each for each in CONTAINER["volumeMounts"] if each["mountPath"] == CONFIG]
        (volume,) = [each["secret"] for each in POD["volumes"] if each["name"] == mount["name"]]
        assert volume["secretName"] == secret["name"]
        self._secret_version += 1
        for folder in map(self.config, self.ids):
            new = folder / f"..{self._secret_version}"
            new.mkdir(parents=True)
            for entry in secret["files"]:
                key, _, source = entry.rpartition("=")
                key = key or Path(source).name
                shutil.copyfile(self.working_directory / source, new / key)
                (new / key).chmod(volume["defaultMode"])
                if not (folder / key).is_symlink():
                    (folder / key).symlink_to(f"..data/{key}")
            (folder / "..data_tmp").symlink_to(new.name)
            (folder / "..data_tmp").replace(folder / "..data")
            shutil.rmtree(folder / f"..{self._secret_version - 1}", ignore_errors=True)

    def perform(self, line: str) -> None:
        line = line.replace(f" -n {KUSTOMIZATION['namespace']} ", " ")
        if found := re.fullmatch(r"kubectl exec -i (\S+) -- (.*)", line):
            self.check(found[2], found[1])
        elif found := re.fullmatch(r"kubectl cp \S+:(\S+ \S+)", line):
            self.check(f"cp {found[1]}")
        elif line == "kubectl apply -k .":
            self.mount_secret()
            if not self.running:
                (self.directory / "data/lost+found").mkdir(parents=True)
                self.start_all()
        elif line == "kubectl rollout status statefulset/kvnode":
            eventually(lambda: all(self.probe(id, "readiness") == 200 for id in self.ids), "all pods are ready")
        elif line.startswith("docker "):
            (image,) = KUSTOMIZATION["images"]
            assert image["name"] == CONTAINER["image"]
            assert f"{image['newName']}:{image['newTag']}" in line.split()
        else:
            assert line.startswith(("kubectl create namespace ", "kubectl label namespace "))
