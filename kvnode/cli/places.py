"""Turns an argument into the path of a backup or a data directory, or into an archive."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

import click

from kvclient.identity import IDENTITY_VARIABLE
from kvnode.admin.archive.catalog import CHECKPOINTS, LOG
from kvnode.admin.archive.reader import ArchiveReader, download_directory, find_folder
from kvnode.admin.archive.stores.opening import is_url, open_store
from kvnode.admin.errors import Refusal
from kvnode.cli.common import path_of
from kvnode.cli.progress import REPORTER


def open_place(text: str, as_path: Callable[[str], Path] = path_of) -> Path | ArchiveReader:
    """An archive's downloads are deleted when the command ends. Raises Failure."""
    if not text:
        raise Refusal("the path or location is empty; if it comes from a variable, set that first")
    if not is_url(text) and not _seems_archive(text):
        return as_path(text)
    store = open_store(text if is_url(text) else str(path_of(text)))
    if (folder := find_folder(store, REPORTER.note, os.environ.get(IDENTITY_VARIABLE))) is None:
        raise Refusal(f"{store.location} has no archive; give the location that `kvnode archive` was started with")
    try:
        work = click.get_current_context().with_resource(download_directory())
    except OSError as error:
        raise Refusal(f"cannot create a temporary directory: {error.strerror}; set TMPDIR") from None
    return ArchiveReader(folder, work, REPORTER)


def _seems_archive(text: str) -> bool:
    try:
        path = path_of(text)
        patterns = (
            f"{above}{kind}/0*.v[0-9]*.*" for above in ("", "[0-9a-f]" * 32 + "/") for kind in (CHECKPOINTS, LOG)
        )
        return path.is_dir() and any(any(path.glob(pattern)) for pattern in patterns)
    except (OSError, Refusal):
        return False  # The command reports what is wrong with the path.
