"""Which clusters an installation has had. The folders of `kvnode init` show that by the files that restores keep."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kvclient.identity import IDENTITY_VARIABLE
from kvclient.nodes import clean
from kvnode.admin.installation.creating import OPERATOR, folder_name
from kvnode.config.config import Config, load
from kvnode.log.identity import cluster_id

RESTORE_FILE: Final = "cluster.restore"
CONFIG: Final = "kvnode.toml"
PIN: Final = re.compile(rf"(?m)^((?:export )?{IDENTITY_VARIABLE}=)(\S*)")


@dataclass(frozen=True, slots=True)
class Lineage:
    """A cluster and the earlier ones that restores have replaced, whose data it may be restored from.

    `identities` has the id of the cluster and of those that it has replaced, each with its identity or "".

    `current` has several ids while a restore is unfinished."""

    identities: Mapping[str, str]
    current: Collection[str]

    @property
    def earlier(self) -> set[str]:
        return self.identities.keys() - self.current

    def has(self, id: str, identity: str) -> bool:
        known = self.identities.get(id)
        return known is not None and (not known or identity in ("", known))


class Installation:
    """The folders of `kvnode init`, as they are when this is created. That raises ConfigError or OSError."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.environment, self.restore_file = root / OPERATOR / "env.sh", root / OPERATOR / RESTORE_FILE
        found = {file: load({}, {}, file) for file in sorted(root.glob(f"{folder_name('*')}/{CONFIG}"))}
        self.configs = {each.id: each for file, each in found.items() if file == self.config_file(each.id)}
        self.pin = _pin_in(self.environment)
        current = set(map(id_of, self.configs.values()))
        earlier = self._ids_in(f"*/{CONFIG}.before-*")
        self.lineage = Lineage(dict.fromkeys(current, self.pin) | dict.fromkeys(earlier, ""), current)

    def config_file(self, id: str) -> Path:
        return self.root / folder_name(id) / CONFIG

    def pins(self) -> set[str]:
        """Return the identities that env.sh has pinned, now and before each restore."""
        return {_pin_in(file) for file in self.environment.parent.glob(f"{self.environment.name}*")} - {""}

    def undone_ids(self) -> set[str]:
        """Return the id of the last restored cluster that --undo has taken out of the folders, if there is one."""
        return self._ids_in(f"*/{CONFIG}.undone") - self.lineage.identities.keys()

    def _ids_in(self, pattern: str) -> set[str]:
        return {id_of(load({}, {}, file)) for file in self.root.glob(pattern)}


def _pin_in(file: Path) -> str:
    pin = PIN.search(file.read_text("utf-8", "replace"))
    return clean(pin[2]).lower() if pin else ""


def id_of(config: Config) -> str:
    return config.join or cluster_id(config.member_ids, config.cluster_name)
