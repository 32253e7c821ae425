"""Chooses whether `kvnode user` works on a running cluster or on an ACL file, and saves a change there."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from kvclient.cli.terminal import echo
from kvnode.access.users import User
from kvnode.admin.cluster.live_cluster import LiveCluster
from kvnode.admin.errors import Denied, Failure, Refusal
from kvnode.admin.security.acl_file import AclFile, editing
from kvnode.admin.security.acl_guards import Acl, PasswordFile, why_last_admin
from kvnode.admin.security.cluster_acl import ClusterAcl
from kvnode.cli.common import interruptible, warn, warn_if_not_owner
from kvnode.cli.connecting import Connect
from kvnode.cli.finding import find_cluster
from kvnode.cli.node_addresses import nodes_in_environment
from kvnode.cli.security.user_output import say, warn_if_open
from kvnode.config.config import load_access_files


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
        if self.path is None and not (nodes or nodes_in_environment(None, file)):
            raise Refusal(
                "no cluster is named and no ACL file is set. Source operator/env.sh or pass --node; for a node's own "
                "users, use --acl-file, KVNODE_ACL_FILE, or --config with a file that sets acl_file"
            )
        self._find: Callable[[], LiveCluster] = lambda: find_cluster(connect, None, file, nodes, float("inf"))

    def read(self) -> Acl:
        return AclFile(self.path) if self.path else ClusterAcl(self._find(), warn, needs_leader=False)

    @contextmanager
    def editing(self, *, may_be_missing: bool = False) -> Iterator[Acl]:
        if self.path:
            with editing(self.path, may_be_missing=may_be_missing) as acl:
                yield acl
            return
        with interruptible("run the command again"):
            try:
                yield ClusterAcl(self._find(), warn)
            except Denied as error:
                raise Refusal(str(error).replace("--password-file", "--login-password-file")) from None

    def conclude(self, acl: Acl, *, warns: bool = True) -> None:
        if self.path:
            say("Every node needs this change. Copy the file to the others; each reloads it within two seconds.")
        if warns:
            warn_if_open(acl, self.node_password_file)


def existing(acl: Acl, name: str) -> User:
    found = acl.users.get(os.fsencode(name))
    if found is None:
        hint = "; for a cluster user, pass --node" if isinstance(acl, AclFile) else ""
        raise Failure(f"there is no user {name} in {acl}{hint}")
    return found


def confirm_if_last_admin(acl: Acl, name: bytes, new: User | None) -> None:
    """Ask before a change that leaves no admin. Raises Failure unless the answer is yes."""

    problem = why_last_admin(acl, name, new)
    if not problem:
        return
    if not sys.stdin.isatty():
        raise Refusal(f"{problem}. Add another admin first, or confirm with --yes")
    # `click.confirm` would write to standard output, which is reserved for the password.
    echo(f"kvnode: {problem}. Continue? [y/N] ", nl=False, err=True)
    if sys.stdin.buffer.readline().strip().lower() not in (b"y", b"yes"):
        raise Failure("nothing was changed")


def check_change(acl: Acl, name: bytes, password: bytes) -> None:
    if isinstance(acl, ClusterAcl):
        acl.refuse_local(name)
        if password and password == acl.login.password and name != acl.login.username:
            raise Refusal(
                "--password-file would give this user your own password; to log in, use --login-password-file"
            )


def save(acl: Acl, new: User, generated: bytes, save_password: str | None) -> None:
    """Write the user, and save or print its generated password."""
    if save_password is not None and not generated:
        raise Refusal("this command generates no password, so --save-password has nothing to save")
    target = None if save_password is None else PasswordFile(save_password, acl, new)
    if isinstance(acl, AclFile):
        _save_in_file(acl, new, generated, target)
    elif target is None:
        if generated:  # Safety: A change that has been sent cannot be rolled back, so the password comes first.
            echo(generated.decode())
        acl.write(new.name, new)
    else:
        with target.pending(generated):
            acl.write(new.name, new)
    if target is not None:
        say(target.describe())


def _save_in_file(acl: AclFile, new: User, generated: bytes, target: PasswordFile | None) -> None:
    acl.write(new.name, new)
    if acl.is_new:
        say(f"Created the ACL file {acl.path}. It has no other users.")
        warn_if_not_owner(acl.path.parent)
    try:
        if target is not None:
            target.write(generated)
        elif generated:
            echo(generated.decode())
    except BaseException:  # Nobody has the password.
        acl.revert()
        say(f"The change to {acl.path} was rolled back.")
        raise
