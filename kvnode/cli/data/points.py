"""Parses --until-seq and --until-time. cli/timestamps.py has the layouts of times, which `inspect-log` shares."""

from __future__ import annotations

from kvnode.admin.errors import Refusal
from kvnode.admin.formatting import moment
from kvnode.admin.history.point import Point
from kvnode.cli.progress import REPORTER
from kvnode.cli.timestamps import parse_age, parse_moment


def parse_point(seq: int | None, time: str | None, advice: str = "") -> Point:
    """Read a point that means the same whenever a command is repeated, as each member's restore needs it."""
    try:
        return Point(seq, None if time is None else parse_moment(time))
    except ValueError as error:
        raise Refusal(f"--until-time: {error}{advice}") from None


def parse_point_or_age(seq: int | None, time: str | None) -> Point:
    """Read a seq, a time or an age, and say how a time was understood."""
    if seq is not None and time is not None:
        raise Refusal("--until-seq and --until-time are mutually exclusive")
    if time is not None and (age_ms := parse_age(time)) is not None:
        return Point(age_ms=age_ms)
    point = parse_point(seq, time, ". An age is written like '10 minutes ago'")
    if point.time_ms is not None:
        REPORTER.note(f"--until-time is read as {moment(point.time_ms)}; a time without a zone is UTC")
    return point
