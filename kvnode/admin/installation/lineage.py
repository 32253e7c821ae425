"""Which clusters an installation has had. The folders of `kvnode init` show that by the files that restores keep."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kvclient.identity import IDENTITY_VARIABLE
from kvclient.nodes import clean
from kvnode.admin.installation.layout import Layout
from kvnode.config.config import Config
from kvnode.log.identity import cluster_id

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


class Installation(Layout):
    """The folders of `kvnode init`, with the members and clusters that they describe when this is created.

    Creating it raises ConfigError or OSError."""

    def __init__(self, root: Path) -> None:
        super().__init__(root)
        found = {folder.path: folder.load() for folder in self.nodes()}
        self.configs = {each.id: each for path, each in found.items() if path == self.node(each.id).path}
        self.pin = _pin_in(self.operator.environment)
        current, earlier = set(map(id_of, self.configs.values())), set(map(id_of, self.earlier_configs()))
        self.lineage = Lineage(dict.fromkeys(current, self.pin) | dict.fromkeys(earlier, ""), current)

    def pins(self) -> set[str]:
        """Return the identities that env.sh has pinned, now and before each restore."""
        return {_pin_in(file) for file in self.operator.path.glob(f"{self.operator.environment.name}*")} - {""}

    def undone_ids(self) -> set[str]:
        """Return the id of the last restored cluster that --undo has taken out of the folders, if there is one."""
        return set(map(id_of, self.undone_configs())) - self.lineage.identities.keys()


def _pin_in(file: Path) -> str:
    pin = PIN.search(file.read_text("utf-8", "replace"))
    return clean(pin[2]).lower() if pin else ""


def id_of(config: Config) -> str:
    """Return the id of the cluster that a member's settings name."""
    return config.join or cluster_id(config.member_ids, config.cluster_name)
