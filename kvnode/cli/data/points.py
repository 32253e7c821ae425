"""Parses --until-seq and --until-time for the commands that also accept an age."""

from __future__ import annotations

from kvnode.admin.errors import Refusal
from kvnode.admin.formatting import moment
from kvnode.admin.recover.finding.point import Wanted
from kvnode.cli.progress import REPORTER
from kvnode.cli.timestamps import parse_age, parse_moment


def parse_until(seq: int | None, time: str | None) -> Wanted:
    if time is None:
        return Wanted(seq=seq)
    if seq is not None:
        raise Refusal("--until-seq and --until-time are mutually exclusive")
    try:
        if (age_ms := parse_age(time)) is not None:
            return Wanted(age_ms=age_ms)
        time_ms = parse_moment(time)
    except ValueError as error:
        raise Refusal(f"--until-time: {error}. An age is written like '10 minutes ago'") from None
    REPORTER.note(f"--until-time is read as {moment(time_ms)}; a time without a zone is UTC")
    return Wanted(time_ms=time_ms)
