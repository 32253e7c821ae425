"""The commands that RELAY passes to another member (node/commands/relay.py)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvnode import versions

RELAYED: Final = {
    b"INFO": versions.RELAYS,
    b"ACL LIST": versions.RELAYS,
    b"ACL OLDLOGINS": versions.OLD_LOGINS,
    b"ACL ORIGINS": versions.RELAYS,
    b"CONFIG GET": versions.RELAYS,
    b"CONFIG ORIGINS": versions.RELAYS,
}
"""Safety: They only read a node's own state, so they may be repeated, and need neither a leader nor a connection."""


def is_relayed(command: Sequence[bytes]) -> bool:
    return version_to_relay(command) > 0


def version_to_relay(command: Sequence[bytes]) -> int:
    """Return the cluster version from which a command is relayed, or 0 if it never is."""
    words = [word[:16].upper() for word in command[:2]]
    return next((version for name, version in RELAYED.items() if name.split() in (words, words[:1])), 0)
