"""`kvnode status`: query each member and show the state that it reports.

The explanations of problems come from the nodes (node/monitoring/status.py), so `kvclient status` shows the same ones.
"""

from __future__ import annotations

import json
import os
import sys
import time
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from kvclient.advice import HTTP_PORT, PEER_PORT
from kvclient.cli.status import (
    OTHER_CLUSTER,
    busy_leaders,
    checked_state,
    details,
    state_label,
    strangers,
    why_no_leader,
)
from kvclient.cli.terminal import echo, joined, styled
from kvclient.errors import code_of
from kvclient.identity import describe_strangers
from kvclient.nodes import NODES_VARIABLE
from kvnode.admin.connector import SENTINEL_PORT, Connector
from kvnode.admin.current_members import MembersView, newest_view
from kvnode.admin.errors import Denied, Failure, NoAnswer, Refusal
from kvnode.cli.cluster.members_status import member_warnings
from kvnode.cli.cluster.security_status import compare_users, security_warnings, without_own_connection
from kvnode.cli.common import REFUSED, cluster_option, config_option, warn
from kvnode.cli.connecting import Connect, connection_options
from kvnode.cli.node_addresses import node_option, nodes_in_environment, parse_addresses, refuse_node_and_cluster
from kvnode.config.config import ConfigError, load_members, parse_members
from kvnode.reply import transferring

COLUMNS = ("term", "last_seq", "durable_seq", "commit_seq", "applied_seq")
TEXTS = (0, 1, 2, 9)
"""The indexes of the table's text columns, which are left-aligned."""
Target = tuple[str, str]
"""A member's id ("" if unknown) and client address."""
Status = dict[str, Any]
"""One member in the --json output: `id`, `address`, `alive`, `lag` and the fields of `INFO raft security`.

If `INFO raft` is unavailable or comes from another cluster, `alive` is false and `problem` gives the reason. A node
that is loading adds its `INFO persistence` fields.
`denied` is present if the reason is the credentials or TLS, in which case the node may well be healthy.
`is_learner` is present for the learner, which may not know that itself yet.
"""


members_option = node_option(
    "Discover the members through this node. If repeated, query only the given nodes. Without --cluster or --config, "
    "the members are discovered through KVCLIENT_NODES if it is set."
)


@click.command(short_help="Show the leader and the state of each member.")
@cluster_option
@config_option
@members_option
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object instead of the table.")
@click.option("--writes", "wants_writes", is_flag=True, help="Also exit with 1 if the cluster refuses writes.")
@click.option("--timeout", type=click.FloatRange(0.01, 60), default=1.0, show_default=True, metavar="SECONDS",
              help="Time to wait for each node.")  # fmt: skip
@connection_options
def status(
    connect: Connect,
    cluster: str | None,
    file: Path | None,
    nodes: tuple[str, ...],
    as_json: bool,
    wants_writes: bool,
    timeout: float,
) -> None:
    """Show each member's role, log position and state, and any problems.

    The columns last, durable, commit and applied are log indexes (seqs). Lag is the number of entries by which a member
    is behind the leader. The table shows the current members, even if the given member list is out of date.

    The lines below the table warn of certificates that expire within 30 days, users that differ between members, failed
    reloads, and ports that still accept plain or anonymous connections.

    \b
    Exit codes:
      0  the cluster has a leader
      1  there is no leader, a node belongs to another cluster, or
         (with --writes) writes are refused
      2  invalid usage or configuration, or no member granted access
    """
    connector, statuses, found = ask_members(connect, cluster, file, nodes, timeout)
    leader = find_leader(statuses, found)
    leading = next((member for member in statuses if member["id"] == leader and member["alive"]), None)
    statuses = [checked_state(member, leading) if member["alive"] else member for member in statuses]
    add_lag(statuses, leader)
    why_no_writes = _why_no_writes(statuses, leader)
    security = security_warnings(statuses, time.time()) + compare_users(connector, statuses, timeout)
    if as_json:
        about = {"leader": leader, "why_no_writes": why_no_writes, "members": statuses, "security_warnings": security}
        echo(json.dumps(about | {"member_warnings": member_warnings(statuses)}, indent=2))
    else:
        echo(joined([table(statuses, leader), "", summary(statuses, leader, member_warnings(statuses) + security)]))
    if _is_denied(statuses):
        sys.exit(REFUSED)
    is_mixed = any(map(_is_foreign, statuses))
    sys.exit(0 if leader and not is_mixed and not (wants_writes and why_no_writes) else 1)


