"""Installs kvnode outside the checkout: the wheel from `make build` with pip, and the repository with uvx."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import venv
from pathlib import Path

import pytest

from tests.support.cluster.harness import HANG_S, ROOT, eventually, free_ports

WHEELS = [*(Path(sys.prefix) / "wheel").glob("kvnode-*.whl")]
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("KV", "PYTHON", "PYTEST"))}


@pytest.mark.skipif(not WHEELS, reason="`make build` has made no wheel")
def test_installed_wheel_runs_a_node_and_the_pytest_plugin_in_an_empty_environment(tmp_path: Path) -> None:
    venv.create(tmp_path / "venv", with_pip=True)
    bin = tmp_path / "venv" / "bin"
    where = {"cwd": tmp_path, "env": ENVIRONMENT}

    def run(*words: object) -> subprocess.CompletedProcess[str]:
        return subprocess.run([bin / str(words[0]), *map(str, words[1:])], capture_output=True, text=True, **where)

    installed = run("pip", "install", "--quiet", "--constraint", ROOT / ".venv" / "constraints.txt", *WHEELS)
    assert installed.returncode == 0, installed.stderr
    assert run("kvnode", "--version").stdout.endswith(" (compiled)\n")
    port, peer_port = free_ports(2)
    address = f"127.0.0.1:{port}"
    command = [bin / "kvnode", "start", "--id", "A", "--cluster", f"A={address}/{peer_port}", "--data", "data"]
    node = subprocess.Popen(command, stderr=subprocess.PIPE, text=True, **where)
    try:
        eventually(
            lambda: run("kvclient", "--node", address, "set", "key", "a value").stdout == "OK\n", "it is written"
        )
        assert "a value" in run("kvnode", "inspect-log", "data").stdout
    finally:
        node.terminate()
        first, *others = node.communicate(timeout=HANG_S)[1].splitlines()
    assert node.returncode == 0
    assert " build=compiled" in first
    assert not [line for line in others if " build=" in line]

    installed = run("pip", "install", "--quiet", "--constraint", ROOT / ".venv" / "constraints.txt", "pytest")
    assert installed.returncode == 0, installed.stderr
    (tmp_path / "test_a.py").write_text(
        "def test(kvnode_cluster): assert '=compiled' in kvnode_cluster.server_log('A')"
    )
    tested = run("pytest", "-W", "error", "test_a.py")
    assert tested.returncode == 0, tested.stdout


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("redis-cli"), reason="redis-cli is not installed")
def test_one_uvx_command_gives_a_server_for_redis_cli(tmp_path: Path) -> None:
    """This installs the last commit, not the working tree."""
    subprocess.run([sys.executable, "-m", "pip", "install", "--quiet", "--target", tmp_path / "uv", "uv"], check=True)
    variables = {"KVNODE_PURE": "1", "UV_CACHE_DIR": str(tmp_path / "cache"), "UV_PYTHON": sys.executable}
    ports = "{}/{}".format(*free_ports(2))
    command = [tmp_path / "uv/bin/uvx", "--from", f"git+{ROOT.as_uri()}", "kvnode", "start", "--port", ports]
    for expected in ("1\n", "2\n"):
        with subprocess.Popen(command, cwd=tmp_path, env=ENVIRONMENT | variables, stdout=subprocess.PIPE) as node:
            try:
                url = node.stdout.readline().strip()
                assert subprocess.check_output(["redis-cli", "-u", url, "INCR", "starts"], text=True) == expected
            finally:
                node.terminate()
        assert node.returncode == 0
