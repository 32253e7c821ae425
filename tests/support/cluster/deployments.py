"""Follows the pages in docs/operate, and runs the nodes that the files in deploy/ define as plain processes.

These classes stand in for SSH, systemd, Docker and the kubelet. They take each node's command, variables, files and
probes from the shipped files. Paths are mapped to a temporary directory, and hostnames and ports to loopback.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import ssl
import subprocess
import sys
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any

import yaml

from kvnode.local.ports import reserve_port
from tests.support.cluster.harness import (
    HANG_S,
    ROOT,
    STABLE_VARIABLES,
    Cluster,
    eventually,
    free_ports,
    node_environment,
    program,
)
from tests.support.cluster.manual import blocks
from tests.support.cluster.preloaded_resolver import PreloadedResolver

DEPLOY = ROOT / "deploy"
UNIT = DEPLOY / "systemd/kvnode.service"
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
CONFIG, DATA = "/etc/kvnode", "/var/lib/kvnode"


def manual_commands(heading: str, page: str = "DEPLOYMENT.md", language: str = "sh") -> list[str]:
    """Return the commands of a section, or of the whole page if `heading` is empty."""
    text = (ROOT / "docs/operate" / page).read_text()
    if heading:
        text = text.split(f"\n## {heading}\n")[1].partition("\n## ")[0]
    return "".join(re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)).replace("\\\n", "").splitlines()


def unit_values(name: str) -> list[str]:
    return re.findall(rf"^{name}=(.*)", UNIT.read_text(), re.MULTILINE)


def image_instruction(name: str) -> str:
    """Return the arguments of an instruction that the Dockerfile's final stage has once."""
    (arguments,) = re.findall(rf"^{name} (.*)", DOCKERFILE.rpartition("\nFROM ")[2], re.MULTILINE)
    return arguments


IMAGE_COMMAND = json.loads(image_instruction("ENTRYPOINT")) + json.loads(image_instruction("CMD"))
IMAGE_VARIABLES = dict(re.findall(r"(KVNODE_\w+)=(\S+)", image_instruction("ENV")))
IMAGE_HEALTH_CHECK = json.loads(image_instruction("HEALTHCHECK").partition(" CMD ")[2])


class Deployment(Cluster):
    """`follow` runs the commands of the manual's section `heading`. `perform` emulates those that need the platform."""

    page = "DEPLOYMENT.md"
    heading = ""

    def __init__(self, directory: Path, hosts: dict[str, str]) -> None:
        super().__init__(directory, hosts)
        self.hosts = hosts
        self.http_ports = dict(zip(self.ids, free_ports(len(self.ids)), strict=True))
        self.names = PreloadedResolver(directory)
        self.names.set(0, "127.0.0.1", "localhost")
        self.replacements = {DATA: str(directory / "data"), "/tmp/": f"{directory}/"}
        self.working_directory = directory
        self.printed = ""
        self._sourced = ""
        shutil.copytree(DEPLOY, directory / "deploy", ignore=shutil.ignore_patterns("kvnode-cluster", ".env"))
        (directory / "bin").mkdir()
        for name, words in (
            ("kvnode", program("kvnode")),
            ("kvclient", program("kvclient")),
            ("python", [sys.executable]),
        ):
            (directory / "bin" / name).write_text(f'#!/bin/sh\nexec {shlex.join(words)} "$@"\n')
            (directory / "bin" / name).chmod(0o755)
        path = f"{directory / 'bin'}:{os.environ['PATH']}"
        inherited = {name: value for name, value in node_environment().items() if not name.startswith("KVCLIENT_")}
        self._environment = inherited | self.names.environment | {"PATH": path}

    def use_one_port_for_all(self) -> None:
        """For members that have their own addresses. The default peer port is the client port plus 10000."""
        port = reserve_port(self._reservations, 10_000)
        self.client_ports, self.peer_ports = dict.fromkeys(self.ids, port), dict.fromkeys(self.ids, port + 10_000)
        self.replacements[":3000"] = f":{port}"

    def local(self, text: str, id: str = "") -> str:
        """Map the paths, hosts and ports in `text`, as the node `id` or the operator sees them."""
        replacements = self.replacements | (self.own_replacements(id) if id else {})
        return re.sub("|".join(map(re.escape, replacements)), lambda found: replacements[found[0]], text)

    def own_replacements(self, id: str) -> dict[str, str]:
        return {CONFIG: str(self.config(id)), "0.0.0.0": self.hosts[id], ":8080": f":{self.http_ports[id]}"}

    def config(self, id: str) -> Path:
        return self.directory / f"etc-{id}"

    @property
    def operator(self) -> Path:
        return self.working_directory / "kvnode-cluster/operator"

    def address(self, id: str) -> tuple[str, int]:
        return self.hosts[id], self.client_ports[id]

    def peer_address(self, id: str) -> tuple[str, int]:
        return self.hosts[id], self.peer_ports[id]

    def variables(self, id: str) -> dict[str, str]:
        return {}

    def environment(self, id: str) -> dict[str, str]:
        variables = {name: self.local(value, id) for name, value in self.variables(id).items()}
        return self._environment | STABLE_VARIABLES | variables

    def run(self, line: str, id: str = "") -> subprocess.CompletedProcess[str]:
        """Run a shell command as the operator, or in the container of `id`."""
        command = ["bash", "-euc", self.local(line, id) if id else self._sourced + self.local(line)]
        environment = self.environment(id) if id else self._environment
        return subprocess.run(
            command, cwd=self.working_directory, env=environment, capture_output=True, text=True, timeout=120
        )

    def check(self, line: str, id: str = "") -> None:
        done = self.run(line, id)
        assert done.returncode == 0, f"{line}\n{done.stdout}{done.stderr}"
        assert line.partition("# prints ")[2] in done.stdout, f"{line}\n{done.stdout}"
        self.printed += done.stdout

    def follow(self, commands: list[str] | None = None) -> None:
        for line in manual_commands(self.heading, self.page) if commands is None else commands:
            if line.startswith("cd "):
                self.working_directory /= line.removeprefix("cd ")
            elif line.startswith(". "):
                self._sourced += line + "\n"
            elif line.startswith(("kvnode ", "kvclient ", "echo ", "sed ", "install ")):
                self.check(line)
            else:
                self.perform(line)

    def perform(self, line: str) -> None:
        raise NotImplementedError

    def start(self, *ids: str, **options: object) -> None:
        """Allow more time than the harness does, because a node starts slowly under strace."""
        self.launch(*(ids or self.ids))
        eventually(lambda: all(map(self._accepts, ids or self.ids)), "the nodes accept connections", 120, poll_s=0.1)

    def start_all(self) -> None:
        password, ca = ((self.operator / name).read_text() for name in ("admin.password", "ca.crt"))
        self.credentials = {"username": "admin", "password": password.strip(), "ssl": True, "ssl_ca_data": ca}
        self.credentials["ssl_check_hostname"] = False  # This process has no DNS for the names. The tools check them.
        self.start()
        self.wait_until_all_vote()
        self.wait_for_leader()


