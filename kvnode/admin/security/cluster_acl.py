"""Reads the users of a running cluster, and changes its cluster users."""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable
from typing import Any

import kvnode.node.commands.table  # noqa: F401 - Rules may name the session commands, which this registers.
from kvclient import KVError
from kvclient.requests import command
from kvnode import versions
from kvnode.access.rules import AclError, parse_user
from kvnode.access.users import DEFAULT, User
from kvnode.admin.cluster.live_cluster import REQUEST_TIMEOUT_S, LiveCluster
from kvnode.admin.cluster.retrying import not_confirmed
from kvnode.admin.errors import Failure, NotYet, Refusal
from kvnode.admin.formatting import user_names
from kvnode.admin.reporter import Reporter
from kvnode.admin.security.acl_file import AclFile

STAY_LOCAL = (DEFAULT, b"admin", b"metrics")
"""The users of `kvnode init`, which must work without a quorum."""


class ClusterAcl:
    """The users of a running cluster, which can be changed like those of an AclFile.

    `users` are those in effect at one member, including its local users. Raises Failure."""

    def __init__(self, cluster: LiveCluster, warn: Callable[[str], None], *, needs_leader: bool = True) -> None:
        self._cluster, self._warn = cluster, warn
        self.login = cluster.connector.credentials
        self._read(needs_leader=needs_leader)

    def __str__(self) -> str:
        return "the cluster"

    def _read(self, *, needs_leader: bool = True) -> None:
        if needs_leader:
            self._cluster.state()
        roster, view = self._cluster.look()
        if view.up and (version := view.cluster_version) < versions.CLUSTER_USERS:
            raise Refusal(
                f"cluster users need cluster version {versions.CLUSTER_USERS}, but this cluster has {version}. Run "
                "`kvnode upgrade finish`, or edit the nodes' ACL file with --acl-file"
            )
        self._addresses: dict[str, str] = {}
        self._origins: dict[str, dict[bytes, bytes]] = {}
        # The leader comes first, because its users are current.
        for member in sorted(view.up, key=lambda each: each is not view.best_informed):
            try:
                origins = self._ask(member.address, b"ORIGINS")
                if not self._origins:
                    self.users = self._users_at(member.address)
            except KVError:
                continue
            self._addresses[member.id], self._origins[member.id] = member.address, origins
        if not self._origins:
            raise Failure("no member lists its users; check `kvnode status`")
        if not view.named_leader:
            self._warn("there is no leader, so the cluster users may be out of date or missing")
        elif silent := [id for id in roster.addresses if id not in self._origins]:
            self._warn(f"{', '.join(silent)} did not answer, so the local users there were not checked")

    def _ask(self, address: str, *words: bytes, any_member: bool = False) -> Any:
        return self._cluster.connector.execute(
            address, command("ACL", *words), REQUEST_TIMEOUT_S, any_member=any_member
        )

    def _users_at(self, address: str) -> dict[bytes, User]:
        try:
            return {name: parse_user(name, rules) for _, name, *rules in map(bytes.split, self._ask(address, b"LIST"))}
        except AclError as error:
            raise Refusal(f"{address} has a rule that this release does not know; upgrade it here ({error})") from None

    # Local users

    def local_at(self, name: bytes) -> list[str]:
        """Return the members whose own files define the user."""
        return sorted(id for id, origins in self._origins.items() if origins.get(name) in (b"local", b"both"))

    def refuse_local(self, name: bytes, outcome: str = "nothing was changed") -> None:
        """Raise Refusal if a member has the user in its ACL file.

        Safety: A member that has the name in its file would keep the old rights and passwords."""
        if ids := self.local_at(name):
            who = shlex.quote(os.fsdecode(name))
            advice = "Edit the nodes' ACL file with --acl-file and copy it to them (`sh push.sh`)"
            if any(origins.get(name) == b"both" for origins in self._origins.values()):
                advice = "Copy an ACL file without this user there (`sh push.sh`)"
            elif name not in STAY_LOCAL:
                advice += f", or make it a cluster user with `kvnode user import {who}`"
            raise Refusal(f"{who} is a local user of {', '.join(ids)}, so {outcome}. {advice}")

    def uses(self, file: AclFile) -> bool:
        """Whether the file is a version of the nodes' ACL file, and not that of another server."""
        known = [user for name, user in file.users.items() if name != DEFAULT and self.local_at(name)]
        return any(not _changes(self.users.get(user.name), user) for user in known)

    def can_remove(self, name: bytes) -> bool:
        """Whether a cluster user of this name is in effect at any member."""
        return any(origins.get(name) == b"cluster" for origins in self._origins.values())

    def copy_in(self, users: list[User], file: AclFile, reporter: Reporter) -> None:
        """Make cluster users of a file's users."""
        for id, address in self._addresses.items():
            try:
                found = self._users_at(address)
            except KVError as error:
                raise Failure(f"{id} does not list its users: {error.reason}") from None
            # Safety: An outdated file must not bring back a password or a right.
            if changed := [user.name for user in users if _changes(found.get(user.name, user), user)]:
                raise Refusal(
                    f"{id} has other rules or passwords for {user_names(changed)} than {file}, so nothing "
                    "was changed. If the file is right, copy it to the nodes first; otherwise remove that user from it"
                )
        with reporter.progress("importing", len(users)) as progress:
            for user in users:
                if self.local_at(user.name):
                    self._send(b"IMPORT", user.name)
                else:
                    self.write(user.name, user)
                progress.add(1)

    # Changes

    def write(self, name: bytes, new: User | None) -> None:
        """Add or change the user, or remove it if `new` is None. A Refusal means that nothing has changed."""
        old = self.users.get(name)
        if new is None:
            self._send(b"DELUSER", name)
        elif rules := _changes(old, new):
            self._send(b"SETUSER", name, *rules, is_done=lambda: not _changes(self.users.get(name), new))

    def _send(self, action: bytes, name: bytes, *rules: bytes, is_done: Callable[[], bool] = lambda: False) -> None:
        """Repeat a command until it is committed. `is_done` tells whether an attempt without a reply has succeeded."""
        has_failed = False

        def attempt() -> None:
            nonlocal has_failed
            if has_failed:
                self._read()
                if is_done():
                    return
            try:
                self._send_once(action, name, rules)
            except KVError as error:
                has_failed |= error.code != "ERR"
                raise

        try:
            self._cluster.retrier.commit(attempt)
        except Failure as error:
            if not has_failed or isinstance(error, NotYet):
                raise
            raise Failure(not_confirmed(str(error))) from None  # An earlier attempt may have been applied.

    def _send_once(self, action: bytes, name: bytes, rules: tuple[bytes, ...]) -> None:
        local, reached = self.local_at(name), self._cluster.connector.routes.reached()
        id = max(self._addresses, key=lambda id: ((id in local) == (action == b"IMPORT"), id in reached))
        self._ask(self._addresses[id], action, name, *rules, any_member=len(local) in (0, len(self._addresses)))


def _changes(old: User | None, new: User) -> list[bytes]:
    """Return the rules that turn one user into the other.

    Safety: They leave the rest alone, so that they bring back nothing that another admin has revoked meanwhile."""
    rules = []
    if old is None or old.is_on != new.is_on:
        rules.append(b"on" if new.is_on else b"off")
    if old is None or (old.needs_password, old.hashes) != (new.needs_password, new.hashes):
        # The removal fails if a password is already gone.
        rules += [f"!{each}".encode() for each in old.hashes] if old else []
        rules += [f"#{each}".encode() for each in new.hashes] or [b"resetpass" if new.needs_password else b"nopass"]
    if old is None or old.permissions.text != new.permissions.text:
        rules += [b"resetkeys", b"resetchannels", b"-@all", b"clearselectors", *new.permissions.text.split()]
    return rules
