"""Runs `kvnode` commands that back up and restore a real cluster."""

from __future__ import annotations

import subprocess

from tests.support.cluster.harness import HANG_S, Cluster, node_environment, program

NAME = "second life"


def kvnode(*words: object) -> subprocess.CompletedProcess[str]:
    command = [*program("kvnode"), *map(str, words)]
    return subprocess.run(command, capture_output=True, text=True, env=node_environment(), timeout=HANG_S, check=False)


def kvnode_output(*words: object) -> str:
    """Run a command that must succeed, and return its output."""
    run = kvnode(*words)
    assert run.returncode == 0, f"{words}: {run.stderr}{run.stdout}"
    assert run.stderr == ""
    return run.stdout


def restore(cluster: Cluster, id: str, *sources: object) -> str:
    about = ("--cluster", cluster.spec, "--cluster-name", NAME, "--id", id, "--data", cluster.data(id))
    return kvnode_output("restore", *sources, *about)
