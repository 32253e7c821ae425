"""The steps of `kvnode user add`, `rotate` and `remove`, in a running cluster or in an ACL file."""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Protocol

from kvnode.access.users import DEFAULT, User
from kvnode.admin.cluster.live_cluster import LiveCluster
from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.security.acl_file import AclFile
from kvnode.admin.security.acl_guards import (
    Acl,
    PasswordFile,
    pending_password,
    refuse_unsaved_password,
    why_last_admin,
)
from kvnode.admin.security.cluster_acl import ClusterAcl
from kvnode.admin.security.old_logins import disconnection_warnings
from kvnode.admin.security.user_rules import build_user, generate_password, with_password


class Dialog(Protocol):
    """What a change asks and tells the operator while it runs."""

    def confirm_loss_of_admin(self, problem: str) -> None:
        """Raise Failure unless the operator accepts that no admin is left."""

    def confirm_disconnections(self, warnings: list[str]) -> None:
        """Show the warnings, and raise Failure if the operator declines."""

    def show_password(self, password: bytes) -> None: ...

    def report_new_file(self, path: Path) -> None: ...

    def say(self, text: str) -> None: ...


@dataclass(frozen=True, slots=True, repr=False)
class PasswordOptions:
    """Where a new password comes from, and where it goes."""

    given: bytes
    """If this is empty, a change that needs a password generates one."""
    save_as: str | None
    """The file for a generated password. Without one, the password is shown."""


def refuse_second_default(name: bytes, node_password_file: str) -> None:
    if name == DEFAULT and node_password_file:
        raise Refusal("password_file already defines the default user, and a node refuses to have it in both places")


class UserEditor:
    """Checks and saves a change of one user. Its methods raise Failure.

    `node_password_file` is the node's setting, or "". It defines an admin that no change can remove.
    `find_cluster` is None if only a file is named."""

    def __init__(
        self, acl: Acl, node_password_file: str, dialog: Dialog, find_cluster: Callable[[], LiveCluster] | None
    ) -> None:
        self.acl, self._node_password_file, self._dialog = acl, node_password_file, dialog
        self._find_cluster = find_cluster

    def add(
        self, name: bytes, rules: list[bytes], password: PasswordOptions, *, replaces: bool, keep_passwords: bool
    ) -> tuple[User | None, User]:
        """Return the user before and after the change."""
        given = password.given
        self._check_change(name, given)
        pending = self._pending_password(name, password.save_as)
        old = self._existing(name) if keep_passwords else self.acl.users.get(name)
        if old is not None and not (replaces or keep_passwords or (pending and with_password(old, pending) == old)):
            raise Failure(
                f"the user {os.fsdecode(name)} already exists in {self.acl}. Use --keep-passwords to change its rules, "
                "--replace to change its password too, or `kvnode user rotate` to change the password without downtime"
            )
        new = build_user(name, rules, old)
        has_password_rule = bool(new.hashes) or not new.needs_password or (keep_passwords and b"resetpass" in rules)
        if has_password_rule + keep_passwords + bool(given) > 1:
            raise Refusal("use only one of --password-file, --keep-passwords and a rule about passwords")
        generated = b""
        if keep_passwords and old is not None:
            new = replace(new, hashes=old.hashes, needs_password=old.needs_password)
        elif given or (new.is_on and not has_password_rule):
            generated = b"" if given else pending or generate_password()
            new = with_password(new, given or generated)
        self._confirm_if_last_admin(name, new)
        self._save(new, generated, password.save_as)
        return old, new

    def rotate(self, name: bytes, password: PasswordOptions, *, finish: bool) -> User:
        """Add a password, or with `finish` remove all but the newest. Return the user before the change."""
        given = password.given
        self._check_change(name, given)
        old = self._existing(name)
        pending = self._pending_password(name, password.save_as)
        generated = b"" if given or finish else pending or generate_password()
        if not old.needs_password or not old.hashes:
            raise Failure(
                f"the user {os.fsdecode(name)} has no password to rotate; set one with `kvnode user add --replace`"
            )
        if finish:
            refuse_unsaved_password(old)
            self._confirm_if_in_use(old)
        new = replace(old, hashes=old.hashes[-1:]) if finish else with_password(old, given or generated)
        self._save(new, generated, password.save_as)
        return old

    def remove(self, name: bytes) -> None:
        acl = self.acl
        if isinstance(acl, ClusterAcl) and not acl.can_remove(name):
            acl.refuse_local(name)
        self._existing(name)
        self._confirm_if_last_admin(name, None)
        acl.write(name, None)
        if isinstance(acl, ClusterAcl):
            acl.refuse_local(name, "it can still log in there, although the cluster user was removed")

    # Checks

    def _existing(self, name: bytes) -> User:
        found = self.acl.users.get(name)
        if found is None:
            hint = "; for a cluster user, pass --node" if isinstance(self.acl, AclFile) else ""
            raise Failure(f"there is no user {os.fsdecode(name)} in {self.acl}{hint}")
        return found

    def _check_change(self, name: bytes, password: bytes) -> None:
        if isinstance(acl := self.acl, ClusterAcl):
            acl.refuse_local(name)
            if password and password == acl.login.password and name != acl.login.username:
                raise Refusal(
                    "--password-file would give this user your own password; to log in, use --login-password-file"
                )

    def _confirm_if_last_admin(self, name: bytes, new: User | None) -> None:
        if not self._node_password_file and (problem := why_last_admin(self.acl, name, new)):
            self._dialog.confirm_loss_of_admin(problem)

    def _confirm_if_in_use(self, user: User) -> None:
        if len(user.hashes) == 1:
            return
        if self._find_cluster is None:
            self._dialog.say("No cluster is named, so its clients were not checked for old passwords.")
            return
        file = self.acl if isinstance(self.acl, AclFile) else None
        try:
            warnings = disconnection_warnings(self._find_cluster(), user, file)
        except Failure as error:  # A leaked password must be removable in any case.
            warnings = [f"the clients were not checked for old passwords: {error}"]
        if warnings:
            self._dialog.confirm_disconnections(warnings)

    # Saving

    def _pending_password(self, name: bytes, save_as: str | None) -> bytes:
        """Return the password that an unfinished change of the user has left, if any.

        A failed change of a file is rolled back, so it leaves no password behind."""
        return b"" if isinstance(self.acl, AclFile) else pending_password(save_as, self.acl, name)

    def _save(self, new: User, generated: bytes, save_as: str | None) -> None:
        """Write the user, and save or show its generated password."""
        if save_as is not None and not generated:
            raise Refusal("this command generates no password, so --save-password has nothing to save")
        target = None if save_as is None else PasswordFile(save_as, self.acl, new)
        if isinstance(self.acl, AclFile):
            self._save_in_file(self.acl, new, generated, target)
        elif target is None:
            if generated:  # Safety: A change that has been sent cannot be rolled back, so the password comes first.
                self._dialog.show_password(generated)
            self.acl.write(new.name, new)
        else:
            with target.pending(generated):
                self.acl.write(new.name, new)
        if target is not None:
            self._dialog.say(target.describe())

    def _save_in_file(self, acl: AclFile, new: User, generated: bytes, target: PasswordFile | None) -> None:
        acl.write(new.name, new)
        if acl.is_new:
            self._dialog.report_new_file(acl.path)
        try:
            if target is not None:
                target.write(generated)
            elif generated:
                self._dialog.show_password(generated)
        except BaseException:  # Nobody has the password.
            acl.revert()
            self._dialog.say(f"The change to {acl.path} was rolled back.")
            raise