def ask_members(
    connect: Connect, cluster: str | None, file: Path | None, nodes: Sequence[str], timeout: float
) -> tuple[Connector, list[Status], list[str]]:
    """Return the connector, the status of each member, and the ids of the members that were discovered."""
    refuse_node_and_cluster(nodes, cluster)
    seeds = [] if nodes else nodes_in_environment(cluster, file)
    if nodes:
        targets = [("", str(address)) for address in parse_addresses("--node", nodes)]
        connector = connect(nodes)
    elif seeds:
        addresses = parse_addresses(NODES_VARIABLE, seeds)
        connector = connect(seeds)
        targets = _discover(connector, list(map(str, addresses)), timeout)
    else:
        connector = connect(())
        members = load_members({"cluster": cluster}, os.environ, file, warn)
        targets = [(member.id, member.client_address) for member in members]
    statuses = _ask_all(connector, targets, timeout)
    _mark_strangers(connector, statuses)
    if not nodes:
        statuses = _follow_moves(connector, statuses, timeout)
    found = _ask_all(connector, _others(statuses[0]), timeout) if len(nodes) == len(targets) == 1 else []
    given = {member["id"] for member in statuses}
    statuses = sorted(statuses + found, key=lambda member: str(member["id"])) if found else statuses
    _mark_strangers(connector, statuses)
    if not nodes or len(targets) == 1:
        statuses = _follow_changes(connector, statuses, timeout)
    view = _view(statuses)
    for member in statuses:
        if view and member["id"] == view.learner:
            member["is_learner"] = True
    return connector, statuses, [member["id"] for member in statuses if member["id"] not in given]


def _mark_strangers(connector: Connector, statuses: Sequence[Status]) -> None:
    """Mark the nodes of other clusters. Safety: Their rows are never dropped, and their member lists never used."""
    known = [each for each in statuses if (each["alive"] or "cluster_identity" in each) and not _is_foreign(each)]
    foreign = strangers({member["address"]: member for member in known}, connector.cluster_identity)
    for member in known:
        if problem := foreign.get(member["address"]):
            member.update(alive=False, state=OTHER_CLUSTER, problem=problem)


def _is_foreign(member: Status) -> bool:
    return member.get("state") == OTHER_CLUSTER


def _view(statuses: Sequence[Status]) -> MembersView | None:
    return newest_view([member for member in statuses if member["alive"]])


def _follow_changes(connector: Connector, statuses: list[Status], timeout: float) -> list[Status]:
    """Ask the members that were added, which may know of later changes, and leave out those that were removed."""
    while (view := _view(statuses)) and view.seq:
        asked = {member["id"] for member in statuses}
        added = [(member.id, member.client_address) for member in view.members if member.id not in asked]
        if not added:
            removed = view.removed if view.is_committed else ()
            return [member for member in statuses if member["id"] not in removed or _is_foreign(member)]
        statuses = sorted(statuses + _ask_all(connector, added, timeout), key=lambda member: str(member["id"]))
        _mark_strangers(connector, statuses)
    return statuses


def _discover(connector: Connector, addresses: Sequence[str], timeout: float) -> list[Target]:
    """Return the newest member list and the addresses of other clusters, or else the given addresses."""
    targets = [("", address) for address in addresses]
    answers = [member for member in _ask_all(connector, targets, timeout) if "members" in member]
    _mark_strangers(connector, answers)
    if not (own := [member for member in answers if not _is_foreign(member)]):
        return targets
    newest = max(own, key=lambda member: member.get("members_seq", 0))
    members = sorted([(newest["id"], newest["address"]), *_others(newest)])
    listed = {address for _, address in members}
    return members + [("", each["address"]) for each in answers if _is_foreign(each) and each["address"] not in listed]


