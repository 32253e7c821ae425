"""Runs `kvnode` commands that back up and restore a real cluster."""

from __future__ import annotations

import re
import subprocess

from tests.support.cluster.deployments import Systemd, manual_commands
from tests.support.cluster.harness import HANG_S, ROOT, Cluster, node_environment, program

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


def follow_backup_page(machines: Systemd, heading: str) -> None:
    machines.follow(manual_commands(heading))


def restore_command(situation: str) -> str:
    """Return the command in step 1 of the restore whose situation contains these words."""
    (command,) = re.findall(rf"(?m)^\| .*{situation}.* \| `(.*)` \|$", (ROOT / "docs/guide/BACKUP.md").read_text())
    return command


def restore_servers(machines: Systemd) -> None:
    """Run step 2 of the restore on the current machines."""
    *steps, status = machines.unrolled(manual_commands("2. Restore the servers"))
    machines.follow([*steps, f"{status}  # prints {len(machines.ids)} of {len(machines.ids)}"])
