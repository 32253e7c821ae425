"""Opens the backup, data directory or archive that an argument names, until the command ends."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import click

from kvnode.admin.history.places import Archive, LocalPlace, open_place
from kvnode.admin.paths import path_of
from kvnode.cli.connecting import current_system
from kvnode.cli.progress import REPORTER


def place_of(text: str, as_path: Callable[[str], Path] = path_of) -> LocalPlace | Archive:
    return click.get_current_context().with_resource(open_place(text, REPORTER, current_system(), as_path))
