"""The folder of a branch. Only its owner can read the files.

.gitignore          keeps all of it out of git
kvnode.toml         the node's settings, which are written last
password            the password of the default user
data/               the data directory
server.log          what the node has logged under `kvnode branch`
branch.unfinished/  the lock and temporary files, while the branch is built
temporary.lock      only in a temporary folder, which may be deleted once nobody holds this lock
"""

from __future__ import annotations

import json
import os
import shlex
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from kvnode.admin.errors import Refusal
from kvnode.admin.history.archive.histories import split_history
from kvnode.admin.installation.secret_files import GITIGNORE
from kvnode.admin.paths import path_of
from kvnode.admin.staging import staging_directory
from kvnode.log import hard_state, identity
from kvnode.log.directory import is_ignored_file
from kvnode.log.files import REAL, make_directories, replace_durably

CONFIG = "kvnode.toml"
PASSWORD = "password"
DATA = "data"
SERVER_LOG = "server.log"
SPACE_ADVICE = "free some space, or choose another disk with TMPDIR or --data"
_CONFIG_HEADING = "# `kvnode branch` wrote this file."
_WORK = "branch"
_TEMPORARY_PREFIX = "kvnode-branch-"
_TEMPORARY_LOCK = "temporary.lock"


def config_text(folder: Path, cluster_name: str) -> bytes:
    """Return the branch's kvnode.toml.

    A node looks for a relative `data` in its working directory, but for the password beside this file."""
    settings = {"cluster_name": cluster_name, "data": str(folder.resolve() / DATA), "password_file": PASSWORD}
    lines = [f"{name} = {json.dumps(value, ensure_ascii=False)}" for name, value in settings.items()]
    return "\n".join([_CONFIG_HEADING, *lines, ""]).encode(errors="replace")


def start_options(folder: Path, port: int | str) -> list[str]:
    """Return the options of `kvnode start`. With --data, they are right for a folder that was moved or copied too."""
    return ["--config", str(folder / CONFIG), "--data", str(folder / DATA), "--port", str(port)]


def start_command(folder: Path, port: int | str = "PORT") -> str:
    return f"kvnode start {shlex.join(start_options(folder, port))}"


@contextmanager
def building_in(folder: Path, source: str | None) -> Iterator[Path]:
    """Create and lock the folder, and yield a directory for temporary files. Raises Refusal, LogError or OSError."""
    _refuse_nesting(folder, source)
    _refuse_contents(folder)
    created = [path for path in (folder, *folder.parents) if not path.exists()]
    try:
        make_directories(REAL, folder)
        with staging_directory(folder / _WORK) as work:
            _refuse_contents(folder)  # Another process may have finished a branch before the lock was taken.
            with _ignored_by_git(folder):
                yield work
    except BaseException:
        for path in created:
            with suppress(OSError):
                path.rmdir()
        raise


@contextmanager
def _ignored_by_git(folder: Path) -> Iterator[None]:
    """Add the rule to .gitignore. Safety: That precedes the first key, because a killed build leaves its files."""
    path = folder / ".gitignore"
    rules = path.read_bytes() if path.exists() else None
    try:
        if not (rules or b"").endswith(GITIGNORE):
            replace_durably(REAL, path, rules + b"\n" + GITIGNORE if rules else GITIGNORE)
        yield
    except BaseException:
        if rules is None and not (folder / DATA).exists():
            path.unlink(missing_ok=True)
        raise


def protect_old_branch(folder: Path) -> None:
    """Add the .gitignore that a branch of release 0.6.0 lacks. A folder that cannot be written stays as it is."""
    with suppress(OSError):
        if _is_branch(folder) and not os.path.lexists(path := folder / ".gitignore"):
            replace_durably(REAL, path, GITIGNORE)


def _is_branch(folder: Path) -> bool:
    return (folder / CONFIG).is_file() and (folder / CONFIG).read_bytes().startswith(_CONFIG_HEADING.encode())


def _refuse_nesting(folder: Path, source: str | None) -> None:
    """Raise Refusal if the folder lies within other data.

    Safety: A branch writes neither to its source nor to any node's data directory."""
    place = Path(os.path.realpath(folder))
    location = split_history(source)[0].removeprefix("file://") if source else ""
    if location and place.is_relative_to(os.path.realpath(path_of(location))):
        raise Refusal(f"the branch would be in its source, {source}; choose a --data outside it")
    for path in (place, *place.parents):
        if (path / identity.NAME).is_file() and (path / hard_state.NAME).is_file():
            raise Refusal(f"{path} is a node's data directory; choose a --data outside it")


def _refuse_contents(folder: Path) -> None:
    """Raise Refusal unless the folder is new or empty.

    Safety: A branch replaces nothing, not even an earlier branch, which may have writes of its own."""
    if not folder.exists():
        return
    if not folder.is_dir():
        raise Refusal(f"{folder} is not a directory; choose a new or empty --data")
    if _is_branch(folder):
        protect_old_branch(folder)
        raise Refusal(
            f"{folder} already has a branch. Start it with `{start_command(folder)}`, or choose another --data"
        )
    for name in REAL.listdir(folder):
        if not is_ignored_file(name) and name not in (f"{_WORK}.unfinished", _TEMPORARY_LOCK):
            raise Refusal(f"{folder} is not empty: it contains {name!r}. Choose a new or empty --data")


@contextmanager
def temporary_folder() -> Iterator[Path]:
    """Yield a folder that is deleted afterwards, and delete those that killed tools have left. Raises Refusal."""
    # If TMPDIR is full or missing, `tempfile` would choose another place for the data, even the working directory.
    parent = Path(os.environ.get("TMPDIR") or "/tmp").absolute()
    with ExitStack() as stack:
        try:
            _delete_abandoned(parent)
            folder = Path(tempfile.mkdtemp(prefix=_TEMPORARY_PREFIX, dir=parent))
            stack.callback(shutil.rmtree, folder, ignore_errors=True)
            stack.callback(REAL.unlock, REAL.lock(folder / _TEMPORARY_LOCK))
        except OSError as error:
            raise Refusal(f"cannot write to {parent}: {error.strerror}; set TMPDIR or pass --data") from None
        yield folder


def _delete_abandoned(parent: Path) -> None:
    """Delete the temporary folders whose locks nobody holds.

    Safety: A folder of --data has no such lock, whatever its name. An empty lock is about to be taken."""
    for folder in parent.glob(f"{_TEMPORARY_PREFIX}*"):
        with suppress(OSError):
            if folder.lstat().st_uid == os.geteuid() and (folder / _TEMPORARY_LOCK).stat().st_size:
                REAL.unlock(REAL.lock(folder / _TEMPORARY_LOCK))
                shutil.rmtree(folder)
