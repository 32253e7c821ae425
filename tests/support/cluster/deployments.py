"""Follows the manual, and runs the nodes that the files in deploy/ define as plain processes.

These classes stand in for SSH, systemd, Docker and the kubelet. They take each node's command, variables, files and
probes from the shipped files. Paths are mapped to a temporary directory, and hostnames and ports to loopback.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
import redis

from kvnode.local.ports import reserve_port
from kvnode.versions import SUPPORTED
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
from tests.support.cluster.manual import PAGES, section_blocks
from tests.support.cluster.preloaded_resolver import PreloadedResolver
from tests.support.cluster.servers import install_ssh, set_server
from tests.support.releases import release_environment

DEPLOY = ROOT / "deploy"
UNIT = DEPLOY / "systemd/kvnode.service"
CONFIG, DATA = "/etc/kvnode", "/var/lib/kvnode"
STEP_S = 600
"""One command, such as `helm upgrade --wait`, may start dozens of processes in turn on a busy machine."""
needs_tracing = pytest.mark.skipif(
    not (shutil.which("strace") and shutil.which("systemd-analyze")), reason="needs strace and systemd"
)
PRINTED = {
    "Check the archive": {"kvnode status": "Archive"},
    "Kubernetes with your own folders": {"kvnode status --wait 60": "3 of 3 members up"},
    "Remove a member": {"kvnode member remove D": "Removed D"},
    "Start and check": {"kvnode status --wait 60": "3 of 3 members up"},
    "Kill a node": {
        "kvclient get greeting": "hello",
        "kvnode status": "2 of 3 members up",
        "kvclient --node 10.0.0.1:3000 get greeting": "goodbye",
    },
    "Finish the upgrade": {"kvnode upgrade finish": "has risen"},
    "Adopt the manifests of 0.4.0": {"kvnode upgrade finish": f"from 3 to {SUPPORTED}"},
}
"""What the shell commands of a page's section must print."""


def manual_commands(heading: str, language: str = "sh", pages: list[Path] = PAGES) -> list[str]:
    """Return the commands of a section. Those in PRINTED get the comment `# prints TEXT`, which `check` asserts."""
    lines = "".join(section_blocks(heading, language, pages)).replace("\\\n", "").splitlines()
    if language == "sh":
        for command, printed in PRINTED.get(heading, {}).items():
            lines[lines.index(command)] += f"  # prints {printed}"
    return lines


def unit_values(name: str, unit: Path = UNIT) -> list[str]:
    return re.findall(rf"^{name}=(.*)", unit.read_text().replace("\\\n", " "), re.MULTILINE)


def system_calls(names: list[str]) -> set[str]:
    """Expand the groups of a systemd filter."""
    found = set()
    for name in names:
        if name.startswith("@"):
            text = subprocess.check_output(["systemd-analyze", "syscall-filter", name], text=True)
            found |= system_calls(re.findall(r"^ +([@\w-]+)$", text, re.MULTILINE))
        else:
            found.add(name)
    return found


def assert_unit_allows(unit: Path, trace: str) -> set[str]:
    """Check the output of strace against the unit's filters. Return the paths that were opened for writing."""
    used = set(re.findall(r"^\d+ +(\w+)\(", trace, re.MULTILINE))
    assert "connect" in used
    allowed, denied = unit_values("SystemCallFilter", unit)
    assert used - (system_calls(allowed.split()) - system_calls(denied.removeprefix("~").split())) == set()
    (families,) = unit_values("RestrictAddressFamilies", unit)
    assert set(re.findall(r" socket(?:pair)?\((\w+)", trace)) <= set(families.split())
    written = re.findall(r' openat\(AT_FDCWD, "(/[^"]*)", O_(?:WRONLY|RDWR)', trace)
    return {path for path in written if "__pycache__" not in path}


