"""Runs `kvnode` and keeps it in the loading state until FILE exists.

Usage: python -m tests.support.cluster.slow_opening FILE start --id A ...
"""

from __future__ import annotations

import sys
import time
from functools import wraps
from pathlib import Path
from typing import Any

from kvnode.cli import main
from kvnode.runtime.disk import opening

if __name__ == "__main__":
    file = Path(sys.argv.pop(1))
    open_log = opening.open_log

    @wraps(open_log)
    def open_slowly(*arguments: Any, **options: Any) -> Any:
        opened = open_log(*arguments, **options)
        while not file.exists():
            time.sleep(0.01)
        return opened

    opening.open_log = open_slowly  # type: ignore[attr-defined]
    main()
