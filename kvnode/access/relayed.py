"""The commands that RELAY passes to another member (node/commands/relay.py)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

RELAYED: Final = (b"INFO", b"ACL LIST", b"ACL ORIGINS", b"CONFIG GET", b"CONFIG ORIGINS")
"""Safety: They only read a node's own state, so they may be repeated, and need neither a leader nor a connection."""


def is_relayed(command: Sequence[bytes]) -> bool:
    words = [word[:16].upper() for word in command[:2]]
    return any(words[: len(name)] == name for name in map(bytes.split, RELAYED))
