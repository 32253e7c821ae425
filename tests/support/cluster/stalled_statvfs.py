"""Runs `kvnode` with a statvfs that blocks while FILE exists. A blocked call creates FILE.THREAD_NAME.

Usage: python -m tests.support.cluster.stalled_statvfs FILE start --id A ...
"""

from __future__ import annotations

import os
import sys
import threading
import time
from pathlib import Path

from kvnode.cli import main

if __name__ == "__main__":
    file = Path(sys.argv.pop(1))
    statvfs = os.statvfs

    def stalled(path):
        while file.exists():
            Path(f"{file}.{threading.current_thread().name}").touch()
            time.sleep(0.01)
        return statvfs(path)

    os.statvfs = stalled
    main()
