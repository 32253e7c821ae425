"""Stands in for Docker. deployments.py describes how."""

from __future__ import annotations

import json
import re
import shlex
import ssl
import subprocess
from collections.abc import Sequence
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any

import yaml

from tests.support.cluster.deployments import CONFIG, DATA, DEPLOY, Deployment
from tests.support.cluster.harness import (
    HANG_S,
    eventually,
)
from tests.support.cluster.preloaded_resolver import PreloadedResolver
from tests.support.cluster.tunnels import tunnel
from tests.support.releases import COMMITS, release_file

DOCKERFILE = (DEPLOY / "docker/Dockerfile").read_text().replace("\\\n", "")
COMPOSE = yaml.safe_load((DEPLOY / "compose/compose.yaml").read_text())
NODE_SERVICES = {name: service for name, service in COMPOSE["services"].items() if name != "archive"}
ARCHIVE_SCRIPT = "/opt/kvnode/archive.sh"


def archive_script(folder: Path, tag: str = "") -> str:
    """Return the path of a copy of the image's script that has `folder` as /etc/kvnode."""
    copy = folder.with_suffix(".sh")
    path = "docker/archive.sh"
    is_released = tag in COMMITS and tag != "0.4.0"  # That image has no archiver.
    script = release_file(tag, f"deploy/{path}") if is_released else (DEPLOY / path).read_text()
    copy.write_text(script.replace(CONFIG, str(folder)))
    return str(copy)


def image_instruction(name: str) -> str:
    """Return the arguments of an instruction that the Dockerfile's final stage has once."""
    (arguments,) = re.findall(rf"^{name} (.*)", DOCKERFILE.rpartition("\nFROM ")[2], re.MULTILINE)
    return arguments


IMAGE_COMMAND = ["kvnode", "start"]
"""What the entry point runs in a container that has a node's folder."""
IMAGE_VARIABLES = dict(re.findall(r"(KVNODE_\w+)=(\S+)", image_instruction("ENV")))
IMAGE_HEALTH_CHECK = json.loads(image_instruction("HEALTHCHECK").partition(" CMD ")[2])
SENTINEL_CLIENT = """
import sys, redis
login = {"username": "admin", "password": open("kvnode-cluster/operator/admin.password").read().strip()}
login |= {"ssl": True, "ssl_ca_certs": "kvnode-cluster/operator/ca.crt", "ssl_check_hostname": True}
sentinels = redis.Sentinel([each.split(":") for each in sys.argv[1:]], sentinel_kwargs=login, **login)
print(sentinels.master_for("mymaster").incr("lookups"))
"""


class Containers(Deployment):
    """Nodes that run the image. Each has its own loopback address, so they use the manual's ports.

    Only the containers can resolve the names in `inner_names`."""

    def __init__(self, directory: Path, ids: Sequence[str]) -> None:
        super().__init__(directory, dict.fromkeys(ids, ""))
        self.subnet = "127.{}.{}.".format(*divmod(self.client_ports[ids[0]], 256))  # No other test has this port.
        self.hosts = {id: f"{self.subnet}{number}" for number, id in enumerate(ids, 1)}
        self.client_ports, self.http_ports = dict.fromkeys(ids, 3000), dict.fromkeys(ids, 8080)
        self.replacements["/opt/kvnode/probe.py"] = str(DEPLOY / "docker/probe.py")
        (directory / "inner").mkdir()
        self.inner_names = PreloadedResolver(directory / "inner")
        self.names.set(0, f"{self.subnet}100", "localhost")

    def environment(self, id: str) -> dict[str, str]:
        return super().environment(id) | self.inner_names.environment

    def publish(self, id: str, port: int) -> None:
        """Forward a port of the operator's localhost."""
        self._reservations.enter_context(tunnel((self.hosts[id], port), at=(f"{self.subnet}100", port)))

    def count_through_sentinels(self, addresses: Sequence[str], id: str = "") -> int:
        """Increment a counter with redis-py, which checks the hostnames, on the host or on the network of `id`."""
        done = self.run(shlex.join(["python", "-c", SENTINEL_CLIENT, *addresses]), id)
        assert done.returncode == 0, done.stderr
        return int(done.stdout)

    def check_client_config(self, id: str) -> None:
        """Print a configuration as the operator, and use it on the network of `id`."""
        self.check("kvnode client-config redis-py --app-user admin > redis_config.py")
        password = "REDIS_PASSWORD=$(cat kvnode-cluster/operator/admin.password)"
        code = "from redis_config import *; assert client.ping() and all(each.ping() for each in sentinel.sentinels)"
        self.check(f"{password} python -c '{code}'", id)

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
    headings = ("Docker Compose",)

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, "ABC")
        self.services = dict(zip(self.ids, NODE_SERVICES, strict=True))
        for id, service in self.services.items():
            self.inner_names.set(0, self.hosts[id], service)
            # The member list has one port for the host and the container, so the two must be the same.
            ports = [int(inside) for _, outside, inside in self.published(id) if outside == inside != "8080"]
            self.client_ports[id] = ports[0]
            for port in ports:
                self.publish(id, port)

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
        if line == "docker compose stop":
            for id in list(self.running):
                self.stop(id)
        elif found := re.fullmatch(r"docker compose run --rm -T (\S+) (.*)", line):
            (id,) = [id for id, service in self.services.items() if service == found[1]]
            before = {file: file.read_bytes() for file in self.config(id).iterdir()}
            self.check(f"{IMAGE_COMMAND[0]} {found[2]}", id)
            assert {file: file.read_bytes() for file in self.config(id).iterdir()} == before, "the mount is read-only"
        else:
            assert line in ("docker compose up --build --wait", "docker compose up --wait")
            if not self.running:
                self._start_nodes()

    def _start_nodes(self) -> None:
        for id in self.ids:
            assert (self.service(id)["command"], self.service(id).get("entrypoint")) == (IMAGE_COMMAND[1:], None)
            mounts = {each["target"]: each["source"] for each in self.service(id)["volumes"]}
            assert mounts[DATA] in COMPOSE["volumes"]
            self.config(id).unlink(missing_ok=True)
            self.config(id).symlink_to(self.working_directory / mounts[CONFIG])
        self.start_all()
        for id in self.ids:
            eventually(lambda id=id: self.health_check(id).returncode == 0, f"{id} is healthy")
