"""Exceptions raised by the log. Their messages are complete sentences written for the operator.

LogError
+-- LockedError       another process has locked the data directory
+-- ForeignLogError   the directory belongs to another node or cluster, or has a newer format
+-- DamageError       data that was durable is corrupt or missing
+-- DoesNotFit        the records offered for a gap are not the missing ones
+-- DiskError         a read, write or fsync failed; the process must exit, as a failed fsync is never retried
    +-- NoSpaceError  the disk is full; the call was rolled back and may be retried
"""

from __future__ import annotations

from typing import Literal

from kvnode.log.damage import Damage, Gap

ADVICE = (
    "Nothing was changed. If the other nodes are healthy, move this directory away and restart the node, which then "
    "fetches all data from them. Otherwise, restore from a backup with `kvnode restore`."
)


class LogError(Exception):
    """The log cannot be used. The message gives the cause and what to do."""


class LockedError(LogError):
    """Another process has locked the data directory."""


class ForeignLogError(LogError):
    """The directory does not match this node's configuration, or has a newer format. Nothing in it was changed."""


class DiskError(LogError):
    """A disk operation failed. Data written since the last successful operation may or may not be on disk."""


class NoSpaceError(DiskError):
    """The disk is full or a quota is exhausted. Existing data is unchanged, and the call may be retried."""


class DoesNotFit(LogError):
    """The records offered for a gap break the checksum chain before the gap, within it, or after it."""

    def __init__(self, side: Literal["before", "within", "after"], reason: str) -> None:
        self.side = side
        super().__init__(reason)


class DamageError(LogError):
    """Data that was durable is corrupt or missing. Nothing in the directory was changed.

    `damage` is the first problem, and `more` is the number of others. `gaps` lists the gaps that peers can fill, and
    is empty if fetching records cannot repair the log.
    """

    def __init__(self, damage: Damage, *, more: int = 0, gaps: tuple[Gap, ...] = (), advice: str = ADVICE) -> None:
        self.damage = damage
        self.gaps = gaps
        others = f" Found {more} more corrupt range{'s' * (more > 1)}." if more else ""
        super().__init__(f"Corrupt or missing data in {damage}{others} {advice}")
