"""What the operator has decided about conflicts."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum

from kvnode.admin.recover.finding.selection import Name
from kvnode.admin.recover.folder import short_digest

CONFLICTS_SHOWN = 20
RESTART = "restart"
_VARYING = re.compile(rb"[0-9a-f-]*[0-9][0-9a-f-]*")


class OnConflict(Enum):
    """The values of --on-conflict."""

    ASK = "ask"
    WRITE = "write"
    BRANCH = "branch"
    WARN = "warn"
    """This stands for --yes without that option. It writes all but the queues whose data is skipped as cache."""


@dataclass(frozen=True, slots=True)
class Choice:
    """The option --on-conflict, and the patterns of --to-branch."""

    on_conflict: OnConflict
    patterns: Sequence[bytes]
    seen: frozenset[str] | None = None
    """The shapes of the conflicts at which earlier runs have stopped, unless they were too many to show."""

    @property
    def accepts_all(self) -> bool:
        return self.on_conflict is OnConflict.WARN or (self.on_conflict is OnConflict.WRITE and self.seen is None)

    def accepts(self, name: Name, kind: str = RESTART) -> bool:
        """Return whether the recovery writes despite a conflict of some kind about a key.

        Safety: The ids of users may restart while the operator accepts the restart of some statistics."""
        return self.accepts_all or (self.on_conflict is OnConflict.WRITE and shape_of(name, kind) in (self.seen or ()))


def shape_of(name: Name, kind: str) -> str:
    """Return a digest that is the same for keys such as `views:7` and `views:8`."""
    return short_digest(kind, name[0], _VARYING.sub(b"", name[1]))
