"""`kvnode status`: every member is asked by itself, and what it says of itself is shown.

What is wrong, and what to do, a node says in its own words (node/status.py): `kvclient status` shows the same.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from kvclient.status import details
from kvnode.cli.common import NoAnswer, Refusal, address_of, ask_info, cluster_option, config_option, styled, warn
from kvnode.config import ConfigError, load_members, parse_members

COLUMNS = ("term", "last_seq", "durable_seq", "commit_seq", "applied_seq")
TEXTS = (0, 1, 2, 9)
"""The columns of the table that are no numbers."""

Target = tuple[str, str]
"""Id ("" where it is not known), address."""
Status = dict[str, Any]
"""What --json prints of one member: `id`, `address`, `alive`; the fields of `INFO raft`, numbers as numbers, and `lag`;
or `problem`, why there are none, with what it says while it has none."""


node_option = click.option(
    "--node",
    "nodes",
    metavar="HOST:PORT",
    multiple=True,
    help="Ask this node, which names the others; several: these alone.",
)


@click.command()
@cluster_option
@config_option
@node_option
@click.option("--json", "as_json", is_flag=True, help="One JSON object instead of the table.")
@click.option("--writes", "wants_writes", is_flag=True, help="Exit code 1 also where writes are refused.")
@click.option("--timeout", type=click.FloatRange(0.01, 60), default=1.0, show_default=True, help="Seconds per node.")
def status(
    cluster: str | None, file: Path | None, nodes: tuple[str, ...], as_json: bool, wants_writes: bool, timeout: float
) -> None:
    """Show the members, who leads, how far each is, and what keeps them from serving.

    Exit code 0 if there is a leader, 1 if there is none.
    """
    statuses, found = ask_members(cluster, file, nodes, timeout)
    leader = find_leader(statuses, found)
    add_lag(statuses, leader)
    why_no_writes = _why_no_writes(statuses, leader)
    if as_json:
        click.echo(json.dumps({"leader": leader, "why_no_writes": why_no_writes, "members": statuses}, indent=2))
    else:
        click.echo(f"{table(statuses, leader)}\n\n{summary(statuses, leader)}")
    sys.exit(0 if leader and not (wants_writes and why_no_writes) else 1)


def ask_members(
    cluster: str | None, file: Path | None, nodes: Sequence[str], timeout: float
) -> tuple[list[Status], list[str]]:
    """Of all members; and the ids of those that another one has named."""
    statuses = _ask_all(_targets(cluster, file, nodes), timeout)
    found = _ask_all(_others(statuses[0]), timeout) if len(nodes) == 1 else []
    statuses = sorted(statuses + found, key=lambda member: str(member["id"])) if found else statuses
    return statuses, [member["id"] for member in found]


def find_leader(statuses: Sequence[Status], found: Collection[str] = ()) -> str | None:
    """The id of the leader, by the member with the highest term.

    A member that was asked and did not answer does not lead, whatever the others still believe. (One of `found`, which
    another member named, may do so out of reach from here.)
    """
    alive = [member for member in statuses if member["alive"]]
    if not alive:
        return None
    # A refused member has another history, so its term says nothing about this one.
    accepted = [member for member in alive if member.get("leader") or not member.get("incompatible_members")]
    newest = max(accepted or alive, key=lambda member: (member["term"], member["role"] == "leader"))
    leader: str = newest["id"] if newest["role"] == "leader" else newest.get("leader", "")
    asked = next((member for member in statuses if member["id"] == leader), None)
    if asked is not None and not (asked["role"] == "leader" if asked["alive"] else leader in found):
        return None
    return leader or None


def add_lag(statuses: Sequence[Status], leader: str | None) -> None:
    """How many entries a member's log is behind the leader's; None where it is not known."""
    last_seq = next((member["last_seq"] for member in statuses if member["id"] == leader and member["alive"]), None)
    for member in statuses:
        is_known = last_seq is not None and member["alive"]
        member["lag"] = max(0, last_seq - member["last_seq"]) if is_known else None


def _why_no_writes(statuses: Sequence[Status], leader: str | None) -> str:
    """By the leader, or, where it is out of reach, by who knows it; "" where writes are taken."""
    if leader is None:
        return "there is no leader"
    alive = [member for member in statuses if member["alive"]]
    best = next((member for member in alive if member["id"] == leader), alive[0])
    return str(best.get("why_no_writes", ""))


def table(statuses: Sequence[Status], leader: str | None) -> str:
    """A line for each member, below the names of the columns."""
    rows = [["member", "address", "role", *(name.removesuffix("_seq") for name in COLUMNS), "lag", "state"]]
    for member in statuses:
        if member["alive"]:
            role, numbers = member["role"], [member[name] for name in COLUMNS]
            numbers.append("-" if member["lag"] is None else member["lag"])
        else:
            role, numbers = "-" if "node" in member else "no answer", [""] * (len(COLUMNS) + 1)
        rows.append([member["id"], member["address"], role, *map(str, numbers), member.get("state", "-") or "ok"])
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
    return "\n".join(lines)


def summary(statuses: Sequence[Status], leader: str | None) -> str:
    """The lines below the table: who leads, or why nobody does; why writes are refused; how much there is."""
    alive = [member for member in statuses if member["alive"]]
    who = f"{leader} leads" if leader else "There is no leader"
    lines = [f"{who}; {len(alive)} of {len(statuses)} {'answer' if len(statuses) != 1 else 'answers'}."]
    if leader is None:
        lines += dict.fromkeys(why for member in alive if (why := member.get("why_no_leader")))
    elif why := _why_no_writes(statuses, leader):
        lines.append(f"Writes are refused: {why}")
    lines += [
        f"{member['id']} at {member['address']}: {member['problem']}" for member in statuses if not member["alive"]
    ]
    silent = [member["id"] for member in statuses if "node" not in member]
    if len(silent) == len(statuses):
        lines.append("Start the nodes with `kvnode start`, or say with --cluster or --node where they are.")
    elif not alive:
        lines.append(f"Start {', '.join(silent)}." if silent else "They take part when they have read their logs.")
    leading = next((member for member in alive if member["id"] == leader), None)
    largest = max(alive, key=lambda member: int(member["last_seq"]), default={})
    return "\n".join(lines + details(alive, leading or largest))


def _ask_all(targets: Sequence[Target], timeout: float) -> list[Status]:
    with ThreadPoolExecutor(max(1, len(targets))) as pool:
        return list(pool.map(lambda target: _ask(target, timeout), targets))


def _others(member: Status) -> list[Target]:
    """The other members of its cluster, as far as it names them."""
    try:
        members = parse_members(member.get("members", ""))
    except ConfigError:
        return []
    return [(other.id, other.client_address) for other in members if other.id != member["id"]]


def _targets(cluster: str | None, file: Path | None, nodes: Sequence[str]) -> list[Target]:
    """Whom to ask."""
    if nodes and cluster:
        raise Refusal("--node and --cluster exclude each other")
    if nodes:
        return [("", str(address_of("--node", node))) for node in nodes]
    members = load_members({"cluster": cluster}, os.environ, file, warn)
    return [(member.id, member.client_address) for member in members]


def _ask(target: Target, timeout: float) -> Status:
    id, address = target
    fields: Status = {}
    problem = ""
    try:
        fields = ask_info(address, "raft", timeout)
        if id and fields["node"] != id:
            fields, problem = {}, f"is {fields['node']}, not {id}"
        elif "role" not in fields or not all(isinstance(fields.get(name), int) for name in COLUMNS):
            fields, problem = {}, "is not a kvnode"
    except NoAnswer as error:
        problem = str(error)
        if problem.startswith("LOADING"):  # there is no INFO raft while it reads or heals its log
            with suppress(NoAnswer):
                fields = ask_info(address, "persistence", timeout)
    about: Status = {"id": id or fields.get("node", "?"), "address": address, "alive": not problem}
    return about | ({"problem": problem} if problem else {}) | fields
