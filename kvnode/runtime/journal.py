"""Gives warnings and errors their priority if standard error is systemd's journal, so that `journalctl -p` finds them.

The journal takes a line's priority from a prefix such as <3>, and removes it (sd-daemon(3)). Other lines are info.
"""

from __future__ import annotations

import os
import re
from typing import Final

_PREFIXES: Final = {"error": "<3>", "warning": "<4>", "debug": "<7>"}


def is_journal() -> bool:
    """JOURNAL_STREAM is inherited by processes whose output goes elsewhere, so its device and inode must match."""
    if stream := os.environ.get("JOURNAL_STREAM"):
        try:
            found = os.fstat(2)
        except OSError:
            return False
        return stream == f"{found.st_dev}:{found.st_ino}"
    return False


def with_priority(level: str, text: str) -> str:
    """Prepare text of a log level for standard error. The journal needs the prefix on each line."""
    return re.sub(r"(?m)^(?=.)", _PREFIXES[level], text) if level in _PREFIXES and is_journal() else text
