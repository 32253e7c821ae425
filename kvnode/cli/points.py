"""The options that name a point in the log. Every tool has the same flags, and accepts the same forms for them."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click
from click.decorators import FC

from kvnode.admin.errors import Refusal
from kvnode.admin.formatting import moment
from kvnode.cli.connecting import current_system
from kvnode.cli.progress import REPORTER
from kvnode.cli.timestamps import parse_age, parse_moment
from kvnode.config.parsing import clean

if TYPE_CHECKING:
    from kvnode.admin.history.point import Point

TIME_FORMS = "TIME is an age such as '10 minutes ago', or a time such as '2026-12-25 10:06+01:00' (default zone: UTC)."
_GROUPED = re.compile(r"[1-9][0-9]{0,2}(,[0-9]{3})+")


class Seq(click.IntRange):
    """A seq, which may have the commas with which the tools print it."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        value = clean(str(value))
        return super().convert(value.replace(",", "") if _GROUPED.fullmatch(value) else value, param, ctx)


def until_options(seq_help: str, time_help: str) -> Callable[[FC], FC]:
    """Add --until-seq and --until-time to a command, which passes their values to a function below."""
    seq = click.option("--until-seq", type=Seq(1), metavar="SEQ", help=seq_help)
    time = click.option("--until-time", metavar="TIME", help=f"{time_help} {TIME_FORMS}")
    return lambda command: seq(time(command))


def parse_time(option: str, text: str) -> int:
    """Return a time or an age as Unix time in milliseconds. An age counts back from this machine's clock."""
    if (age_ms := parse_age(text)) is not None:
        return max(0, int(current_system().wall_ms()) - age_ms)
    try:
        return parse_moment(text)
    except ValueError as error:
        raise Refusal(f"{option}: {error}. An age is written like '10 minutes ago'") from None


def parse_point(seq: int | None, time: str | None) -> Point:
    """Read a point for a tool that may have no cluster whose clock could date an age."""
    from kvnode.admin.history.point import Point

    return Point(seq, None if time is None else parse_time("--until-time", time))


def parse_point_or_age(seq: int | None, time: str | None) -> Point:
    """Read a seq, a time or an age, and say how a time was understood."""
    from kvnode.admin.history.point import Point

    if seq is not None and time is not None:
        raise Refusal("--until-seq and --until-time are mutually exclusive")
    if time is not None and (age_ms := parse_age(time)) is not None:
        return Point(age_ms=age_ms)
    point = parse_point(seq, time)
    if point.time_ms is not None:
        REPORTER.note(f"--until-time is read as {moment(point.time_ms)}; a time without a zone is UTC")
    return point
