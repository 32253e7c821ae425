"""Tests command-line output with closed pipes, full devices and different environment variables."""

from __future__ import annotations

import json
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cli.terminal import run_on_terminal
from tests.support.cluster.harness import Cluster, node_environment, program

COMMANDS = (
    "kvclient --node {node} keys",
    "kvclient --node {node} set k v",
    "kvclient --help",
    "kvnode --help",
    "kvnode status --timeout 10 --cluster {members}",
    "kvnode verify {data}",
    "kvnode inspect-log {data}",
    "kvnode inspect-log {data} --segments --json",
)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("output"))
    try:
        cluster.start()
        cluster.wait_for_leader()
        cluster.client("A").mset({f"ключ {number}": "é" for number in range(6_000)})
        yield cluster
    finally:
        cluster.close()


def run(cluster: Cluster, command: str, into: str = "", **variables: str) -> tuple[int, str, str]:
    """Run the command in bash with pipefail. Return the exit code, standard output and standard error."""
    name, *words = command.split()
    node = "{}:{}".format(*cluster.address("A"))
    words = [word.format(node=node, members=cluster.spec, data=cluster.data("A")) for word in words]
    line = f"{shlex.join([*program(name), *words])} {into}"
    done = subprocess.run(
        ["bash", "-o", "pipefail", "-c", line],
        capture_output=True,
        text=True,
        env=node_environment() | variables,
        check=False,
    )
    return done.returncode, done.stdout, done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("command", COMMANDS)
def test_tools_handle_closed_and_full_standard_streams(cluster: Cluster, command: str) -> None:
    assert run(cluster, command, "| true") == (0, "", "")
    code, output, errors = run(cluster, command, "| head -n 1")
    assert (code, output.count("\n"), errors) == (0, 1, "")
    assert run(cluster, command, "<&- >&- 2>&-") == (0, "", "")
    code, output, errors = run(cluster, command, ">/dev/full")
    assert (code, output, errors.count("\n")) == (74, "", 1)
    assert "cannot write to standard output: No space left on device" in errors


def test_failure_exit_code_survives_a_closed_pipe(cluster: Cluster) -> None:
    assert run(cluster, "kvnode status --node 127.0.0.1:1", "| true") == (1, "", "")


@pytest.mark.parametrize("encoding", ["ascii", "latin-1"])
def test_json_is_ascii(cluster: Cluster, encoding: str) -> None:
    variables = {"LC_ALL": "C", "PYTHONIOENCODING": encoding}
    code, output, _ = run(cluster, "kvclient --node {node} --json keys", **variables)
    assert (code, output.isascii(), "ключ 7" in json.loads(output)) == (0, True, True)


@pytest.mark.parametrize("command", ["status --timeout 10 --node {node}", "verify {data}", "inspect-log {data}"])
def test_no_color_disables_escape_sequences(cluster: Cluster, command: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NO_COLOR", "1")
    for name, value in node_environment().items():
        monkeypatch.setenv(name, value)
    words = [
        word.format(node="{}:{}".format(*cluster.address("A")), data=cluster.data("A")) for word in command.split()
    ]
    code, text = run_on_terminal([*program("kvnode"), *words])
    assert (code, "\x1b" in text) == (0, False)


def test_unknown_variable_is_reported_once(tmp_path: Path) -> None:
    warning = "kvnode: warning: KVNODE_VERSION is not a kvnode setting and is ignored\n"
    odd = Cluster(tmp_path, "A")
    odd.environments["A"] = {"KVNODE_VERSION": "7"}
    try:
        odd.start()
        assert odd.log_text("A").count(warning) == 1
        code, _, errors = run(odd, "kvnode status --timeout 10 --cluster {members}", KVNODE_VERSION="7")
        assert (code, errors) == (0, warning)
        odd.stop("A")
        words = f"kvnode cluster --shell --cluster {odd.spec} --data {tmp_path / 'data'}"
        code, output, errors = run(odd, words, "<<< 'ECHO x'", KVNODE_VERSION="7")
        assert (code, output, errors.count(warning)) == (0, "x\n", 1)
        assert warning not in (tmp_path / "data" / "A.out").read_text()
    finally:
        odd.close()
