"""Finds the archive that the operator has set up, for the commands that check it without being given its location."""

from __future__ import annotations

import os
import shlex
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.history.archive.folder import Folder
from kvnode.admin.history.archive.stores.opening import open_store
from kvnode.admin.history.archive.stores.store import Store
from kvnode.admin.installation.instructions import shell_path
from kvnode.admin.installation.layout import Layout
from kvnode.config.members import ConfigError
from kvnode.config.parsing import decode_file

VARIABLE = "ARCHIVE_LOCATION"
TIMEOUT_S = 10.0


@dataclass(frozen=True, slots=True)
class OwnArchive:
    """The archive that `file` names, or else `variables`."""

    file: Path | None
    variables: Mapping[str, str] = field(repr=False)
    overridden: Path | None = None
    """archive.env, if it names another location than the shell."""

    @staticmethod
    def find(root: Path | None) -> OwnArchive | None:
        """Return the operator's archive, if there is one.

        The shell's variable overrides operator/archive.env, and an empty one means that there is no archive."""
        file = root and Layout(root).operator.archive_environment
        if VARIABLE not in os.environ:
            return OwnArchive(file, {}) if file and os.path.lexists(file) else None
        if not (location := os.environ[VARIABLE].strip()):
            return None
        with suppress(Refusal):
            if file and os.path.expanduser(_read_variables(file).get(VARIABLE, location)) != location:  # noqa: PTH111 - It may be a URL.
                return OwnArchive(None, os.environ, overridden=file)
        return OwnArchive(None, os.environ)

    def open(self) -> Store:
        """Open the archive's store. Raises Refusal."""
        variables = _read_variables(self.file) if self.file else self.variables
        return open_store(variables.get(VARIABLE, ""), variables, timeout_s=TIMEOUT_S)


def archived_end(root: Path, identity: str) -> tuple[str, int] | None:
    """Return a cluster's folder in the archive and its last seq, which prove that the cluster has served."""
    with suppress(Failure):
        if identity and (archive := OwnArchive.find(root)):
            folder = Folder(archive.open(), identity, lambda _: None)
            if last_seq := folder.newest().last_seq:
                return folder.location, last_seq
    return None


def _read_variables(file: Path) -> dict[str, str]:
    """Return the variables that archive.env sets.

    Safety: The file is a shell script, but is not run, because it may be another user's."""
    try:
        lines = decode_file(file.read_bytes()).splitlines()
        words = [word for word in shlex.split("\n".join(lines), comments=True) if word != "export"]
    except OSError as error:
        raise Refusal(f"cannot read {file}: {error.strerror}") from None
    except (ValueError, ConfigError) as error:
        raise Refusal(f"cannot read {file}: {error}") from None
    if any("=" not in word or {"$", "`"} & {*word} for word in words):
        raise Refusal(f"{file} needs a shell; first run `. {shell_path(file)}`")
    return dict(word.split("=", 1) for word in words)
