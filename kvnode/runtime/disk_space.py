"""Measures the file system of the data directory for INFO and the metrics, once somebody has asked for them.

Safety: The measurement has its own thread, because it can block for as long as the disk is stalled. The log writer also
measures the space, but not while the node is idle or loading.
"""

from __future__ import annotations

import shutil
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

INTERVAL_S: Final = 2.0


class DiskSpace:
    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._latest = (0, 0)
        self._is_started = False

    def read(self) -> tuple[int, int]:
        """Return the free and the total bytes without waiting for the disk. Both are 0 while they are unknown."""
        if not self._is_started:
            with suppress(RuntimeError):  # At the limit on threads, the next call tries again.
                threading.Thread(target=self._run, name="disk space", daemon=True).start()
                self._is_started = True
        return self._latest

    def _run(self) -> None:
        while True:
            try:
                usage = shutil.disk_usage(self._directory)
                self._latest = (usage.free, usage.total)
            except OSError:  # A new node has not created its directory yet.
                self._latest = (0, 0)
            time.sleep(INTERVAL_S)
