"""Gives a program the unchanged output of `kvnode client-config`, in the file that CLIENT_CONFIG names."""

from __future__ import annotations

import re
import signal
import subprocess
from pathlib import Path

from kvnode.config.members import Address
from tests.programs.secured import SecuredCluster
from tests.support.cluster.harness import HANG_S, Cluster, eventually, node_environment, program

FILES = {
    "celery": "celeryconfig.py",
    "redis-py": "redis_config.py",
    "rq": "rq_config.py",
    "django": "caches.py",
    "bullmq": "connection.mjs",
    "sidekiq": "sidekiq.rb",
}


def save(library: str, text: str, directory: Path) -> dict[str, str]:
    """Return the program's variables."""
    (directory / FILES[library]).write_text(text)
    return {"CLIENT_CONFIG": str(directory / FILES[library]), "PYTHONPATH": str(directory)}


def generate(library: str, cluster: Cluster, directory: Path, user: str = "app") -> dict[str, str]:
    """Run the command as an admin, for database 1. Return the program's variables."""
    command = [*program("kvnode"), "client-config", library, "--db", "1"]
    admin, secrets = {"KVCLIENT_NODES": str(Address(*cluster.address(cluster.running[0])))}, {}
    if isinstance(cluster, SecuredCluster):
        command += ["--user", "admin", "--app-user", user, "--tls-ca-file", cluster.ca_file]
        admin["KVCLIENT_PASSWORD"], secrets["REDIS_PASSWORD"] = cluster.passwords["admin"], cluster.passwords[user]
        if files := cluster.client_files:
            command += ["--tls-cert-file", files.cert, "--tls-key-file", files.key]
            secrets |= {"REDIS_CERT_FILE": str(files.cert), "REDIS_KEY_FILE": str(files.key)}
    text = subprocess.check_output(command, env=node_environment() | admin, text=True, timeout=HANG_S)
    return save(library, text, directory) | secrets


def lead_with(cluster: Cluster, id: str) -> None:
    """A is the first Sentinel, so its failure as the leader is the worst case."""
    if (leader := cluster.wait_for_leader()) != id:
        cluster.client(leader).execute_command("FAILOVER TO", *cluster.address(id))
        eventually(lambda: cluster.maybe_leader() == id, f"{id} is the leader")


def fail_node(cluster: Cluster, id: str, fault: str) -> None:
    if fault == "killed":
        cluster.kill(id)
    else:
        cluster.send_signal(id, signal.SIGSTOP)


def replace_nodes(variables: dict[str, str], nodes: list[tuple[str, int]]) -> None:
    """Edit the addresses in a Python file."""
    file = Path(variables["CLIENT_CONFIG"])
    file.write_text(re.sub(r"(?m)^NODES = .*", f"NODES = {nodes}", file.read_text()))
