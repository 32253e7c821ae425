"""Finds the interpreters of the third-party programs, and holds what their tests share."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.cluster.harness import ROOT, Cluster, eventually

SERVER = os.environ.get("KVNODE_PROGRAMS_SERVER", "")
HERE = Path(__file__).parent
INSTALLED = ROOT / ".venv" / "programs"
SYMFONY = Path("/usr/share/php/Symfony/Component/Cache")
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("KVNODE_", "PYTHON"))}
QUEUES = [
    "apscheduler_jobs.py",
    "celery_tasks.py",
    "channels_layers.py",
    "dramatiq_actors.py",
    "huey_tasks.py",
    "rq_jobs.py",
]
"""These use the libraries in requirements-queues.txt."""


def interpreter(program: str, libraries: str = "") -> str:
    """`libraries` selects requirements-LIBRARIES.txt instead of the program's usual versions."""
    if libraries:
        path = shutil.which(f"{INSTALLED}-{libraries}/bin/python")
    elif program.endswith(".mjs"):
        path = shutil.which("node") if (INSTALLED / "node_modules").exists() else None
    elif program.endswith(".php"):
        path = shutil.which("php") if Path("/usr/share/php/Predis").exists() else None
    elif program.endswith(".rb"):
        path = shutil.which("ruby") if shutil.which("sidekiq") else None
    elif program.startswith("redis_"):
        path = sys.executable  # redis-py is here
    elif program.startswith("arq_"):
        path = shutil.which(f"{INSTALLED}-arq/bin/python")
    elif program in QUEUES or program.startswith(("backlog_", "celery_", "dramatiq_", "huey_", "rq_", "streaq_")):
        path = shutil.which(f"{INSTALLED}-queues/bin/python")
    else:
        path = shutil.which(INSTALLED / "bin" / "python")
    return path or pytest.skip("the library is not installed (`make libraries` installs it; see tests/README.md)")


def kill_group(process: subprocess.Popen) -> None:
    """Kill a process that was started with `process_group=0`, and the workers that it has started."""
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def leader_other_than(node: str, cluster: Cluster) -> str:
    """Return the leader. If that is `node`, first pause it until another node leads."""
    others = [id for id in cluster.ids if id != node]
    while (leader := cluster.wait_for_leader()) == node:
        cluster.send_signal(node, signal.SIGSTOP)
        try:
            eventually(lambda: cluster.info(others[0])["leader"] in others, "another node leads")
        finally:
            cluster.send_signal(node, signal.SIGCONT)
    return leader
