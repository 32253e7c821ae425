"""Points kvnode.toml and other small files at a restored cluster. Their earlier contents are kept for --undo."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path

import tomlkit

from kvnode.admin.errors import Refusal
from kvnode.admin.installation.editing import with_members, with_settings
from kvnode.admin.installation.layout import undone_path
from kvnode.admin.installation.secret_files import write_files
from kvnode.admin.restore.restore_file import NewCluster
from kvnode.admin.restore.swap import give_to_owner_of
from kvnode.config.members import ConfigError
from kvnode.config.parsing import decode_file

Edits = Mapping[Path, Callable[[str], str]]


def with_new_cluster(text: str, new: NewCluster) -> str:
    document = tomlkit.parse(with_settings(with_members(text, new.members), {"cluster_name": new.name}))
    for name in ("join", "gone_members"):
        document.pop(name, None)
    return document.as_string()


def edit_files(edits: Edits, new: NewCluster) -> None:
    """Edit the files, all or none, and keep their earlier contents. Raises Failure or OSError."""
    changed, kept = {}, {}
    for path, edit in edits.items():
        before = path.read_bytes()
        try:
            after = edit(text := decode_file(before))
        except (ValueError, ConfigError) as error:
            raise Refusal(f"cannot update {path}: {error}") from None
        if after != text:
            changed[path] = after.encode()
            if not new.kept(path).exists():
                kept[new.kept(path)] = before
    write_files(kept | changed, replace=changed)
    for path in changed:
        give_to_owner_of(path, new.kept(path))


def revert_file(path: Path, new: NewCluster) -> None:
    """Give a file its contents from before the restore.

    The present contents stay as FILE.undone, because the operator may have edited them since."""
    if (kept := new.kept(path)).exists():
        undone = undone_path(path)
        if (before := kept.read_bytes()) != (now := path.read_bytes()):
            write_files({undone: now, path: before}, replace=[undone, path])
        kept.unlink()
