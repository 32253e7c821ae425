"""The step on each server: applies a restore file to one member's settings and data, or undoes that."""

from __future__ import annotations

import os
import tomllib
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import IO

from kvnode.admin.errors import Refusal
from kvnode.admin.installation.lineage import id_of
from kvnode.admin.restore.restore import writing
from kvnode.admin.restore.restore_file import NewCluster, read_header
from kvnode.admin.restore.settings_files import edit_files, revert_file, with_new_cluster
from kvnode.admin.restore.swap import give_to_owner_of, swap_back, swap_in
from kvnode.config.config import Config
from kvnode.config.parsing import decode_file
from kvnode.log.directory import owner_of
from kvnode.log.files import REAL, make_directories


def apply_to_server(
    stream: IO[bytes], config: Config, file: Path | None, overrides: Mapping[str, object], *, undo: bool
) -> list[str]:
    """Apply the restore file in `stream` to one member, or undo that.

    `config` was loaded from `file`, and from the options and variables in `overrides`. Return lines to print."""
    with writing(config.data):
        new = read_header(stream)
        cluster = owner_of(REAL, config.data, config.id, config.member_ids, config.cluster_name, config.join).cluster_id
        is_switched = config.cluster_name == new.name
        _check_member(new, config, is_switched or not {cluster, id_of(config)}.isdisjoint(new.replaces))
        if (
            not is_switched
            and not undo
            and (file is None or any(map(overrides.get, ("cluster", "cluster_name", "join"))))
        ):
            raise Refusal(
                f"options or variables name the old cluster. Set cluster_name to {new.name} and cluster to "
                f"{new.member_list}, unset join, and repeat this command"
            )
        if file is not None:
            _create_for_owner(config, file, is_data_in_file=not overrides.get("data"))
        if undo:
            lines = [swap_back(new, config.id, config.data, lambda: revert_file(file, new) if file else None)]
            return [*lines, f"Undo the restore on the admin host and the other servers too, and start {config.id}."]
        edits = {} if is_switched or file is None else {file: partial(with_new_cluster, new=new)}
        lines = [swap_in(new, stream, config.id, config.data, partial(edit_files, edits, new))]
    others = ", ".join(id for id in new.member_ids if id != config.id)
    return [*lines, f"Start {config.id}." + (f" The restored cluster also needs {others}." if others else "")]


def _check_member(new: NewCluster, config: Config, is_known_cluster: bool) -> None:
    if not is_known_cluster:
        raise Refusal(f"{config.id} belongs to another cluster or to a later restore. Nothing was changed")
    if config.me not in new.members:
        raise Refusal(
            f"{config.me} is not a member of the restored cluster ({new.member_list}). Nothing was changed. Keep this "
            "node stopped, or copy its current folder to this machine"
        )


def _create_for_owner(config: Config, file: Path, *, is_data_in_file: bool) -> None:
    """Create a missing data directory for the user who runs the node.

    On a new machine, only the owner of the settings, or of the parent directory, shows who runs the node."""
    data = str(tomllib.loads(decode_file(file.read_bytes())).get("data", "")) if is_data_in_file else "/"
    owner = file.stat().st_uid
    if data.startswith("~/") and os.geteuid() == 0 and owner != 0:
        raise Refusal(f"{file} has the data in the home directory of the node's user; run this command as that user")
    place = config.data.resolve()
    if missing := [each for each in (place, *place.parents) if not each.exists()]:
        make_directories(REAL, place)
        give_to_owner_of(file if owner else missing[-1].parent, *missing)
