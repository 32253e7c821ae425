"""The options that `kvnode init` and `kvnode cert` share."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

import click
from click.decorators import FC


def path_type(text: str) -> Path:
    """Convert an option to a path and expand `~`. An empty one, as from an unset shell variable, is an error."""
    if text == "":
        raise click.BadParameter("the path is empty")
    return Path(os.path.expanduser(text))  # noqa: PTH111 - Path raises for an unknown user


def _days_option(name: str, default: int, text: str) -> Callable[[FC], FC]:
    return click.option(
        name, type=click.IntRange(1, 36_500), default=default, show_default=True, metavar="N", help=text
    )


# The defaults repeat those in kvnode.access.certificates, which is too slow to import here.
def days_option(command: FC) -> FC:
    return _days_option("--days", 825, "Days for which a certificate is valid, but never longer than its CA.")(command)


def ca_days_option(name: str) -> Callable[[FC], FC]:
    return _days_option(name, 3650, "Days for which the CA is valid.")
