"""The warnings about certificates, reloads and open ports, from each member's INFO security.

Releases before 0.3.0 report none of these fields.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence

from kvnode.config.config import ConfigError, parse_members
from kvnode.config.members import is_loopback
from kvnode.diagnosis import Fields

DAY_S = 86_400
EXPIRY_WARNING_DAYS = 30
RENEWAL = {
    "certificate": "Renew it with `kvnode cert renew`, and copy it to its node.",
    "CA": "Replace it as docs/operate/SECURITY.md describes.",
}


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
            when = (
                f"expires in {_count(days, 'day')}" if days > 0 else "has expired" if days else "expires within a day"
            )
            date = time.strftime("%Y-%m-%dT%H:%MZ", time.gmtime(expires_s))
            groups.setdefault(f"{when} ({date})", []).append(member["id"])
    for when, ids in groups.items():
        yield f"The {what} at {', '.join(ids)} {when}. {RENEWAL[what]}"


def _needs_protection(member: Fields) -> bool:
    """Whether the operator has begun to secure the node, or its cluster reaches beyond this machine."""
    if "default_user" not in member:
        return False
    if member.get("tls") or has_users(member):
        return True
    try:
        listed = parse_members(str(member.get("members", "")))
    except ConfigError:
        return False
    return not all(is_loopback(host) for each in listed for host in (each.host, each.peer_host))


def has_users(member: Fields) -> bool:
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
            f"{member['id']} ({member[mode]}, {_count(member.get(counter, 0), noun)})"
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
            f"{member['id']} ({_count(member['anonymous_clients'], 'anonymous client')})" for member in open_default
        ],
        "Passwords do not protect the data while the peer port is open": ids(open_peers, has_users),
    }
    lines = [f"{finding}: {', '.join(where)}." for finding, where in findings.items() if where]
    if lines:  # The steps have an order, so advice for each line could cut off members or clients.
        lines[-1] += ' Follow "Secure a running cluster" in docs/operate/SECURITY.md.'
    return lines


def _count(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'' if number == 1 else 's'}"
