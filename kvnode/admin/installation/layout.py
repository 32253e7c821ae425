"""Where each file is in the directory that `kvnode init` writes.

    operator/          the CA, and the credentials and settings of the tools
    node-ID/           what one member needs to start
    removed-node-ID/   the folder of a former member
    push.sh            copies the node folders to their servers, and installs kvnode.service there

A restore keeps each file that it changes, and each folder that it removes, as NAME.before-CLUSTER. Its undo keeps what
it reverts as NAME.undone.
"""

from __future__ import annotations

import os
import re
from itertools import count
from pathlib import Path
from typing import Final

from kvnode.admin.errors import Refusal
from kvnode.config.config import Config, load

DEFAULT_ROOT: Final = "kvnode-cluster"
OPERATOR: Final = "operator"
CA_CERT: Final = "ca.crt"
CA_KEY: Final = "ca.key"
USERS: Final = "users.acl"
CONFIG: Final = "kvnode.toml"
NODE_CERT: Final = "node.crt"
NODE_KEY: Final = "node.key"
BACKUP_KEY: Final = "backup.key"
RESTORE_FILE: Final = "cluster.restore"
PUSH_SCRIPT: Final = "push.sh"
UNIT: Final = "kvnode.service"
_REMOVED: Final = "removed-"


class Folder:
    """The files that the operator and every node have a copy of."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.ca_cert = path / CA_CERT
        self.users = path / USERS
        self.password = path / "admin.password"


class NodeFolder(Folder):
    """The files of one member."""

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        self.config = path / CONFIG
        self.cert, self.key = path / NODE_CERT, path / NODE_KEY

    def load(self) -> Config:
        """Read the member's settings. Raises ConfigError or OSError."""
        return load({}, {}, self.config)


class OperatorFolder(Folder):
    """The files that stay on the admin host."""

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        self.ca_key = path / CA_KEY
        self.backup_cert, self.backup_key = path / "backup.crt", path / BACKUP_KEY
        self.environment = path / "env.sh"
        self.metrics_password = path / "metrics.password"
        self.restore_file = path / RESTORE_FILE
        self.chart_values = path / "values.yaml"
        # The operator adds these for the archiver.
        self.archive_environment, self.archive_password = path / "archive.env", path / "archive.password"
        self.archiver_cert, self.archiver_key = path / "archiver/client.crt", path / "archiver/client.key"


class Layout:
    """The paths in the directory `root`. They need not exist. Methods that return lists take glob patterns as ids."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.operator = OperatorFolder(root / OPERATOR)
        self.push_script, self.unit = root / PUSH_SCRIPT, root / UNIT

    @property
    def has_pods(self) -> bool:
        """Whether the members run in Kubernetes."""
        return self.operator.chart_values.exists()

    def node(self, id: str) -> NodeFolder:
        return NodeFolder(self.root / folder_name(id))

    def nodes(self, id: str = "*") -> list[NodeFolder]:
        """Return the node folders that have a config file."""
        return self._with_config(folder_name(id))

    def node_directories(self) -> list[NodeFolder]:
        """Return all node folders, even those without a config file."""
        return [NodeFolder(path) for path in sorted(self.root.glob(f"{folder_name('*')}/"))]

    def node_copies(self, name: str) -> list[Path]:
        """Return the nodes' copies of one of the operator's files."""
        return sorted(self.root.glob(f"{folder_name('*')}/{name}"))

    def knows(self, id: str) -> bool:
        """Whether the id has a folder, or had one before it was removed."""
        pattern = rf"({_REMOVED})?{re.escape(folder_name(id))}(\..*)?"
        return any(re.fullmatch(pattern, path.name) for path in self.root.iterdir())

    # Former members

    def removed_nodes(self, id: str = "*") -> list[NodeFolder]:
        """Return the folders of former members that have a config file."""
        return self._with_config(_REMOVED + folder_name(id))

    def unused_removed_path(self, id: str) -> Path:
        """Return where the folder goes when its member is removed."""
        paths = (self._removed(f"{id}.{number}" if number else id) for number in count())
        return next(path for path in paths if not os.path.lexists(path))

    def dropped_path(self, id: str, cluster_name: str) -> Path:
        """Return where the folder goes when a restore creates the cluster `cluster_name` without its member."""
        return kept_path(self._removed(id), cluster_name)

    def dropped_folders(self, cluster_name: str) -> dict[Path, Path]:
        """Return the folders that the restore of `cluster_name` has dropped, each with its earlier path."""
        found = self.root.glob(self.dropped_path("*", cluster_name).name)
        return {path: self.root / path.stem.removeprefix(_REMOVED) for path in found}

    # Earlier clusters

    def earlier_configs(self) -> list[Config]:
        """Read the members' settings from before each restore. Raises ConfigError or OSError."""
        return self._load(kept_path(Path("*", CONFIG), "*"))

    def undone_configs(self) -> list[Config]:
        """Read the members' settings that the last undo of a restore has reverted. Raises ConfigError or OSError."""
        return self._load(undone_path(Path("*", CONFIG)))

    def _removed(self, id: str) -> Path:
        return self.root / (_REMOVED + folder_name(id))

    def _with_config(self, pattern: str) -> list[NodeFolder]:
        return [NodeFolder(file.parent) for file in sorted(self.root.glob(f"{pattern}/{CONFIG}"))]

    def _load(self, pattern: Path) -> list[Config]:
        return [load({}, {}, file) for file in self.root.glob(str(pattern))]


def folder_name(id: str) -> str:
    """Return the name of a member's folder.

    Safety: The prefix keeps a member named `operator` from getting the folder with the CA's key."""
    return f"node-{id}"


def kept_path(path: Path, cluster_name: str) -> Path:
    """Return where the restore that creates `cluster_name` keeps a file or directory that it replaces."""
    return path.with_name(f"{path.name}.before-{cluster_name}")


def undone_path(path: Path) -> Path:
    """Return where the undo of a restore keeps a file that it reverts."""
    return path.with_name(f"{path.name}.undone")


def find_root(given: Path | None, ca_file: str | os.PathLike[str] | None) -> Path | None:
    """Return the directory that `kvnode init` wrote. Both env.sh and a node's config name a CA file inside it."""
    if given is not None:
        if not Layout(given).operator.path.is_dir():
            raise Refusal(f"--folders: {given} has no folder `{OPERATOR}`; give the directory that `kvnode init` wrote")
        return given
    if ca_file is None:
        return None
    root = Path(ca_file).expanduser().parent.resolve().parent
    if not os.path.lexists(Layout(root).operator.environment):
        return None
    return root.relative_to(Path.cwd()) if root.is_relative_to(Path.cwd()) else root
