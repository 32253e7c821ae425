"""The warnings about local users that differ between members, or that shadow cluster users.

Cluster users are not compared. The log keeps them equal, and a member that lags would cause a false alarm.

Safety: The warnings name users, but never show their rules, which contain password hashes.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from kvclient.cluster.node_info import NodeInfo
from kvnode.diagnosis.security import has_users

NAMES_SHOWN_MAX = 5


@dataclass(frozen=True, slots=True)
class LocalUsers:
    """The rules of one member's local users, and the names that cluster users have too."""

    rules: Mapping[str, list[str]]
    shadowing: Sequence[str]


UsersByMember = Mapping[str, LocalUsers | str]
"""The users of each member that was asked, or why they are unknown."""


def local_users(lines: Sequence[bytes], origins: Mapping[bytes, bytes]) -> LocalUsers:
    """Read the replies to ACL LIST and ACL ORIGINS. Without the second, all users count as local."""
    origin_of = {_text(name): origin for name, origin in origins.items()}
    users = {}
    for line in lines:
        _, name, *rules = _text(line).split(" ")
        if not origin_of or origin_of.get(name) in (b"local", b"both"):
            passwords = sorted(rule for rule in rules if rule[:1] == "#")  # Their order does not matter.
            users[name] = passwords + [rule for rule in rules if rule[:1] != "#"]
    return LocalUsers(users, [name for name, origin in origin_of.items() if origin == b"both"])


def user_warnings(members: Sequence[NodeInfo], users: UsersByMember) -> list[str]:
    known = {id: each for id, each in users.items() if isinstance(each, LocalUsers)}
    failures: dict[str, list[str]] = {}
    for member in members:
        if isinstance(why := users.get(member.node), str) and has_users(member):
            failures.setdefault(why, []).append(member.node)
    lines = [f"The users of {', '.join(ids)} were not compared: {why}." for why, ids in failures.items()]
    return _shadowed(members, known) + _differences({id: each.rules for id, each in known.items()}) + lines


def _shadowed(members: Sequence[NodeInfo], known: Mapping[str, LocalUsers]) -> list[str]:
    groups: dict[str, list[str]] = {}
    for member in members:
        if member.acl_shadowed_users:
            names = _listed(known[member.node].shadowing) if member.node in known else ""
            groups.setdefault(names or "`ACL ORIGINS` names them", []).append(member.node)
    return [
        f"Local users shadow cluster users at {', '.join(ids)}, so changes to those have no effect there: {names}. "
        "Delete each name from the ACL file, and copy it to those nodes (`sh push.sh`)."
        for names, ids in groups.items()
    ]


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
    sides = " and ".join("+".join(group) for group in groups)
    return [f"Users differ between {sides}: {_listed(names)}. Give all members the same ACL file and password."]


def _listed(names: Sequence[str]) -> str:
    more = f" and {len(names) - NAMES_SHOWN_MAX:,} more" if len(names) > NAMES_SHOWN_MAX else ""
    return ", ".join(names[:NAMES_SHOWN_MAX]).replace("`", r"\x60") + more  # A name must not look like a command.


def _text(data: bytes) -> str:
    return bytes(data).decode("utf-8", "backslashreplace")