class Deployment(Cluster):
    """A cluster that is set up by following a page of the manual.

    `follow` runs the commands of the manual's `headings`. `perform` emulates those that need the platform."""

    headings: tuple[str, ...] = ()

    def __init__(self, directory: Path, hosts: dict[str, str]) -> None:
        directory.mkdir(exist_ok=True)
        super().__init__(directory, hosts)
        self.hosts = hosts
        self.http_ports = dict(zip(self.ids, free_ports(len(self.ids)), strict=True))
        self.names = PreloadedResolver(directory)
        self.names.set(0, "127.0.0.1", "localhost")
        self.replacements = {DATA: str(directory / "data"), "/tmp/": f"{directory}/"}
        self.working_directory = directory
        self.printed = ""
        self.releases: dict[str, str] = {}
        """The earlier release on a member's machine, such as "0.4.0". The key "" is the admin host."""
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
        inherited = {
            name: value for name, value in node_environment().items() if not name.startswith(("KVCLIENT_", "AWS_"))
        }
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
        return self._environment | STABLE_VARIABLES | variables | self._release(id)

    def _release(self, id: str) -> dict[str, str]:
        return release_environment(self.releases[id]) if id in self.releases else {}

    def run(self, line: str, id: str = "") -> subprocess.CompletedProcess[str]:
        """Run a shell command as the operator, or in the container of `id`."""
        command = ["bash", "-euc", self.local(line, id) if id else self._sourced + self.local(line)]
        environment = self.environment(id) if id else self._environment | self._release("")
        return subprocess.run(
            command, cwd=self.working_directory, env=environment, capture_output=True, text=True, timeout=STEP_S
        )

    def check(self, line: str, id: str = "") -> None:
        done = self.run(line, id)
        assert done.returncode == 0, f"{line}\n{done.stdout}{done.stderr}"
        assert line.partition("# prints ")[2] in done.stdout, f"{line}\n{done.stdout}"
        self.printed += done.stdout

    def follow(self, commands: list[str] | None = None) -> None:
        default = (line for heading in self.headings for line in manual_commands(heading))
        for line in default if commands is None else commands:
            if line.startswith("cd "):
                self.working_directory /= line.removeprefix("cd ")
            elif line.startswith(". "):
                self._sourced += line + "\n"
            elif line.startswith(("kvnode ", "kvclient ", "echo ", "sed ", "install ", "ln ")):
                self.check(line)
            else:
                self.perform(line)

    def perform(self, line: str) -> None:
        raise NotImplementedError

    def start(self, *ids: str, **options: object) -> None:
        """Allow more time than the harness does, because a node starts slowly under strace."""
        self.launch(*(ids or self.ids))
        eventually(lambda: all(map(self._accepts, ids or self.ids)), "the nodes accept connections", 120, poll_s=0.1)

    def log_in(self) -> None:
        password, ca = ((self.operator / name).read_text() for name in ("admin.password", "ca.crt"))
        self.credentials = {"username": "admin", "password": password.strip(), "ssl": True, "ssl_ca_data": ca}
        self.credentials["ssl_check_hostname"] = False  # This process has no DNS for the names. The tools check them.

    def start_all(self) -> None:
        self.log_in()
        self.start()
        self.wait_until_all_vote()
        self.wait_for_leader()


