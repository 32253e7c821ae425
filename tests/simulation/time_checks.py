"""S12: cluster time follows the clocks of a quorum, and decreases only from cluster version 2 on."""

from __future__ import annotations

from itertools import pairwise

from kvnode.log.record import Record
from tests.simulation.host import Host
from tests.simulation.machine import EPOCH_MS
from tests.simulation.world import Violation, World

ERROR_MS_MAX = 350.0
"""Allows for the round trip of a reading, and for the drift between rounds when some of them are lost."""
SETTLE_MS = 3000.0
"""Longer than a reading stays fresh."""


def check_timestamps(records: list[Record]) -> None:
    for before, record in pairwise(records):
        if any(entry[0] == "IDENTITY" or (entry[0] == "VERSION" and entry[1] >= 2) for entry in before.entries):
            return
        if record.time_ms < before.time_ms:
            raise Violation(f"S12 time decreases by {before.time_ms - record.time_ms} ms below version 2 at {record!r}")


def check_settled_time(world: World, hosts: list[Host]) -> None:
    """Check a healed cluster in which a quorum's clocks have been correct for SETTLE_MS."""
    for host in hosts:
        node = host.node
        if node is None:
            continue
        now_ms = node.applier.keyspace.now_ms + host.now_ms - node.current_turn.now_ms
        error_ms = now_ms - (EPOCH_MS + world.now_ms)
        if error_ms < -ERROR_MS_MAX or (error_ms > ERROR_MS_MAX and node.applier.keyspace.version >= 2):
            raise Violation(f"S12 cluster time is still off by {error_ms:.0f} ms [{host!r}]")
