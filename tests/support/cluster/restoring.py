"""Runs `kvnode` commands that back up and restore a real cluster."""

from __future__ import annotations

import re
import subprocess

from tests.support.cluster.deployments import Systemd, manual_commands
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


def follow_backup_page(machines: Systemd, *headings: str) -> None:
    """Run sections of BACKUP.md. Their loops go over the current machines, and `sleep` waits for the election."""

    def unroll(loop: re.Match[str]) -> str:
        return "".join(loop[1].replace("$host", machines.hosts[id]) for id in machines.ids)

    text = "\n".join(line.strip() for heading in headings for line in manual_commands(heading, "BACKUP.md"))
    text = text.replace("3 of 3 members up", f"{len(machines.ids)} of {len(machines.ids)}")
    for line in re.sub(r"(?s)for host in .*?; do\n(.*?)done\n", unroll, text).splitlines():
        if line.startswith("sleep "):
            machines.wait_until_all_vote()
            machines.wait_for_leader()
        else:
            machines.follow([line])