class Systemd(Deployment):
    headings = (
        *("Install on the servers", "Ports and firewall", "Create the configuration", "Start and check"),
        *("Add an application user", "Kill a node"),
    )

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, {id: f"127.0.40.{number}" for number, id in enumerate("ABC", 1)})
        self.use_one_port_for_all()
        self.replacements |= {"10.0.0.": "127.0.40.", "/opt/kvnode/bin": str(directory / "bin")}
        self._enabled: set[str] = set()
        install_ssh(directory)

    @property
    def operator(self) -> Path:
        return self.directory / "kvnode-cluster/operator"

    def command(self, id: str, **options: object) -> list[str]:
        (line,) = unit_values("ExecStart")
        executable, *arguments = shlex.split(self.local(line, id))
        assert executable == self.local("/opt/kvnode/bin/kvnode")
        return [*self.prefixes.get(id, []), "kvnode", *arguments]

    def variables(self, id: str) -> dict[str, str]:
        return {"KVNODE_HTTP": "0.0.0.0:8080"}  # The files reach the servers unchanged, so this maps their port.

    def add_machine(self, id: str, host: str) -> None:
        self.ids += (id,)
        self.hosts[id] = self.local(host)
        self.client_ports[id], self.peer_ports[id] = self.client_ports["A"], self.peer_ports["A"]
        (self.http_ports[id],) = free_ports(1)

    def lose_machine(self, id: str) -> None:
        """From now on, a command that connects to this machine fails the test."""
        self.kill(id)
        self.forget(id)
        shutil.rmtree(self.directory / "servers" / self.hosts[id], ignore_errors=True)

    def member_at(self, host: str) -> str:
        (id,) = [id for id in self.ids if self.hosts[id] == self.local(host)]
        return id

    def unrolled(self, commands: list[str]) -> list[str]:
        """Repeat the body of a loop over hosts for each current machine. A `break` becomes a failure of the test."""

        def unroll(loop: re.Match[str]) -> str:
            return "".join(loop[1].replace("$host", self.hosts[id]) for id in self.ids)

        text = "\n".join(line.strip().removesuffix(" || break") for line in commands)
        return re.sub(r"(?s)for host in .*?; do\n(.*?)done\n", unroll, text).splitlines()

    def write_old_script(self) -> None:
        """Write the push.sh from the manual of release 0.4.0."""
        lines = ['for folder in node-*; do cp operator/users.acl "$folder"; done']
        lines += [f"rsync -ac --chown=kvnode:kvnode node-{id}/ root@{self.hosts[id]}:{CONFIG}" for id in self.ids]
        (self.working_directory / "push.sh").write_text("\n".join(lines) + "\n")

    def push(self, command: str = "sh push.sh") -> None:
        """Run push.sh, and wait until the running nodes have reloaded any new users."""
        before = {id: (self._users(id), self.log_text(id).count("users reloaded")) for id in self.running}
        for id in self.ids:
            set_server(self.directory, self.hosts[id], self.config(id), is_active=id in self.running)
        script = (self.working_directory / "push.sh").read_text()
        if copies := re.findall(rf"(?m)^rsync .* (\S+)/ root@(\S+):{CONFIG}$", script):
            self.check(script.splitlines()[0])
            for folder, host in copies:
                self.copy_folder(self.working_directory / folder, self.member_at(host))
        else:
            self.check(command)
        for id, (users, count) in before.items():
            if self._users(id) != users:
                eventually(lambda id=id, count=count: self.log_text(id).count("users reloaded") > count, "a reload")

    def _users(self, id: str) -> str:
        return (self.config(id) / "users.acl").read_text()

    def copy_folder(self, folder: Path, id: str) -> None:
        self.config(id).mkdir(exist_ok=True)
        for file in folder.iterdir():
            Path(shutil.copy(file, self.config(id) / ".copy")).replace(self.config(id) / file.name)

    def wait_for_members(self) -> None:
        """Wait until the cluster has finished a change, and a replaced node has exited."""

        def is_done() -> bool:
            if (info := self.maybe_info(self.ids[-1])) is None or "may_vote" not in info:
                return False
            is_open = info["learner"] or info.get("leaving") or info["members_seq"] > info["commit_seq"]
            return bool(info["may_vote"] and not is_open)

        eventually(is_done, "the change of members is complete")
        for id in set(self.ids) & set(self.info(self.ids[-1])["removed_members"].split(",")):
            self.systemctl(id, "systemctl disable --now kvnode")
        self.wait_for_leader()

    def systemctl(self, id: str, command: str) -> None:
        if command == "'systemctl kill --signal=KILL kvnode; systemctl stop kvnode'":
            self.kill(id)
            self.wait_for_leader()
        elif command == "systemctl start kvnode":
            self.start(id)
        elif command == "systemctl stop kvnode":
            if id in self.running:
                self.stop(id)
        elif command == "systemctl disable --now kvnode":
            assert str(self.wait_for_exit(id)) in unit_values("RestartPreventExitStatus")[0].split()
            self.forget(id)
        elif command.startswith(
            ("mv ", "/opt/kvnode/bin/kvnode ", as_service := f"runuser -u {unit_values('User')[0]} -- ")
        ):
            self.check(command.removeprefix(as_service), id)
        else:
            assert command == "systemctl enable --now kvnode"
            self._enabled.add(id)
            if self.running:
                self.start(id)
                self.wait_for_members()
            elif self._enabled == set(self.ids):
                self.start_all()

    def perform(self, line: str) -> None:
        if line.startswith("sh push.sh"):
            self.push(line)
        elif found := re.fullmatch(r"ssh root@(\S+) (.*)", line):
            self.systemctl(self.member_at(found[1]), found[2])
        elif not line.startswith("ufw allow "):
            assert line in (
                "python3 -m venv /opt/kvnode",
                "/opt/kvnode/bin/pip install '.[archive]'",
                'export PATH="$PATH:/opt/kvnode/bin"',
            )


def assert_is_secured(deployment: Deployment) -> None:
    for id in deployment.ids:
        security = deployment.info(id, "security")
        assert (security["protected"], security["tls_clients"], security["tls_peers"]) == (1, "required", "required")
        anonymous = deployment.credentials | {"username": None, "password": None}
        with pytest.raises(redis.AuthenticationError):
            deployment.client(id, **anonymous).get("greeting")
        with socket.create_connection(deployment.address(id), timeout=HANG_S) as plain, suppress(ConnectionResetError):
            plain.sendall(f"AUTH admin {deployment.credentials['password']}\r\n".encode())
            assert not plain.recv(100).startswith(b"+")
        assert (deployment.directory / "data" / id / "identity").exists(), "the data is not on the volume"
        assert "unprotected port" not in deployment.log_text(id)
