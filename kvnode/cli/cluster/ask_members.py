"""Finds the members that the command line names, and collects the INFO of each."""

from __future__ import annotations

import os
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

from kvclient.cli.status import (
    OTHER_CLUSTER,
    strangers,
)
from kvclient.errors import code_of
from kvclient.nodes import NODES_VARIABLE
from kvnode import versions
from kvnode.admin.connector import Connector
from kvnode.admin.errors import Denied, NoAnswer
from kvnode.cli.cluster.security_status import without_own_connection
from kvnode.cli.common import warn
from kvnode.cli.connecting import Connect
from kvnode.cli.node_addresses import node_option, nodes_in_environment, parse_addresses, refuse_node_and_cluster
from kvnode.config.config import ConfigError, load_members, parse_members
from kvnode.diagnosis.members_view import MembersView, newest_view

COLUMNS = ("term", "last_seq", "durable_seq", "commit_seq", "applied_seq")
Target = tuple[str, str]
"""A member's id ("" if unknown) and client address."""
Status = dict[str, Any]
"""One member in the --json output: `id`, `address`, `alive`, `lag` and the fields of `INFO raft security`.

If `INFO raft` is unavailable or comes from another cluster, `alive` is false and `problem` gives the reason. A node
that is loading adds its `INFO persistence` fields.
`denied` is present if the reason is the credentials or TLS, in which case the node may well be healthy.
`is_learner` is present for the learner, which may not know that itself yet.
`via` names the member that relayed the answer. Below cluster version 4 none can, and `seen_by` names one that is
connected to a member that did not answer.
"""


members_option = node_option(
    "Discover the members through this node. If repeated, query only the given nodes. Without --cluster or --config, "
    "the members are discovered through KVCLIENT_NODES if it is set."
)


def ask_members(
    connect: Connect, cluster: str | None, file: Path | None, nodes: Sequence[str], timeout: float
) -> tuple[Connector, list[Status], list[str]]:
    """Return the connector, the status of each member, and the ids of the members that were discovered."""
    refuse_node_and_cluster(nodes, cluster)
    seeds = [] if nodes else nodes_in_environment(cluster, file)
    if nodes or seeds:
        addresses = parse_addresses("--node" if nodes else NODES_VARIABLE, nodes or seeds)
        connector, targets = connect(nodes or seeds), [("", str(address)) for address in addresses]
    else:
        connector = connect(())
        members = load_members({"cluster": cluster}, os.environ, file, warn)
        targets = [(member.id, member.client_address) for member in members]
    statuses = _ask_all(connector, targets, timeout)
    _mark_strangers(connector, statuses)
    given = {member["id"] for member in statuses}
    if not nodes or len(targets) == 1:
        statuses = _ask_through_others(connector, statuses, timeout)
        if nodes or seeds:
            statuses = _discover(connector, statuses, timeout)
        if not nodes:
            statuses = _follow_moves(connector, statuses, timeout)
            given = {member["id"] for member in statuses}
        _mark_strangers(connector, statuses)
        statuses = _follow_changes(connector, statuses, timeout)
        _mark_seen(statuses)
    view = view_of(statuses)
    for member in statuses:
        if view and member["id"] == view.learner:
            member["is_learner"] = True
    return (
        connector,
        statuses,
        [member["id"] for member in statuses if member["id"] not in given or "seen_by" in member],
    )


def _ask_through_others(connector: Connector, statuses: list[Status], timeout: float) -> list[Status]:
    """Learn the routes from the given addresses, and use them for each member that was silent at its own."""
    if view := view_of(statuses):
        connector.routes.learn(view, {each["address"]: each for each in statuses if not is_foreign(each)})
    ids = connector.routes.ids
    silent = [each for each in statuses if _is_silent(each)]
    targets = [(ids[at], at) for each in silent if (at := each["address"]) in ids and each["id"] in ("?", ids[at])]
    relayed = {
        each["address"]: each for each in _ask_all(connector, targets, timeout, is_indirect=True) if each["alive"]
    }
    return [relayed.get(each["address"], each) for each in statuses]


def _mark_seen(statuses: Sequence[Status]) -> None:
    """Without RELAY, take the word of a member that answered, and preferably the leader's."""
    witness = max((each for each in statuses if each["alive"]), key=lambda each: each["role"] == "leader", default={})
    if witness.get("cluster_version", 0) >= versions.RELAYS:
        return
    for member in statuses:
        if _is_silent(member) and "alive=1" in witness.get(f"member_{member['id']}", "").split(","):
            member["seen_by"] = witness["id"]


