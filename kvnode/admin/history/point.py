"""The point in a history that the operator asks for. cli/points.py parses it, and places.py reads it."""

from __future__ import annotations

from dataclasses import dataclass

from kvclient.migration.servers.checks import SKEW_MS_MAX
from kvnode.admin.errors import Refusal
from kvnode.admin.formatting import moment
from kvnode.log.record import SEQ_MAX


@dataclass(frozen=True, slots=True)
class Point:
    """The state after the entry `seq` or at `time_ms`, whichever comes first. With no field set, it is the newest.

    An age excludes the other fields. No place reads one, because the tool must first choose a clock for `dated`."""

    seq: int | None = None
    time_ms: int | None = None
    age_ms: int | None = None

    @property
    def until_seq(self) -> int:
        return SEQ_MAX if self.seq is None else self.seq

    def dated(self, now_ms: int) -> Point:
        """Return this point with a time in place of an age. Raises Refusal if it is in the future."""
        if self.age_ms is not None:
            return Point(time_ms=max(0, now_ms - self.age_ms))
        if self.time_ms is not None and self.time_ms > now_ms + SKEW_MS_MAX:
            raise Refusal(f"--until-time {moment(self.time_ms)} is in the future; it is now {moment(now_ms)}")
        return self


NEWEST = Point()
