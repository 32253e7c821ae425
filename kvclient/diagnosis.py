"""The warnings of `kvclient status`. `kvnode status` and the live page add others to them (kvnode/diagnosis)."""

from __future__ import annotations

from collections.abc import Sequence

from kvclient.redelivery import ADVICE, DEFAULTS, named
from kvclient.requests import Fields

LIMIT_TOLERANCE = 0.05
"""With maxmemory = "auto", equal machines get slightly different limits."""
EQUALIZE = "Set one value with `kvnode config set`."


def common_warnings(members: Sequence[Fields], main: Fields) -> list[str]:
    """`members` has INFO raft of each member that answered. `main` is the leader, if there is one."""
    conflicts = main.get("incompatible_members") if main.get("leader") else None
    lines = [f"Incompatible members: {conflicts}"] if conflicts else []
    for fields in members:
        if needed := int(fields.get("disk_bytes_needed", 0)):
            lines.append(f"{fields['node']} needs {size(needed)} more disk space.")
    return lines + _differing_limits(members) + queue_warnings(members)


def _differing_limits(members: Sequence[Fields]) -> list[str]:
    """Return a warning if a failover could change `maxmemory`."""
    limits = {fields["node"]: int(fields.get("maxmemory_bytes", 0)) for fields in members}
    if not limits or min(limits.values()) >= (1 - LIMIT_TOLERANCE) * max(limits.values()):
        return []
    each = ", ".join(f"{node} {size(limit) if limit else 'none'}" for node, limit in limits.items())
    return [f"maxmemory differs between members, and only the leader's applies: {each}. {EQUALIZE}"]


def queue_warnings(members: Sequence[Fields]) -> list[str]:
    """Name the unprotected keys, and the settings by which a job's protection depends on its worker's node."""
    lines = []
    is_upgrading = len({fields.get("kvnode_version") for fields in members}) > 1
    advice = "Releases can have different defaults." if is_upgrading else EQUALIZE
    for setting in DEFAULTS:
        patterns = {fields["node"]: str(fields[setting]) for fields in members if setting in fields}
        if len(set(patterns.values())) > 1:
            each = ", ".join(f"{node} '{text}'" for node, text in patterns.items())
            lines.append(
                f"{setting} differs between members, and each applies its own to its clients: {each}. {advice}"
            )
    if keys := sorted({key for fields in members for key in str(fields.get("unprotected_queues", "")).split()}):
        lines.append(f"A node's crash can lose an element that a client pops from {named(keys)}. {ADVICE}.")
    return lines


def size(count: int) -> str:
    return f"{count / 2**20:,.1f} MiB" if count >= 2**20 else f"{-(-count // 1024)} KiB"
