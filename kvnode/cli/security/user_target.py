"""Chooses whether `kvnode user` works on a running cluster or on an ACL file."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from pathlib import Path

from kvclient.nodes import address_variables
from kvnode.admin.cluster.live_cluster import LiveCluster
from kvnode.admin.errors import Denied, Refusal
from kvnode.admin.security.acl_file import AclFile, editing
from kvnode.admin.security.acl_guards import Acl
from kvnode.admin.security.cluster_acl import ClusterAcl
from kvnode.admin.security.user_editor import UserEditor
from kvnode.cli.common import interruptible, warn
from kvnode.cli.connecting import Connect
from kvnode.cli.finding import find_cluster
from kvnode.cli.security.user_output import TerminalDialog, say, warn_if_open
from kvnode.config.config import config_file, load_access_files


class Target:
    """The cluster or ACL file that a `kvnode user` command works on.

    `path` is the ACL file, or None for the cluster. `node_password_file` is the node's setting, or "".

    `options` select the same target in a printed command."""

    def __init__(self, connect: Connect, nodes: Sequence[str], acl_file: str | None, file: Path | None) -> None:
        if acl_file is not None and not acl_file.strip():
            raise Refusal("--acl-file is empty")
        if acl_file and nodes:
            raise Refusal("--node and --acl-file are mutually exclusive")
        paths = load_access_files({**os.environ, **({"KVNODE_ACL_FILE": acl_file} if acl_file else {})}, file)
        self.path = Path(paths["acl_file"]) if paths["acl_file"] and not nodes else None
        self.node_password_file = paths["password_file"]
        self.options = ["--acl-file", str(self.path)] if self.path else []
        config, variables = config_file(os.environ, file), address_variables(os.environ)
        self._names_cluster = bool(nodes or (variables and not config))
        if self.path is None and not self._names_cluster:
            if variables:
                raise Refusal(
                    f"{config} overrides {' and '.join(variables)} for this command, but no ACL file is set there. "
                    "Pass --node for the cluster's users, or --acl-file for a node's own"
                )
            raise Refusal(
                "no cluster is named and no ACL file is set. Source operator/env.sh or pass --node; for a node's own "
                "users, use --acl-file, KVNODE_ACL_FILE, or --config with a file that sets acl_file"
            )
        self._find: Callable[[], LiveCluster] = cache(lambda: find_cluster(connect, None, file, nodes, float("inf")))

    def read(self) -> Acl:
        return AclFile(self.path) if self.path else ClusterAcl(self._find(), warn, needs_leader=False)

    @contextmanager
    def editing(self, *, may_be_missing: bool = False, yes: bool = False) -> Iterator[UserEditor]:
        dialog = TerminalDialog(yes=yes)
        if self.path:
            with editing(self.path, may_be_missing=may_be_missing) as acl:
                yield UserEditor(acl, self.node_password_file, dialog, self._find if self._names_cluster else None)
            return
        with interruptible("run the command again"):
            try:
                yield UserEditor(ClusterAcl(self._find(), warn), self.node_password_file, dialog, self._find)
            except Denied as error:
                raise Refusal(str(error).replace("--password-file", "--login-password-file")) from None

    def conclude(self, acl: Acl, *, warns: bool = True) -> None:
        if self.path:
            say("Every node needs this change. Copy the file to the others; each reloads it within two seconds.")
        if warns:
            warn_if_open(acl, self.node_password_file)
