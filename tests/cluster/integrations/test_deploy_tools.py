"""Validates the Compose file with Docker Compose."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.cluster.deployments import DEPLOY, manual_commands
from tests.support.cluster.harness import node_environment, program

ARCHIVER_FILES = "archive.env", "archive.password", "ca.crt"


def needs(*programs: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(not all(map(shutil.which, programs)), reason=f"needs {', '.join(programs)}")


def shell(script: str, directory: Path) -> subprocess.CompletedProcess[str]:
    """The variables keep Compose away from any real engine."""
    own = {"HOME": directory, "DOCKER_HOST": f"unix://{directory}/none"}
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

    (turn_on,) = [line for line in manual_commands("Archive with Compose") if line.startswith("echo ")]
    config = json.loads(output(f"cd deploy/compose; {turn_on}; docker-compose config --format json", checkout))
    archiver = config["services"]["archive"]
    assert all(archiver[name] == service[name] for name in ("build", "user", "read_only", "cap_drop", "restart"))
    assert not {"ports", "volumes"} & archiver.keys()
    operator = checkout / "deploy/compose/kvnode-cluster/operator"
    assert {Path(each["file"]) for each in config["secrets"].values()} == {operator / name for name in ARCHIVER_FILES}

    override = "\n".join(manual_commands("Client certificates", "yaml"))
    (checkout / "deploy/compose/compose.override.yaml").write_text(override)
    config = json.loads(output("cd deploy/compose; docker-compose config --format json", checkout))
    mounted = {each["source"] for each in config["services"]["archive"]["secrets"]}
    assert mounted == {*ARCHIVER_FILES, "client.crt", "client.key"}
