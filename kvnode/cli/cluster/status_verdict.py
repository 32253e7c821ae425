"""Concludes from the members' answers which of them leads, and whether the cluster can be used."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from kvclient.identity import describe_strangers
from kvnode.admin.errors import Failure, Refusal
from kvnode.cli.cluster.ask_members import Status, is_foreign


def is_denied(statuses: Sequence[Status]) -> bool:
    """Whether nothing is known about the cluster, because every member that answered denied access."""
    return any("denied" in member for member in statuses) and not any("node" in member for member in statuses)


def is_silent(statuses: Sequence[Status]) -> bool:
    return not any("node" in member or "denied" in member or is_foreign(member) for member in statuses)


def check_usable(statuses: Sequence[Status]) -> None:
    """Raise Failure if a node belongs to another cluster, and Refusal if every member that answered denied access."""
    if foreign := {member["address"]: member["problem"] for member in statuses if is_foreign(member)}:
        raise Failure(describe_strangers(foreign))
    if is_denied(statuses):
        raise Refusal("\nkvnode: ".join(problems(statuses)))


def problems(statuses: Sequence[Status]) -> list[str]:
    """Return a line for each member that is not up. Denials and strangers with the same reason share one."""
    groups: dict[tuple[str, str], list[str]] = {}
    for member in statuses:
        if not member["alive"]:
            key = member["problem"], "" if "denied" in member or is_foreign(member) else member["address"]
            groups.setdefault(key, []).append(f"{member['id']} at {member['address']}")
    return [f"{', '.join(names)}: {problem}" for (problem, _), names in groups.items()]


def find_leader(statuses: Sequence[Status], found: Collection[str] = ()) -> str | None:
    """Return the id of the leader according to the member with the highest term.

    A member that did not respond is not reported as the leader, even if the others still follow it. The members in
    `found` are exempt, because a discovered address may be unreachable only from this machine. So are those that
    denied access.
    """
    alive = [member for member in statuses if member["alive"]]
    if not alive:
        return None
    # An incompatible member has an unrelated log, so its term is not comparable.
    accepted = [member for member in alive if member.get("leader") or not member.get("incompatible_members")]
    newest = max(accepted or alive, key=lambda member: (member["term"], member["role"] == "leader"))
    leader: str = newest["id"] if newest["role"] == "leader" else newest.get("leader", "")
    asked = next((member for member in statuses if member["id"] == leader and not is_foreign(member)), None)
    if asked is None:
        return leader if leader and all(member["id"] != leader for member in statuses) else None
    is_plausible = asked["role"] == "leader" if asked["alive"] else leader in found or "denied" in asked
    return leader if is_plausible else None


def add_lag(statuses: Sequence[Status], leader: str | None) -> None:
    """Set each member's `lag` to the number of entries it is behind the leader, or to None if that is unknown."""
    last_seq = next((member["last_seq"] for member in statuses if member["id"] == leader and member["alive"]), None)
    for member in statuses:
        is_known = last_seq is not None and member["alive"]
        member["lag"] = max(0, last_seq - member["last_seq"]) if is_known else None


def why_no_writes(statuses: Sequence[Status], leader: str | None) -> str:
    """Return why writes are refused, or "" if they are accepted. Use the leader's answer if it is reachable."""
    if is_silent(statuses):
        return "unknown, because no member answered"
    if leader is None:
        return "unknown, because access was denied" if is_denied(statuses) else "there is no leader"
    alive = [member for member in statuses if member["alive"]]
    best = next((member for member in alive if member["id"] == leader), alive[0])
    return str(best.get("why_no_writes", ""))
