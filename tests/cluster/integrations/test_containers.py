"""Runs the containers that the files in deploy/ define. deployments.py describes how."""

from __future__ import annotations

import re
import shlex
import subprocess
import tomllib
from pathlib import Path

from kvnode.config.config import load
from tests.support.cluster import containers as files
from tests.support.cluster.containers import Compose
from tests.support.cluster.deployments import assert_is_secured
from tests.support.cluster.harness import ROOT, Cluster, eventually

GIB = 1024**3


def test_compose(tmp_path: Path, clusters: list[Cluster]) -> None:
    clusters.append(compose := Compose(tmp_path))
    compose.follow()
    assert "3 of 3 members up" in compose.printed
    assert_is_secured(compose)
    compose.check("kvnode backup --node localhost:3000 kvnode.backup && kvnode verify kvnode.backup")
    for id in compose.ids:
        assert compose.client(id, **compose.credentials).get("greeting") == b"hello"
        assert compose.get(id, "/metrics") == 401

    compose.check_client_config("A")

    # Another container finds each leader, and so does the host once it has the names.
    sentinels = re.findall(r"`(node-\w:23\d+)`", (ROOT / "docs/guide/DEPLOYMENT.md").read_text())
    assert compose.count_through_sentinels(sentinels, "A") == 1
    compose.stop(leader := compose.wait_for_leader())
    assert compose.count_through_sentinels(sentinels, "A") == 2
    compose.start(leader)
    compose.names.set(0, f"{compose.subnet}100", *compose.services.values())
    assert compose.count_through_sentinels(sentinels) == 3

    with (compose.config("A") / "kvnode.toml").open("a") as file:
        file.write('tls_client_certificates = "required"\n')
    eventually(lambda: compose.get("A", "/healthz") is None, "A requires client certificates")
    eventually(lambda: compose.health_check("A").returncode == 0, "A is healthy")

    image_check = shlex.join(files.IMAGE_HEALTH_CHECK)
    compose.kill("B", "C")
    eventually(lambda: compose.health_check("A").stdout.startswith("503"), "A is not ready")
    assert compose.health_check("A").returncode == 1
    compose.check(image_check, "A")
    assert compose.stop("A") == 0
    failed = compose.run(image_check, "A")
    assert (failed.returncode, failed.stderr) == (1, "")
    assert "Connection refused" in failed.stdout
    assert "cannot see the options of `kvnode start`" in failed.stdout


def test_the_archiver_refuses_a_missing_or_temporary_location(tmp_path: Path) -> None:
    (folder := tmp_path / "files").mkdir()
    for text in ("", "ARCHIVE_LOCATION=/var/lib/kvnode/archive"):
        (folder / "archive.env").write_text(text)
        done = subprocess.run(["/bin/sh", files.archive_script(folder)], env={}, capture_output=True, text=True)
        assert done.returncode != 0
        assert "ARCHIVE_LOCATION: " in done.stderr


def test_compose_publishes_ports_on_loopback_only() -> None:
    for service in files.NODE_SERVICES.values():
        assert {port.split(":")[0] for port in service["ports"]} == {"127.0.0.1"}
        assert "8080" in [port.split(":")[2] for port in service["ports"]]


def test_memory_limits_follow_the_sizing_rule() -> None:
    def needed(maxmemory: str) -> int:
        return 2 * load({"id": "A", "maxmemory": maxmemory}, {}).maxmemory + GIB

    for service in files.NODE_SERVICES.values():
        assert int(service["mem_limit"].removesuffix("m")) * 1024**2 >= needed(
            service["environment"]["KVNODE_MAXMEMORY"]
        )


def test_the_build_of_the_image_gets_only_the_source() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    rules = [line for line in (ROOT / ".dockerignore").read_text().splitlines() if not line.startswith("#")]
    assert rules[0] == "*"
    source = {"kvnode", "kvclient", "pyproject.toml", "setup.py", "requirements.lock"}
    source |= {f"deploy/docker/{name}" for name in ("archive.sh", "entrypoint.py", "probe.py")}
    included = {rule[1:] for rule in rules if rule.startswith("!")}
    assert included == {*source, project["readme"], *project["license-files"]}