class Systemd(Deployment):
    page = "THREE_MACHINES.md"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, {id: f"127.0.40.{number}" for number, id in enumerate("ABC", 1)})
        self.use_one_port_for_all()
        self.replacements |= {"10.0.0.": "127.0.40.", "/opt/kvnode/bin": str(directory / "bin")}
        self._enabled: set[str] = set()

    @property
    def operator(self) -> Path:
        return self.directory / "kvnode-cluster/operator"

    def command(self, id: str, **options: object) -> list[str]:
        (line,) = unit_values("ExecStart")
        executable, *arguments = shlex.split(self.local(line, id))
        assert executable == self.local("/opt/kvnode/bin/kvnode")
        return [*self.prefixes.get(id, []), "kvnode", *arguments]

    def add_machine(self, id: str, host: str) -> None:
        self.ids += (id,)
        self.hosts[id] = self.local(host)
        self.client_ports[id], self.peer_ports[id] = self.client_ports["A"], self.peer_ports["A"]
        (self.http_ports[id],) = free_ports(1)

    def lose_machine(self, id: str) -> None:
        """From now on, a command that connects to this machine fails the test."""
        self.kill(id)
        self.forget(id)

    def member_at(self, host: str) -> str:
        (id,) = [id for id in self.ids if self.hosts[id] == self.local(host)]
        return id

    def push(self) -> None:
        """Run the manual's push.sh, and wait until the running nodes have its users."""
        script = self.working_directory / "push.sh"
        if not script.exists():
            (text,) = blocks(f"docs/operate/{self.page}", "bash")
            script.write_text(self.local(text))
        (user,) = unit_values("User")
        for line in script.read_text().splitlines():
            if found := re.fullmatch(rf"rsync -ac --chown={user}:{user} (\S+)/ root@(\S+):{CONFIG}", line):
                self.copy_folder(self.working_directory / found[1], self.member_at(found[2]))
            elif not line.startswith("#"):
                assert line.startswith("for folder in ")
                self.check(line)
        users = re.findall(r"^user ", (self.operator / "users.acl").read_text(), re.MULTILINE)
        for id in self.running:
            self.wait_for_info(id, "security", acl_users=len(users))

    def copy_folder(self, folder: Path, id: str) -> None:
        self.config(id).mkdir(exist_ok=True)
        for file in folder.iterdir():
            copy = Path(shutil.copy(file, self.config(id) / ".copy"))
            # `init` gives each member on loopback its own HTTP port.
            copy.write_text(re.sub(r"0\.0\.0\.0:808\d", self.local("0.0.0.0:8080", id), file.read_text()))
            copy.replace(self.config(id) / file.name)

    def systemctl(self, id: str, command: str) -> None:
        if command == "'systemctl kill --signal=KILL kvnode; systemctl stop kvnode'":
            self.kill(id)
            self.wait_for_leader()
        elif command == "systemctl start kvnode":
            self.start(id)
        elif command == "systemctl stop kvnode":
            self.stop(id)
        elif command == "systemctl disable --now kvnode":
            assert str(self.wait_for_exit(id)) in unit_values("RestartPreventExitStatus")[0].split()
            self.forget(id)
        elif command.startswith(("mv ", as_service := f"runuser -u {unit_values('User')[0]} -- ")):
            self.check(command.removeprefix(as_service), id)
        else:
            assert command == "systemctl enable --now kvnode"
            self._enabled.add(id)
            if self.running:
                self.start(id)
            elif self._enabled == set(self.ids):
                self.start_all()

    def perform(self, line: str) -> None:
        if line == "sh push.sh":
            self.push()
        elif found := re.fullmatch(r"ssh root@(\S+) (.*)", line):
            self.systemctl(self.member_at(found[1]), found[2])
        elif not line.startswith(("ufw allow ", "sleep ")):
            (user,) = unit_values("User")
            assert line in (
                "python3 -m venv /opt/kvnode",
                "/opt/kvnode/bin/pip install .",
                'export PATH="$PATH:/opt/kvnode/bin"',
                f"useradd --system --user-group {user}",
                f"cp {UNIT.relative_to(ROOT)} /etc/systemd/system",
            )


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
