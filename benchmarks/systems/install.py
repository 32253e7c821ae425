"""Installs missing systems: Redis and etcd with apt (only as root), and PySyncObj from PyPI.

Valkey is only looked up on PATH, because Debian does not have the current release.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

LOCK = Path(__file__).with_name("pysyncobj.lock")
PACKAGES = {"redis-server": "redis-server", "etcd": "etcd-server"}
"""The Debian package of each program."""


class NotInstalled(Exception):
    """A system is missing and cannot be installed."""


def find_program(program: str) -> Path:
    """Return the path of a program, installing it if needed. A service that the package starts is left running."""
    if found := shutil.which(program):
        if Path(found).resolve().name == "valkey-server":  # Valkey's packages install redis-server as a link.
            raise NotInstalled(f"{found} is a link to Valkey; put Redis before it on PATH")
        return Path(found)
    package = PACKAGES[program]
    if shutil.which("apt-get") is None or os.geteuid() != 0:
        raise NotInstalled(f"{program} is not installed (Debian: apt install {package})")
    environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
    for command in (
        ["apt-get", "update", "-q"],
        ["apt-get", "install", "-y", "-q", "--no-install-recommends", package],
    ):
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        if done.returncode:
            raise NotInstalled(f"cannot install {package}: {(done.stderr or done.stdout).strip()[-300:]}")
    return Path(shutil.which(program) or program)


def find_valkey() -> Path:
    """Return the path of valkey-server."""
    if found := shutil.which("valkey-server"):
        return Path(found)
    raise NotInstalled("valkey-server is not on PATH (conda-forge has it, as the package valkey-server)")


def find_pysyncobj(directory: Path) -> Path:
    """Return the Python of a virtual environment in `directory` that has PySyncObj, creating it if needed."""
    python = directory / "bin" / "python"
    ready = directory / ".ready"
    if ready.exists() and ready.stat().st_mtime > LOCK.stat().st_mtime:
        return python
    for command in (
        [sys.executable, "-m", "venv", str(directory)],
        [str(python), "-m", "pip", "install", "--quiet", "--require-hashes", "-r", str(LOCK)],
    ):
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode:
            raise NotInstalled(f"cannot install pysyncobj: {(done.stderr or done.stdout).strip()[-300:]}")
    ready.touch()
    return python
