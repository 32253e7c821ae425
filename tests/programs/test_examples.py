"""Tests the examples with the commands that their READMEs give."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

from tests.programs.launching import ENVIRONMENT, SERVER
from tests.support.cluster.harness import ROOT

pytestmark = pytest.mark.skipif(bool(SERVER), reason="the examples start their own cluster")


def without_nodes_and_ports(text: str) -> str:
    return re.sub(r"\b[ABC]\b|:\d+", "_", text)


def test_celery_example_prints_what_its_readme_shows_and_deletes_its_data(tmp_path: Path) -> None:
    readme = (ROOT / "examples" / "celery" / "README.md").read_text()
    command, expected = re.search(r"```console\n\$ (.*?)\n(.*?)```", readme, re.DOTALL).groups()
    environment = {**ENVIRONMENT, "TMPDIR": str(tmp_path), "MAKEFLAGS": "--no-print-directory"}
    # A process that the example left running would keep the pipe open until the timeout.
    done = subprocess.run(command.split(), cwd=ROOT, env=environment, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stderr
    assert without_nodes_and_ports(done.stdout) == without_nodes_and_ports(expected)
    assert list(tmp_path.glob("kvnode-*")) == []
