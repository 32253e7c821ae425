"""ACL SETUSER, DELUSER and IMPORT, which change the cluster users.

The client's node replaces each with an internal command, which the leader evaluates. Only password hashes leave the
client's node. The commands have `sets_mode`, so a connection's changes are never in the undo journal all at once.
"""

from __future__ import annotations

import re
from typing import Final

from kvnode import versions
from kvnode.access.rules import AclError, change_rules, rules_of, with_hashed_password
from kvnode.access.users import DEFAULT
from kvnode.node.commands.command_docs import ADDED_BY
from kvnode.node.commands.host import WORDS_MAX, Host
from kvnode.reply import OK, CommandError, Reply
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import printable
from kvnode.store.execution.spec import Command, command
from kvnode.store.setting_names import USER

SET: Final = b"\0ACLSETUSER"
DELETE: Final = b"\0ACLDELUSER"
USERS_MAX: Final = 10_000
USER_BYTES_MAX: Final = 64 * 1024
_NEW_COMMANDS: Final = ADDED_BY["0.6.0"].lower().encode().split()
_NEW_RULE: Final = re.compile(rb" \(?([+-](?:%b))\b" % b"|".join(map(re.escape, _NEW_COMMANDS)))
"""A rule with a command that is unknown below `versions.ACL_NAMES`."""


def _check_size(size: int) -> None:
    if size > USER_BYTES_MAX:
        raise CommandError(f"ERR the user's name and rules are too long ({size} bytes, the limit is {USER_BYTES_MAX})")


# At the client's node


def _refuse_local(host: Host, name: bytes) -> None:
    """Safety: The local user would stay in effect, although the reply said that its rights had changed."""
    if name == DEFAULT:
        raise CommandError("ERR the default user is local to each node; change it in the ACL file or the password file")
    if name in host.gate.access.users.by_name:
        raise CommandError(
            f"ERR the user '{printable(name)}' is in this node's ACL file; change it there, or move it into the "
            "cluster with `kvnode user import`"
        )


@command("ACL|SETUSER username [rule [rule ...]]", "session sets_mode replaced", "Create or change a cluster user")
def acl_setuser(host: Host, args: Command) -> Command:
    _check_size(sum(map(len, args[2:])) + len(args))
    _refuse_local(host, args[2])
    return [SET, args[2], *map(with_hashed_password, args[3:])]


@command("ACL|DELUSER username [username ...]", "session sets_mode replaced", "Delete cluster users")
def acl_deluser(host: Host, args: Command) -> Command:
    if len(args) > WORDS_MAX:
        raise CommandError(f"ERR too many arguments for 'acl|deluser' command ({len(args)}, the limit is {WORDS_MAX})")
    if DEFAULT in args[2:]:
        raise CommandError("ERR The 'default' user cannot be removed")
    for name in args[2:]:
        _refuse_local(host, name)
    return [DELETE, *args[2:]]


@command("ACL|IMPORT username", "session sets_mode replaced", "Copy a user from this node's ACL file to the cluster")
def acl_import(host: Host, args: Command) -> Command:
    user = host.gate.access.users.by_name.get(args[2])
    if user is None:
        raise CommandError(f"ERR the user '{printable(args[2])}' is not in this node's ACL file")
    if user.name == DEFAULT:
        _refuse_local(host, DEFAULT)
    return [SET, user.name, b"reset", *rules_of(user).split()]


# At the leader. A user can be revoked on a full disk (`frees`), and during CLIENT PAUSE (`@admin`).


@command(
    "ACL|SETUSER username [rule [rule ...]]",
    "write frees @admin @dangerous",
    "Apply rules to a cluster user",
    internal_name=SET,
    version=versions.CLUSTER_USERS,
)
def _set(store: Evaluation, args: Command) -> Reply:
    store.require_version(versions.CLUSTER_USERS)
    name, settings = args[1], store.keyspace.settings
    before = store.setting(USER + name)
    try:
        rules = change_rules(name, before, args[2:])
    except AclError as error:
        raise CommandError(f"ERR Error in ACL SETUSER: {error}") from None
    _check_size(len(name) + len(rules))
    # Safety: An older release would neither admit nor list the user, who would return after the next upgrade.
    if (new := _NEW_RULE.search(rules)) and (reason := store.host.why_not_version(versions.ACL_NAMES)):
        raise CommandError(f"ERR Error in ACL SETUSER: older releases cannot read {new[1].decode()}, so {reason}")
    if not before and len(settings) >= USERS_MAX and sum(each.startswith(USER) for each in settings) >= USERS_MAX:
        raise CommandError(f"ERR the cluster has too many users (the limit is {USERS_MAX})")
    if rules != before:
        store.apply(("SETTING", USER + name, rules))
    return OK


@command(
    "ACL|DELUSER username [username ...]",
    "write frees @admin @dangerous",
    "Delete cluster users",
    internal_name=DELETE,
    version=versions.CLUSTER_USERS,
)
def _delete(store: Evaluation, args: Command) -> Reply:
    existing = [name for name in dict.fromkeys(args[1:]) if store.setting(USER + name)]
    for name in existing:
        store.apply(("SETTING", USER + name, b""))
    return len(existing)
