"""The ACL subcommands that describe the local users and the cluster users. user_changes.py has the others.

Safety: A transaction carries the replies of its session commands to the leader. Every subcommand whose reply may hold
a password or its hash is therefore refused inside MULTI.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from secrets import token_hex
from typing import Final

from kvnode.access.categories import CATEGORIES, categories_of
from kvnode.access.denials import COMMAND, Entry
from kvnode.access.permissions import Selector
from kvnode.access.rules import AclError, describe
from kvnode.access.users import User
from kvnode.node.commands.clients import list_sessions
from kvnode.node.commands.host import Host
from kvnode.node.sessions.session import Session
from kvnode.reply import OK, CommandError, Members, Reply
from kvnode.store.command_table import all_commands, find, find_full, resolve
from kvnode.store.commands.sorted_sets.scores import score_reply
from kvnode.store.execution.arguments import keyword, parse_int64, printable
from kvnode.store.execution.slicing import LongCommand
from kvnode.store.execution.spec import Command, command

ENTRIES_SHOWN: Final = 10
PASSWORD_BITS: Final = 256
PASSWORD_BITS_MAX: Final = 4096
USERS_AT_ONCE: Final = 500
ERROR_BYTES_MAX: Final = 1024


def _optional_argument(args: Command) -> bytes | None:
    if len(args) > 3:
        name = printable(args[1])
        raise CommandError(f"ERR unknown subcommand or wrong number of arguments for '{name}'. Try ACL HELP.")
    return args[2] if len(args) == 3 else None


# Users


@command("ACL|WHOAMI", "session loading @none", "Return the name of this connection's user")
def acl_whoami(host: Host, session: Session, args: Command) -> Reply:
    return session.login.username


@command(
    "ACL|LIST",
    "session loading no_multi",
    "Return each user's rules and password hashes, as lines of an ACL file",
    complexity="O(N) for N users",
)
def acl_list(host: Host, session: Session, args: Command) -> LongCommand:
    return _each_user(host.gate.access.all_users(), describe)


@command("ACL|USERS", "session loading no_multi", "Return the names of all users", complexity="O(N) for N users")
def acl_users(host: Host, session: Session, args: Command) -> LongCommand:
    return _each_user(host.gate.access.all_users(), lambda user: user.name)


@command(
    "ACL|ORIGINS",
    "session loading no_multi",
    "Return whether each user is in this node's files (local), in the log (cluster), or both",
    complexity="O(N) for N users",
)
def acl_origins(host: Host, session: Session, args: Command) -> Reply:
    local, cluster = host.gate.access.users.by_name, host.gate.access.cluster_users or {}
    names = sorted(local | cluster)
    return {name: "cluster" if name not in local else "both" if name in cluster else "local" for name in names}


@command(
    "ACL|OLDLOGINS username",
    "session loading no_multi",
    "List this node's other connections that logged in as the user, but not with its newest password",
    complexity="O(N) for N connections",
)
def acl_oldlogins(host: Host, session: Session, args: Command) -> LongCommand:
    user = host.gate.access.get(args[2])
    newest = user.hashes[-1] if user is not None and user.hashes else ""
    others = [each for each in host.clients().values() if each is not session and each.login.username == args[2]]
    return list_sessions(host, [each for each in others if newest and each.login.password_hash not in ("", newest)])


def _each_user(users: dict[bytes, User], show: Callable[[User], bytes]) -> LongCommand:
    shown: list[Reply] = []
    for count, name in enumerate(sorted(users)):
        if count and count % USERS_AT_ONCE == 0:
            yield
        shown.append(show(users[name]))
    return shown


@command("ACL|GETUSER username", "session loading no_multi", "Return a user's rules and password hashes")
def acl_getuser(host: Host, session: Session, args: Command) -> Reply:
    user = host.gate.access.get(args[2])
    if user is None:
        return None
    root, *others = user.permissions.selectors
    return {
        "flags": Members(["on" if user.is_on else "off", *([] if user.needs_password else ["nopass"])]),
        "passwords": list(user.hashes),
        **_selector_fields(root),
        "selectors": [_selector_fields(selector) for selector in others],
    }


def _selector_fields(selector: Selector) -> dict[Reply, Reply]:
    return {"commands": selector.commands_text, "keys": selector.keys_text, "channels": selector.channels_text}


@command("ACL|LOAD", "session loading no_multi", "Reload this node's users from its files now")
def acl_load(host: Host, session: Session, args: Command) -> Reply:
    try:
        host.gate.access.reload_users()
    except AclError as error:
        reason = printable(str(error).encode("utf-8", "surrogateescape"), ERROR_BYTES_MAX)
        raise CommandError(f"ERR {reason}. The previous users stay in effect.") from None
    return OK


@command("ACL|SAVE", "session loading no_multi", "Return OK, because changes to cluster users are already durable")
def acl_save(host: Host, session: Session, args: Command) -> Reply:
    return OK


@command("ACL|GENPASS [bits:int]", "session loading no_multi @none", "Return a random password, of 256 bits by default")
def acl_genpass(host: Host, session: Session, args: Command) -> Reply:
    """Safety: The node's own random generator is predictable, so this uses the operating system's."""
    given = _optional_argument(args)
    bits = PASSWORD_BITS if given is None else parse_int64(given)
    if not 0 < bits <= PASSWORD_BITS_MAX:
        raise CommandError(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to "
            f"{PASSWORD_BITS_MAX}"
        )
    digits = (bits + 3) // 4
    return token_hex(digits)[:digits]


# Permissions


@command("ACL|CAT [category]", "session loading @none", "List the ACL categories, or the commands in one of them")
def acl_cat(host: Host, session: Session, args: Command) -> Reply:
    given = _optional_argument(args)
    if given is None:
        return list(CATEGORIES)
    category = printable(given).lower()
    if category not in CATEGORIES:
        raise CommandError(f"ERR Unknown category '{printable(given)}'")
    specs = [spec for each in all_commands() for spec in (each, *each.subcommands)]
    return [spec.name.lower() for spec in specs if category in categories_of(spec)]


@command(
    "ACL|DRYRUN username command [arg [arg ...]]",
    "session loading",
    "Check whether a user may run a command, without running it",
)
def acl_dryrun(host: Host, session: Session, args: Command) -> Reply:
    user, request = host.gate.access.get(args[2]), args[3:]
    if user is None:
        raise CommandError(f"ERR User '{printable(args[2])}' not found")
    spec = find(request[0])
    if spec is not None and spec.subcommands and len(request) > 1:
        spec = find_full(b"%b|%b" % (request[0], request[1]))
    if spec is None or spec.internal_name:
        raise CommandError(f"ERR Command '{printable(request[0])}' not found")
    denial = user.permissions.check(resolve(request), request)
    if denial is None:
        return OK
    verb = b"run" if denial.reason == COMMAND else b"access"
    return b"This user has no permissions to %b the '%b' %b" % (verb, denial.name, denial.reason.encode())


@command(
    "ACL|LOG [count:int|RESET]",
    "session loading no_multi",  # A failed login may have a password in place of the user's name.
    "Return this node's latest denied commands and failed logins, 10 by default, or clear them",
)
def acl_log(host: Host, session: Session, args: Command) -> Reply:
    entries, given = host.gate.access.denials.entries, _optional_argument(args)
    if given is not None and keyword(given) == b"RESET":
        entries.clear()
        return OK
    count = ENTRIES_SHOWN if given is None else max(parse_int64(given), 0)
    context = host.context()
    return [_log_entry(entry, context.now_ms, context.wall_ms) for entry in islice(reversed(entries.values()), count)]


def _log_entry(entry: Entry, now_ms: float, wall_ms: float) -> Reply:
    return {
        "count": entry.count,
        "reason": entry.denial.reason,
        "context": entry.context,
        "object": entry.denial.name,
        "username": entry.username,
        "age-seconds": score_reply(max(round(now_ms - entry.last_ms), 0) / 1000),
        "client-info": entry.client.rstrip("\n"),
        "entry-id": entry.id,
        "timestamp-created": round(wall_ms - (now_ms - entry.first_ms)),
        "timestamp-last-updated": round(wall_ms - (now_ms - entry.last_ms)),
    }
