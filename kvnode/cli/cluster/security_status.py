"""The security warnings of `kvnode status`, from each member's INFO security and ACL LIST.

Releases before 0.3.0 report none of these fields.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from kvclient import KVError
from kvclient.errors import code_of
from kvclient.requests import command
from kvnode.admin.connector import Connector, explain
from kvnode.admin.errors import Denied
from kvnode.admin.formatting import count
from kvnode.config.config import ConfigError, parse_members
from kvnode.config.members import is_loopback

DAY_S = 86_400
EXPIRY_WARNING_DAYS = 30
NAMES_SHOWN_MAX = 5

Fields = Mapping[str, Any]
"""A member's `id`, `address` and INFO fields."""


def without_own_connection(connector: Connector, fields: Fields) -> dict[str, Any]:
    """Return the INFO fields with the connection that asked for them left out of the counts."""
    own = {"plain_clients": not connector.uses_tls, "anonymous_clients": connector.is_anonymous}
    return {name: max(0, value - 1) if own.get(name) else value for name, value in fields.items()}


def security_warnings(statuses: Sequence[Fields], now_s: float) -> list[str]:
    """Return the warnings about expiry, failed reloads, and what is still plain or anonymous."""
    members = [member for member in statuses if "node" in member]
    lines = [*_expiry(members, "certificate", now_s), *_expiry(members, "CA", now_s)]
    lines += [
        f"{member['id']} failed to reload its {str(parts).replace(',', ' and ').replace('tls', 'TLS files')} and keeps "
        "the previous state; see its server log."
        for member in members
        if (parts := member.get("reload_failed"))
    ]
    if any(map(_needs_protection, members)):
        lines += _open_ports(members)
    return lines


def _expiry(members: Sequence[Fields], what: str, now_s: float) -> Iterator[str]:
    groups: dict[str, list[str]] = {}
    for member in members:
        expires_s = member.get(f"tls_{what.lower()}_expires")
        if isinstance(expires_s, int) and expires_s - now_s <= EXPIRY_WARNING_DAYS * DAY_S:
            days = int((expires_s - now_s) // DAY_S)
            when = f"expires in {count(days, 'day')}" if days > 0 else "has expired" if days else "expires within a day"
            date = time.strftime("%Y-%m-%dT%H:%MZ", time.gmtime(expires_s))
            groups.setdefault(f"{when} ({date})", []).append(member["id"])
    for when, ids in groups.items():
        yield f"The {what} at {', '.join(ids)} {when}."


def _needs_protection(member: Fields) -> bool:
    """Whether the operator has begun to secure the node, or its cluster reaches beyond this machine."""
    if "default_user" not in member:
        return False
    if member.get("tls") or _has_users(member):
        return True
    try:
        listed = parse_members(str(member.get("members", "")))
    except ConfigError:
        return False
    return not all(is_loopback(host) for each in listed for host in (each.host, each.peer_host))


def _has_users(member: Fields) -> bool:
    return bool(member.get("default_user", "open") != "open" or member.get("acl_users", 1) > 1)


def _open_ports(members: Sequence[Fields]) -> list[str]:
    """Return a line for each step of securing a cluster that is unfinished at some member."""
    current = [member for member in members if "default_user" in member]
    with_tls = [member for member in current if member.get("tls")]
    open_peers = [member for member in current if member.get("tls_peers") != "required"]
    open_default = [
        member
        for member in current
        if member["default_user"] == "open" and member.get("tls_client_certificates") != "required"
    ]

    def plain(mode: str, counter: str, noun: str) -> list[str]:
        return [
            f"{member['id']} ({member[mode]}, {count(member.get(counter, 0), noun)})"
            for member in with_tls
            if member[mode] != "required"
        ]

    def ids(some: Sequence[Fields], condition: Callable[[Fields], bool]) -> list[str]:
        return [member["id"] for member in some if condition(member)]

    findings = {
        "The release supports neither TLS nor users": ids(members, lambda member: member not in current),
        "No certificate, so both ports are plain": ids(current, lambda member: member not in with_tls),
        "tls_peers allows plain links": plain("tls_peers", "plain_peer_links", "plain link"),
        "tls_clients allows plain clients": plain("tls_clients", "plain_clients", "plain client"),
        "The default user needs no password": [
            f"{member['id']} ({count(member['anonymous_clients'], 'anonymous client')})" for member in open_default
        ],
        "Passwords do not protect the data while the peer port is open": ids(open_peers, _has_users),
    }
    return [f"{finding}: {', '.join(where)}." for finding, where in findings.items() if where]


def compare_users(connector: Connector, statuses: Sequence[Fields], timeout: float) -> list[str]:
    """Return warnings if the members' users differ or cannot be compared.

    Safety: The warnings name users, but never show their rules, which contain password hashes.
    """
    members = [member for member in statuses if member["alive"] and "acl_users" in member]
    if len(members) < 2:
        return []
    with ThreadPoolExecutor(len(members)) as pool:
        answers = pool.map(lambda member: _ask_users(connector, member["address"], timeout), members)
    users: dict[str, dict[str, list[str]]] = {}
    failures: dict[str, list[str]] = {}
    for member, answer in zip(members, answers, strict=True):
        if isinstance(answer, dict):
            users[member["id"]] = answer
        elif _has_users(member):
            failures.setdefault(answer, []).append(member["id"])
    lines = [f"The users of {', '.join(ids)} were not compared: {why}." for why, ids in failures.items()]
    return _differences(users) + lines


def _ask_users(connector: Connector, address: str, timeout: float) -> dict[str, list[str]] | str:
    """Return the rules of each user, or why they are unavailable. The order of the passwords does not matter."""
    try:
        lines = connector.execute(address, command("ACL", "LIST"), timeout)
    except Denied as error:
        return "this user may not run ACL LIST (+acl|list)" if code_of(error.reason) == "NOPERM" else error.reason
    except KVError as error:
        return explain(error)
    users = {}
    for line in lines:
        _, name, *rules = bytes(line).decode("utf-8", "backslashreplace").split(" ")
        users[name] = sorted(rule for rule in rules if rule[:1] == "#") + [rule for rule in rules if rule[:1] != "#"]
    return users


def _differences(users: Mapping[str, Mapping[str, list[str]]]) -> list[str]:
    groups: list[list[str]] = []
    for id in users:
        group = next((group for group in groups if users[group[0]] == users[id]), None)
        if group is None:
            groups.append([id])
        else:
            group.append(id)
    if len(groups) < 2:
        return []
    first, *others = (users[group[0]] for group in groups)
    names = sorted({name for each in users.values() for name in each})
    names = [name for name in names if any(other.get(name) != first.get(name) for other in others)]
    more = f" and {len(names) - NAMES_SHOWN_MAX:,} more" if len(names) > NAMES_SHOWN_MAX else ""
    sides = " and ".join("+".join(group) for group in groups)
    return [f"Users differ between {sides}: {', '.join(names[:NAMES_SHOWN_MAX])}{more}."]
