"""Tests the simulated power failure in shim.c, on which the crash tests with real nodes rely.

A crash with the `lose` option must keep all synced data and discard every write since the last sync.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

from tests.support.faults.cluster import KILLED

WRITER = """
import os, sys
fd = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
os.pwrite(fd, b"synced   synced", 0)
os.fdatasync(fd)
os.pwrite(fd, b"x", 0)
os.fdatasync(fd)
os.pwrite(fd, b"OVER", 3)
os.pwrite(fd, b"AGAIN", 5)
os.pwrite(fd, b"beyond the end", 12)
if "sync" in sys.argv:
    os.fdatasync(fd)
os.mkdir(sys.argv[1] + ".dir")
"""
SYNCED = b"xynced   synced"
WRITTEN = b"xynOVAGAINynbeyond the end"


def contents_after_crash(directory: Path, library: Path, rules: str, *arguments: str) -> bytes:
    """Run WRITER until `rules` kill it, and return the contents of its file."""
    root = directory / "root"
    root.mkdir()
    (directory / "rules").write_text(rules + "\n")
    environment = os.environ | {
        "LD_PRELOAD": str(library),
        "SHIM_ROOT": str(root.resolve()),
        "SHIM_RULES": str(directory / "rules"),
    }
    command = [sys.executable, "-c", WRITER, str(root / "file"), *arguments]
    assert subprocess.run(command, env=environment, check=False).returncode == KILLED == -signal.SIGKILL
    return (root / "file").read_bytes()


def test_power_loss_discards_unsynced_appends_and_overwrites(tmp_path: Path, library: Path) -> None:
    assert contents_after_crash(tmp_path, library, "mkdir * crash=before lose") == SYNCED


def test_crash_without_power_loss_keeps_unsynced_writes(tmp_path: Path, library: Path) -> None:
    assert contents_after_crash(tmp_path, library, "mkdir * crash=before") == WRITTEN


def test_power_loss_keeps_synced_writes(tmp_path: Path, library: Path) -> None:
    assert contents_after_crash(tmp_path, library, "mkdir * crash=before lose", "sync") == WRITTEN
