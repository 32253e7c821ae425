"""Tests how `kvnode cluster` relays the output of its child processes and finds their last message."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from kvnode.cli.cluster.cluster import Node
from kvnode.config.config import parse_members

pytestmark = pytest.mark.system

MEMBER = parse_members("A=127.0.0.1:3000")[0]
FAULT = "bad configuration: --id: 'Z' is not a member of the cluster (A, B, C)"


def test_node_output_is_relayed_and_its_last_line_is_kept(capfd: pytest.CaptureFixture[str]) -> None:
    node = Node(MEMBER, ["--id", "Z"], "A │ ")
    assert node.process.wait(30) == 2
    assert (node.last_output(), node.exit_status()) == (FAULT, "exited with code 2")
    assert capfd.readouterr().out == f"A │ kvnode: {FAULT}\n"


def test_the_exit_status_is_reported_if_a_node_printed_nothing(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "silent")
    node = Node(MEMBER, ["--config", str(tmp_path / "silent")])
    node.process.kill()
    node.process.wait(30)
    assert node.last_output() == "was killed by SIGKILL"