def _is_denied(statuses: Sequence[Status]) -> bool:
    """Whether nothing is known about the cluster, because every member that answered denied access."""
    return any("denied" in member for member in statuses) and not any("node" in member for member in statuses)


def _is_silent(statuses: Sequence[Status]) -> bool:
    return not any("node" in member or "denied" in member or _is_foreign(member) for member in statuses)


def check_usable(statuses: Sequence[Status]) -> None:
    """Raise Failure if a node belongs to another cluster, and Refusal if every member that answered denied access."""
    if foreign := {member["address"]: member["problem"] for member in statuses if _is_foreign(member)}:
        raise Failure(describe_strangers(foreign))
    if _is_denied(statuses):
        raise Refusal("\nkvnode: ".join(_problems(statuses)))


def _problems(statuses: Sequence[Status]) -> list[str]:
    """Return a line for each member that is not up. Denials and strangers with the same reason share one."""
    groups: dict[tuple[str, str], list[str]] = {}
    for member in statuses:
        if not member["alive"]:
            key = member["problem"], "" if "denied" in member or _is_foreign(member) else member["address"]
            groups.setdefault(key, []).append(f"{member['id']} at {member['address']}")
    return [f"{', '.join(names)}: {problem}" for (problem, _), names in groups.items()]


def _follow_moves(connector: Connector, statuses: list[Status], timeout: float) -> list[Status]:
    """Ask each silent member again if the others list it at another address, as they do after `replace-member`."""
    silent = {each["id"]: each["address"] for each in statuses if "node" not in each and not _is_foreign(each)}
    listed = sorted({target for member in statuses for target in _others(member)})
    targets = [(id, address) for id, address in listed if silent.get(id, address) != address]
    moved = {member["id"]: member for member in _ask_all(connector, targets, timeout) if "node" in member}
    for id, member in moved.items():
        warn(f"{id} answers at {member['address']}, not at {silent[id]}; update the member list")
    return [member if _is_foreign(member) else moved.get(member["id"], member) for member in statuses]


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
    asked = next((member for member in statuses if member["id"] == leader and not _is_foreign(member)), None)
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


def _why_no_writes(statuses: Sequence[Status], leader: str | None) -> str:
    """Return why writes are refused, or "" if they are accepted. Use the leader's answer if it is reachable."""
    if _is_silent(statuses):
        return "unknown, because no member answered"
    if leader is None:
        return "unknown, because access was denied" if _is_denied(statuses) else "there is no leader"
    alive = [member for member in statuses if member["alive"]]
    best = next((member for member in alive if member["id"] == leader), alive[0])
    return str(best.get("why_no_writes", ""))


def table(statuses: Sequence[Status], leader: str | None) -> str:
    """Format the table, with a header and one row per member."""
    rows = [["member", "address", "role", *(name.removesuffix("_seq") for name in COLUMNS), "lag", "state"]]
    for member in statuses:
        if member["alive"]:
            role, numbers = member["role"], [member[name] for name in COLUMNS]
            numbers.append("-" if member["lag"] is None else member["lag"])
        else:
            role = (
                "no access" if "denied" in member else "-" if "node" in member or _is_foreign(member) else "no answer"
            )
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
        is_well = member["alive"] and not member.get("state")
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
        return "\n".join([f"The state of the cluster is unknown, because {reason}.", *_problems(statuses), *warnings])
    if _is_silent(statuses):
        advice = "Start the nodes with `kvnode start`, or pass their addresses with --cluster or --node."
        return "\n".join(["No member answered, so the state of the cluster is unknown.", *_problems(statuses), advice])
    who = f"{leader} is the leader" if leader else "The leader is busy" if busy_leaders(alive) else "There is no leader"
    count = _count_up(statuses)
    lines = [f"{who}; {count}, and no access to {denied} more." if denied else f"{who}; {count}."]
    if omitted := _omitted(statuses):
        lines.append(f"The cluster also has {', '.join(omitted)}. To query all members, pass one address to --node.")
    removed = view.removed if (view := _view(statuses)) else ()
    lines += why_no_leader([member for member in alive if member["id"] not in removed], has_leader=leader is not None)
    if leader and (why := _why_no_writes(statuses, leader)):
        are_waiting = why.startswith("CLIENT PAUSE") or why == transferring(leader)
        lines.append(f"Writes are {'waiting' if are_waiting else 'refused'}: {why}")
    lines += _problems(statuses)
    silent = [member["id"] for member in statuses if "node" not in member and "denied" not in member]
    if not alive:
        lines.append(f"Start {', '.join(silent)}." if silent else "The nodes will join after loading their logs.")
    leading = next((member for member in alive if member["id"] == leader), None)
    largest = max(alive, key=lambda member: int(member["last_seq"]), default={})
    return "\n".join([*lines, *warnings, *details(alive, leading or largest)])