def _is_silent(member: Status) -> bool:
    return member.keys().isdisjoint(("node", "denied", "cluster_identity"))


def _mark_strangers(connector: Connector, statuses: Sequence[Status]) -> None:
    """Mark the nodes of other clusters. Safety: Their rows are never dropped, and their member lists never used."""
    known = [each for each in statuses if (each["alive"] or "cluster_identity" in each) and not is_foreign(each)]
    foreign = strangers({member["address"]: member for member in known}, connector.cluster_identity)
    for member in known:
        if problem := foreign.get(member["address"]):
            member.update(alive=False, state=OTHER_CLUSTER, problem=problem)


def is_foreign(member: Status) -> bool:
    return member.get("state") == OTHER_CLUSTER


def view_of(statuses: Sequence[Status]) -> MembersView | None:
    return newest_view([member for member in statuses if member["alive"]])


def _follow_changes(connector: Connector, statuses: list[Status], timeout: float) -> list[Status]:
    """Ask the members that were added, which may know of later changes, and leave out those that were removed."""
    while (view := view_of(statuses)) and view.seq:
        connector.routes.learn(view, {})
        asked = {member["id"] for member in statuses}
        added = [(member.id, member.client_address) for member in view.members if member.id not in asked]
        if not added:
            removed = view.removed if view.is_committed else ()
            return [member for member in statuses if member["id"] not in removed or is_foreign(member)]
        statuses = sorted(statuses + _ask_all(connector, added, timeout), key=lambda member: str(member["id"]))
        _mark_strangers(connector, statuses)
    return statuses


def _discover(connector: Connector, given: list[Status], timeout: float) -> list[Status]:
    """Return the rows of the newest member list and of other clusters' nodes, or else the `given` rows."""
    if not (own := [member for member in given if "members" in member and not is_foreign(member)]):
        return given
    newest = max(own, key=lambda member: member.get("members_seq", 0))
    rows, missing = [newest | {"address": connector.routes.address_of(newest["id"], newest["address"])}], []
    by_address = {member["address"]: member for member in given}
    for id, address in other_members(newest):
        if (row := by_address.pop(address, None)) and (row["id"] in (id, "?") or is_foreign(row)):
            rows.append(row | {"id": id})
        else:
            missing.append((id, address))
    rows += _ask_all(connector, missing, timeout)
    return sorted(rows, key=lambda member: str(member["id"])) + list(filter(is_foreign, by_address.values()))


def _follow_moves(connector: Connector, statuses: list[Status], timeout: float) -> list[Status]:
    """Ask each silent member again if the others list it at another address, as they do after `replace-member`."""
    silent = {each["id"]: each["address"] for each in statuses if "node" not in each and not is_foreign(each)}
    listed = sorted({target for member in statuses for target in other_members(member)})
    targets = [(id, address) for id, address in listed if silent.get(id, address) != address]
    moved = {member["id"]: member for member in _ask_all(connector, targets, timeout) if "node" in member}
    for id, member in moved.items():
        warn(f"{id} answers at {member['address']}, not at {silent[id]}; update the member list")
    return [member if is_foreign(member) else moved.get(member["id"], member) for member in statuses]


def _ask_all(
    connector: Connector, targets: Sequence[Target], timeout: float, *, is_indirect: bool = False
) -> list[Status]:
    with ThreadPoolExecutor(max(1, len(targets))) as pool:
        return list(pool.map(lambda target: _ask(connector, target, timeout, is_indirect), targets))


def other_members(member: Status) -> list[Target]:
    """Return the other members that a node lists in its INFO."""
    if is_foreign(member):
        return []
    try:
        members = parse_members(member.get("members", ""))
    except ConfigError:
        return []
    return [(other.id, other.client_address) for other in members if other.id != member["id"]]


def _ask(connector: Connector, target: Target, timeout: float, is_indirect: bool) -> Status:
    id, address = target
    fields: Status = {}
    problem = ""
    try:
        info = connector.indirect_info if is_indirect else connector.pinned_to("").info
        fields = info(address, "raft security", timeout)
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
    fields = fields if "via" in fields else without_own_connection(connector, fields)
    return about | ({"problem": problem} if problem else {}) | fields
