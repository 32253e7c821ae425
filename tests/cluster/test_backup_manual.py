"""Run the instructions in docs/BACKUP.md as they are written. Only the ports differ."""

import os
import re
import shlex
import shutil
import signal
import subprocess
from contextlib import suppress

import pytest

from kvnode.cli.timestamps import parse_moment
from tests.cluster.harness import ROOT, Cluster, node_environment, program

PAGE = (ROOT / "docs/BACKUP.md").read_text(encoding="utf-8")


@pytest.mark.skipif(shutil.which("awk") is None, reason="awk is not installed")
def test_the_shell_examples_work(tmp_path):
    cluster = Cluster(tmp_path / "exercise")
    for name in ("kvnode", "kvclient"):
        (tmp_path / name).write_text(f'#!/bin/sh\nexec {shlex.join(program(name))} "$@"\n')
        (tmp_path / name).chmod(0o755)
    environment = node_environment() | {"PATH": f"{tmp_path}:{os.environ['PATH']}", "KVNODE_CLUSTER": cluster.spec}
    environment.pop("KVCLIENT_NODES", None)
    script = "".join(re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL))
    script = script.replace("127.0.0.1:3000", f"{cluster.host}:{cluster.client_ports['A']}")

    with (tmp_path / "output").open("w") as file:
        streams = {"stdin": subprocess.DEVNULL, "stdout": file, "stderr": file}
        shell = subprocess.Popen(
            ["sh", "-eux", "-c", script], cwd=cluster.directory, env=environment, start_new_session=True, **streams
        )
    try:
        with suppress(subprocess.TimeoutExpired):
            shell.wait(240)
    finally:
        with suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGTERM)
    output = (tmp_path / "output").read_text()
    assert shell.wait() == 0, output

    lines = output.splitlines()
    for value in re.findall(r"# prints (.*)", script):
        assert value in lines
    digests = re.findall(r"^digest (\w+)", output, re.MULTILINE)
    assert digests[0] in lines, "DEBUG DIGEST after the first restore"
    assert digests[-1] == digests[-3], "the copies have the recovered data"
    assert len(re.findall(r"First entry left out:\n.*\n.* FLUSHALL\n", output)) == 2


def test_the_time_examples_are_the_same_time():
    table = PAGE.partition("Examples of the same time")[2].partition("\n\n")[0]
    assert {parse_moment(text) for text in re.findall(r"`(.*?)`", table)} == {1798192680000}
