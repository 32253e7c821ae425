"""Moves the users of an ACL file into the cluster's log."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from kvnode.access.users import DEFAULT
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.formatting import user_names
from kvnode.admin.installation.layout import USERS, Layout
from kvnode.admin.installation.secret_files import write_files
from kvnode.admin.reporter import Reporter
from kvnode.admin.security.acl_file import AclFile, editing
from kvnode.admin.security.acl_guards import is_admin
from kvnode.admin.security.cluster_acl import STAY_LOCAL, ClusterAcl


def default_file(connector: Connector) -> Path:
    if connector.tls is None or connector.tls.ca_file is None:
        raise Refusal("name the file with --acl-file, or source operator/env.sh")
    return Path(connector.tls.ca_file).expanduser().with_name(USERS)


def move_users(cluster: ClusterAcl, path: Path, given: Sequence[bytes], reporter: Reporter) -> list[str]:
    """Return the lines to print. Raises Failure.

    Safety: A user leaves the file only after the log has it, so it can log in throughout."""
    folder = path.resolve().parent
    layout = Layout(folder.parent)
    copies = layout.node_copies(path.name) if folder == layout.operator.path else []
    with editing(path) as file:
        names = given or [name for name in file.users if name not in (*STAY_LOCAL, cluster.login.username)]
        if not names:
            return [f"{file} has no users to move."]
        is_used = bool(copies) or cluster.uses(file)
        _check(cluster, file, set(names), is_used=is_used)
        # Safety: An outdated copy of the nodes' file must not bring back a removed user.
        unknown = [name for name in names if name not in cluster.users and not cluster.local_at(name)]
        if is_used and unknown and not given:
            raise Refusal(
                f"no member has the users {user_names(unknown)}, so {file} may be outdated. Nothing was changed. "
                "Remove them from it, or name all users that you want to import"
            )
        cluster.copy_in([file.users[name] for name in names], file, reporter)
        lines = [f"These are now cluster users: {user_names(names)}"]
        if unknown:
            lines.append(f"These were created, because no member had them: {user_names(unknown)}")
        if left := file.users.keys() - set(names):
            lines.append(f"These were not moved: {user_names(left)}")
        if not is_used:
            return lines
        if not (kept := Path(f"{path}.before-import")).exists():
            write_files({kept: path.read_bytes()})
        lines.append(f"Earlier backups lack these users, so take a new one. {kept} keeps the old file.")
        for copy in copies:
            if copy.resolve().parent != folder:  # It may be a link to the operator's file.
                with editing(copy) as acl:
                    acl.remove(names)
        file.remove(names)
    how = " (`sh push.sh`)" if layout.push_script.exists() else ""
    return [*lines, f"The moved users were removed from {file}. Copy it to every node{how}."]


def _check(cluster: ClusterAcl, file: AclFile, names: set[bytes], *, is_used: bool) -> None:
    if DEFAULT in names:
        raise Refusal("the default user is always local")
    if missing := names - file.users.keys():
        raise Failure(
            f"there is no user {user_names(missing)} in {file}. If you have moved it, copy the file to the nodes"
        )
    local = [user for name, user in cluster.users.items() if name not in names and cluster.local_at(name)]
    # A node also refuses a file without users.
    if is_used and (file.users.keys() <= names or not any(map(is_admin, local))):
        raise Refusal(f"{file} must keep an admin, who can log in without a quorum; add one there and copy it first")
