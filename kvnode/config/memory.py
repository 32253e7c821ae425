"""Computes `maxmemory = "auto"` from the memory of this machine or container. See docs/reference/SIZING.md."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvnode.config.members import Member, is_loopback
from kvnode.config.parsing import MIB

RESERVE_BYTES: Final = 1024 * MIB
"""For clients, scripts and the interpreter. A node with less than twice as much reserves half of its memory."""


def auto_maxmemory(members: Sequence[Member], node_id: str, root: Path = Path("/")) -> int:
    """Members with the same peer host get equal shares. A checkpoint can need as much memory as the data."""
    machines = {member.id: machine_of(member.peer_host) for member in members}
    neighbors = list(machines.values()).count(machines.get(node_id, ""))
    share = machine_memory(root) // max(neighbors, 1)
    return max((share - min(RESERVE_BYTES, share // 2)) // 2 // MIB, 1) * MIB


def machine_memory(root: Path = Path("/")) -> int:
    """Return the bytes of physical memory, or the limit of this process's container or service if that is lower."""
    return min([os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"), *_cgroup_limits(root)])


def machine_of(host: str) -> str:
    return "localhost" if is_loopback(host) else host


def _cgroup_limits(root: Path) -> Iterator[int]:
    """Yield the limits of this process's cgroup and its ancestors. A container may see its own as the topmost."""
    try:
        lines = os.fsdecode((root / "proc/self/cgroup").read_bytes()).splitlines()
    except OSError:
        return
    for line in lines:
        controllers, _, path = line.partition(":")[2].partition(":")
        names = ("memory.limit_in_bytes",) if controllers else ("memory.max", "memory.high")  # Versions 1 and 2.
        group = Path(path.lstrip("/"))
        for file in (folder / name for folder in (group, *group.parents) for name in names):
            with suppress(OSError, ValueError):  # Without a limit, the file is missing or says "max".
                yield int((root / "sys/fs/cgroup" / controllers / file).read_bytes())
