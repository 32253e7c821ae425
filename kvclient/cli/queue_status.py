"""The warnings about redelivery in both status commands."""

from __future__ import annotations

from collections.abc import Sequence

from kvclient.redelivery import ADVICE, DEFAULTS, named
from kvclient.requests import Fields


def queue_warnings(members: Sequence[Fields]) -> list[str]:
    """Name the unprotected keys, and the settings by which a job's protection depends on its worker's node."""
    lines = []
    for setting in DEFAULTS:
        patterns = {fields["node"]: str(fields[setting]) for fields in members if setting in fields}
        if len(set(patterns.values())) > 1:
            each = ", ".join(f"{node} '{text}'" for node, text in patterns.items())
            lines.append(f"{setting} differs between members, and each applies its own to its clients: {each}.")
    if keys := sorted({key for fields in members for key in str(fields.get("unprotected_queues", "")).split()}):
        lines.append(f"A node's crash can lose an element that a client pops from {named(keys)}. {ADVICE}.")
    return lines