def _count_up(statuses: Sequence[Status]) -> str:
    """Only voters are counted, so that the numbers show whether there is a quorum."""
    view = _view(statuses)
    voters = [
        member
        for member in statuses
        if not (view and view.voters) or member["id"] in (*view.voters, "?") or _is_foreign(member)
    ] or statuses
    noun = "member" if len(voters) == len(statuses) else "voter"
    return f"{sum(member['alive'] for member in voters)} of {len(voters)} {noun}{'s' if len(voters) != 1 else ''} up"


def _why_unknown(statuses: Sequence[Status]) -> str:
    """Return why nothing is known about a cluster whose nodes are running, or ""."""
    if _is_denied(statuses):
        return "no member granted access"
    if any(map(_is_foreign, statuses)) and all(_is_foreign(each) or "node" not in each for each in statuses):
        return "only nodes of another cluster answered"
    if all(member.get("problem") in (PEER_PORT, HTTP_PORT, SENTINEL_PORT) for member in statuses):
        return "no address is a client port"
    return ""


def _omitted(statuses: Sequence[Status]) -> list[str]:
    """Return the ids of the members that the nodes list, but that have no row in the table."""
    shown = {member[field] for member in statuses for field in ("id", "address")}
    if view := _view(statuses):
        shown.update(view.removed)
    return sorted({id for member in statuses for id, address in _others(member) if shown.isdisjoint((id, address))})


def _ask_all(connector: Connector, targets: Sequence[Target], timeout: float) -> list[Status]:
    with ThreadPoolExecutor(max(1, len(targets))) as pool:
        return list(pool.map(lambda target: _ask(connector, target, timeout), targets))


def _others(member: Status) -> list[Target]:
    """Return the other members that a node lists in its INFO."""
    if _is_foreign(member):
        return []
    try:
        members = parse_members(member.get("members", ""))
    except ConfigError:
        return []
    return [(other.id, other.client_address) for other in members if other.id != member["id"]]


def _ask(connector: Connector, target: Target, timeout: float) -> Status:
    id, address = target
    fields: Status = {}
    problem = ""
    try:
        fields = connector.pinned_to("").info(address, "raft security", timeout)
        if id and fields["node"] != id:
            problem = f"is {fields['node']}, not {id}"
            fields = {name: value for name, value in fields.items() if name == "cluster_identity"}
        elif "role" not in fields or not all(isinstance(fields.get(name), int) for name in COLUMNS):
            fields, problem = {}, "is not a kvnode"
    except Denied as error:
        return {"id": id or "?", "address": address, "alive": False, "problem": error.reason, "denied": True}
    except NoAnswer as error:
        problem = str(error)
        if code_of(problem) == "LOADING":  # INFO raft is unavailable during recovery and in repair mode.
            with suppress(NoAnswer, Denied):
                fields = connector.info(address, "persistence security", timeout)
    about: Status = {"id": id or fields.get("node", "?"), "address": address, "alive": not problem}
    return about | ({"problem": problem} if problem else {}) | without_own_connection(connector, fields)
