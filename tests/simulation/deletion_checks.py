"""S42: EMPTY and RENAMED are logged only from cluster version 6 on. The model checks the count of an EMPTY."""

from __future__ import annotations

from kvnode import versions
from kvnode.log.record import Record
from tests.simulation.model import CAUSED_DELETIONS, DELETIONS, effects_of
from tests.simulation.world import Violation, World


def check_deletions(world: World, records: list[Record]) -> None:
    version = 0
    for seq, entry in (each for record in records for each in enumerate(record.entries, record.first_seq)):
        if entry[0] == "VERSION" or (entry[0] == "IDENTITY" and len(entry) == 3):
            version = max(version, entry[-1])
        verbs = [effect[0] for _, effect in effects_of(entry)]
        for at, verb in enumerate(verbs):
            if verb not in CAUSED_DELETIONS:
                continue
            if version < versions.DELETION_CAUSES:
                raise Violation(f"S42 seq {seq} has {verb} before cluster version 6: {entry!r:.300}")
            if verb == "RENAMED" and not set(verbs[:at]) - {*DELETIONS, "PUBLISH"}:
                raise Violation(f"S42 seq {seq} renames a key without creating another: {entry!r:.300}")
            world.count(f"deletions logged as {verb}")
