"""Formats the table and the summary of `kvnode status`."""

from __future__ import annotations

from collections.abc import Sequence

from kvclient.advice import HTTP_PORT, PEER_PORT
from kvclient.cli.status import busy_leaders, figures, state_label, why_no_leader
from kvclient.cli.terminal import joined, styled
from kvnode.admin.connector import SENTINEL_PORT
from kvnode.cli.cluster.ask_members import COLUMNS, Status, is_foreign, other_members, view_of
from kvnode.cli.cluster.status_verdict import is_denied, is_silent, problems, why_no_writes
from kvnode.diagnosis.archive import archive_lines
from kvnode.diagnosis.diagnose import main_member
from kvnode.reply import transferring

TEXTS = (0, 1, 2, 9)
"""The indexes of the table's text columns, which are left-aligned."""


def table(statuses: Sequence[Status], leader: str | None) -> str:
    """Format the table, with a header and one row per member."""
    rows = [["member", "address", "role", *(name.removesuffix("_seq") for name in COLUMNS), "lag", "state"]]
    for member in statuses:
        if member["alive"]:
            role, numbers = member["role"], [member[name] for name in COLUMNS]
            numbers.append("-" if member["lag"] is None else member["lag"])
        elif "seen_by" in member:
            role, numbers = "leader" if member["id"] == leader else "not asked", [""] * (len(COLUMNS) + 1)
        else:
            role = "no access" if "denied" in member else "-" if "node" in member or is_foreign(member) else "no answer"
            numbers = [""] * (len(COLUMNS) + 1)
        state = state_label(member.get("state", "-"))
        if member.get("is_learner"):
            state = "learner" if state in ("", "-") else state.replace("non-voter", "learner")
        rows.append([member["id"], member["address"], role, *map(str, numbers), state or "ok"])
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = [
        "  ".join(f"{cell:{'<' if place in TEXTS else '>'}{widths[place]}}" for place, cell in enumerate(row)).rstrip()
        for row in rows
    ]
    for place, member in enumerate(statuses, 1):
        is_well = _is_up(member) and not member.get("state")
        lines[place] = styled(
            lines[place], fg=None if is_well and member["id"] != leader else "green" if is_well else "red"
        )
    lines.insert(1, "─" * (sum(widths) + 2 * len(widths) - 2))
    return joined(lines)


def summary(statuses: Sequence[Status], leader: str | None, warnings: Sequence[str] = ()) -> str:
    """Format the lines below the table: the leader, any problems and `warnings`, and then the size of the data."""
    alive = [member for member in statuses if member["alive"]]
    denied = sum("denied" in member for member in statuses)
    if reason := _why_unknown(statuses):
        return "\n".join([f"The state of the cluster is unknown, because {reason}.", *problems(statuses), *warnings])
    if is_silent(statuses):
        advice = "Start the nodes with `kvnode start`, or pass their addresses with --cluster or --node."
        if not all("refused" in member["problem"].lower() for member in statuses):
            advice += (
                " Without a quorum, a node answers only local users, such as admin, and a load balancer may drop it."
            )
        return "\n".join(["No member answered, so the state of the cluster is unknown.", *problems(statuses), advice])
    who = f"{leader} is the leader" if leader else "The leader is busy" if busy_leaders(alive) else "There is no leader"
    count = _count_up(statuses)
    lines = [f"{who}; {count}, and no access to {denied} more." if denied else f"{who}; {count}."]
    if omitted := _omitted(statuses):
        lines.append(f"The cluster also has {', '.join(omitted)}. To query all members, pass one address to --node.")
    removed = view.removed if (view := view_of(statuses)) else ()
    lines += why_no_leader([member for member in alive if member["id"] not in removed], has_leader=leader is not None)
    if leader and (why := why_no_writes(statuses, leader)):
        are_waiting = why.startswith("CLIENT PAUSE") or why == transferring(leader)
        lines.append(f"Writes are {'waiting' if are_waiting else 'refused'}: {why}")
    lines += problems(statuses)
    silent = [member["id"] for member in statuses if "node" not in member and "denied" not in member]
    if not alive:
        lines.append(f"Start {', '.join(silent)}." if silent else "The nodes will join after loading their logs.")
    elif leader is None and 2 * len(silent) >= len(statuses) and any(member["last_seq"] for member in alive):
        lines.append('If those members are gone for good, see "Recover from a lost quorum" in docs/operate/BACKUP.md.')
    main = main_member(alive, leader)
    return "\n".join([*lines, *warnings, *figures(alive, main), *archive_lines(main), *_relayed(alive)])


def _is_up(member: Status) -> bool:
    return bool(member["alive"] or "seen_by" in member)


def _relayed(alive: Sequence[Status]) -> list[str]:
    routes = {str(member["id"]): str(member["via"]) for member in alive if "via" in member}
    return [f"{', '.join(routes)} answered through {', '.join(sorted(set(routes.values())))}."] if routes else []


def _count_up(statuses: Sequence[Status]) -> str:
    """Only voters are counted, so that the numbers show whether there is a quorum."""
    view = view_of(statuses)
    voters = [
        member
        for member in statuses
        if not (view and view.voters) or member["id"] in (*view.voters, "?") or is_foreign(member)
    ] or statuses
    noun = "member" if len(voters) == len(statuses) else "voter"
    return f"{sum(map(_is_up, voters))} of {len(voters)} {noun}{'s' if len(voters) != 1 else ''} up"


def _why_unknown(statuses: Sequence[Status]) -> str:
    """Return why nothing is known about a cluster whose nodes are running, or ""."""
    if is_denied(statuses):
        return "no member granted access"
    if any(map(is_foreign, statuses)) and all(is_foreign(each) or "node" not in each for each in statuses):
        return "only nodes of another cluster answered"
    if all(member.get("problem") in (PEER_PORT, HTTP_PORT, SENTINEL_PORT) for member in statuses):
        return "no address is a client port"
    return ""


def _omitted(statuses: Sequence[Status]) -> list[str]:
    """Return the ids of the members that the nodes list, but that have no row in the table."""
    shown = {member[field] for member in statuses for field in ("id", "address")}
    if view := view_of(statuses):
        shown.update(view.removed)
    return sorted(
        {id for member in statuses for id, address in other_members(member) if shown.isdisjoint((id, address))}
    )
