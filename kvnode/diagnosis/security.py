"""The warnings about certificates, reloads and open ports, from each member's INFO security.

Releases before 0.3.0 report none of these fields.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence

from kvclient.cluster.node_info import NodeInfo
from kvclient.cluster.view import ClusterView
from kvnode.config.config import ConfigError, parse_members
from kvnode.config.members import is_loopback

DAY_S = 86_400
EXPIRY_WARNING_DAYS = 30
RENEWAL = {
    "certificate": "Renew it with `kvnode cert renew`, and copy it to its node.",
    "CA": "Replace it as docs/reference/TLS.md describes.",
}


def security_warnings(view: ClusterView, now_s: float) -> list[str]:
    """Return the warnings about expiry, failed reloads, and what is still plain or anonymous."""
    # A stranger appears under the id of the member whose address it has, as in the table.
    members = [each.info.with_fields(node=each.id) for each in view.answers if each.info.node]
    lines = [*_expiry(members, "certificate", now_s), *_expiry(members, "CA", now_s)]
    lines += [
        f"{member.node} failed to reload its {' and '.join(parts).replace('tls', 'TLS files')} and keeps "
        "the previous state; see its server log."
        for member in members
        if (parts := member.reload_failed)
    ]
    if any(map(_needs_protection, members)):
        lines += _open_ports(members)
    return lines


def _expiry(members: Sequence[NodeInfo], what: str, now_s: float) -> Iterator[str]:
    groups: dict[str, list[str]] = {}
    for member in members:
        expires_s = member.tls_ca_expires if what == "CA" else member.tls_certificate_expires
        if expires_s is not None and expires_s - now_s <= EXPIRY_WARNING_DAYS * DAY_S:
            days = int((expires_s - now_s) // DAY_S)
            when = (
                f"expires in {_count(days, 'day')}" if days > 0 else "has expired" if days else "expires within a day"
            )
            date = time.strftime("%Y-%m-%dT%H:%MZ", time.gmtime(expires_s))
            groups.setdefault(f"{when} ({date})", []).append(member.node)
    for when, ids in groups.items():
        yield f"The {what} at {', '.join(ids)} {when}. {RENEWAL[what]}"


def _needs_protection(member: NodeInfo) -> bool:
    """Whether the operator has begun to secure the node, or its cluster reaches beyond this machine."""
    if not member.default_user:
        return False
    if member.tls or has_users(member):
        return True
    try:
        listed = parse_members(member.members)
    except ConfigError:
        return False
    return not all(is_loopback(host) for each in listed for host in (each.host, each.peer_host))


def has_users(member: NodeInfo) -> bool:
    return member.default_user not in ("", "open") or member.acl_users > 1


def _open_ports(members: Sequence[NodeInfo]) -> list[str]:
    """Return a line for each step of securing a cluster that is unfinished at some member."""
    current = [member for member in members if member.default_user]
    with_tls = [member for member in current if member.tls]
    open_peers = [member for member in current if member.tls_peers != "required"]
    open_default = [
        member for member in current if member.default_user == "open" and member.tls_client_certificates != "required"
    ]

    def ids(some: Sequence[NodeInfo], condition: Callable[[NodeInfo], bool]) -> list[str]:
        return [member.node for member in some if condition(member)]

    findings = {
        "The release supports neither TLS nor users": ids(members, lambda member: member not in current),
        "No certificate, so both ports are plain": ids(current, lambda member: member not in with_tls),
        "tls_peers allows plain links": [
            f"{member.node} ({member.tls_peers}, {_count(member.plain_peer_links, 'plain link')})"
            for member in with_tls
            if member.tls_peers != "required"
        ],
        "tls_clients allows plain clients": [
            f"{member.node} ({member.tls_clients}, {_count(member.plain_clients, 'plain client')})"
            for member in with_tls
            if member.tls_clients != "required"
        ],
        "The default user needs no password": [
            f"{member.node} ({_count(member.anonymous_clients, 'anonymous client')})" for member in open_default
        ],
        "Passwords do not protect the data while the peer port is open": ids(open_peers, has_users),
    }
    lines = [f"{finding}: {', '.join(where)}." for finding, where in findings.items() if where]
    if lines:  # The steps have an order, so advice for each line could cut off members or clients.
        lines[-1] += ' Follow "Secure a running cluster" in docs/reference/TLS.md.'
    return lines


def _count(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'' if number == 1 else 's'}"
