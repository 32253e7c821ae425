"""The output of `kvclient status`: one row per node from INFO raft, followed by a summary of the cluster."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from dataclasses import replace

from kvclient.advice import Problem
from kvclient.calls import NodeStatus
from kvclient.cli.output import Form, Output
from kvclient.cli.render import printable
from kvclient.cli.terminal import echo
from kvclient.client import KVClient
from kvclient.diagnosis import common_warnings, queue_warnings, size
from kvclient.errors import KVError, WrongCluster, code_of
from kvclient.identity import compare_identities, describe_strangers, wrong_cluster
from kvclient.requests import Fields

_COLUMNS = ("node", "role", "leader", "term", "last_seq", "durable_seq", "commit_seq", "applied_seq", "state")
OTHER_CLUSTER = "other cluster"
_NOT_A_NODE = "is a Sentinel port or is not a kvnode; use a node's client port"
_STATE_LABELS = {
    "cut off": "no quorum",
    "damage": "corrupt",
    "no vote": "non-voter",
    "set aside": "repairing",
    "strays": "diverged",
}


def state_label(state: str) -> str:
    """Return the `state` field of INFO raft in the terms shown to people. Output for programs keeps the raw values."""
    return ", ".join(_STATE_LABELS.get(part, part) for part in state.split(", "))


def is_leader(status: NodeStatus, *, and_writes: bool) -> bool:
    """Whether the node is the leader and, if `and_writes` is set, also accepts writes."""
    fields = status.fields or {}
    return fields.get("role") == "leader" and not (and_writes and fields.get("why_no_writes"))


def strangers(nodes: Mapping[str, Fields], pinned: str = "") -> dict[str, str]:
    """Given INFO raft by address, return the addresses of nodes that belong to another cluster, with an explanation.

    Unless an identity is pinned, the intended cluster is that of the node whose member list has the most of these
    addresses, or else the largest."""
    if pinned:
        return compare_identities(nodes, pinned)[1]
    identities = [fields.get("cluster_identity", "") for fields in nodes.values()]

    def rank(fields: Fields) -> tuple[int, int, bool]:
        listed = nodes.keys() & _client_addresses(fields).values()
        return len(listed), identities.count(fields.get("cluster_identity", "")), fields.get("role") == "leader"

    ranked = dict(sorted(nodes.items(), key=lambda item: rank(item[1]), reverse=True))
    at, main = next(iter(ranked.items()), ("", {}))
    return compare_identities(ranked)[1] | {
        address: wrong_cluster(fields.get("cluster_identity"), main.get("cluster_identity"), at)
        for address, fields in nodes.items()
        if _is_stranger(fields, main)
    }


def refuse_strangers(statuses: Sequence[NodeStatus], pinned: str) -> None:
    """Raise WrongCluster if a node belongs to another cluster."""
    if foreign := strangers({status.node: status.fields for status in statuses if status.fields}, pinned):
        raise WrongCluster(describe_strangers(foreign))


def _is_stranger(fields: Fields, main: Fields) -> bool:
    """Without identities, a node is a stranger if `main` has no contact with it and it lists only other peers."""
    if fields.get("cluster_identity") and main.get("cluster_identity"):
        return fields["cluster_identity"] != main["cluster_identity"]
    peers = {address for id, address in _client_addresses(fields).items() if id != fields.get("node")}
    return len(peers) > 1 and peers.isdisjoint(_client_addresses(main).values()) and _is_unheard(fields, main)


def _client_addresses(fields: Fields) -> dict[str, str]:
    members = (member.partition("=") for member in str(fields.get("members", "")).split(","))
    return {id: address.partition("/")[0] for id, _, address in members}


def _is_unheard(fields: Fields, by: Fields) -> bool:
    return "alive=0" in str(by.get(f"member_{fields.get('node')}", "")).split(",")


def checked_state(fields: Fields, leader: Fields | None) -> Fields:
    """Return a member's fields, with a state if it reports no problem but does not follow this leader."""
    if fields.get("state") != "" or fields is leader:
        return fields
    if leader is None:
        return fields if fields.get("leader") else {**fields, "state": "no leader"}
    is_following = (fields.get("leader"), fields.get("term")) == (leader.get("node"), leader.get("term"))
    return fields if is_following and not _is_unheard(fields, leader) else {**fields, "state": "not following"}


def _cross_checked(statuses: Sequence[NodeStatus], pinned: str) -> list[NodeStatus]:
    """Add the states that no node can see by itself, and an error for each server that is not a node."""
    statuses = [
        status if status.fields is None or "node" in status.fields else NodeStatus(status.node, None, _NOT_A_NODE)
        for status in statuses
    ]
    nodes = {status.node: status.fields for status in statuses if status.fields is not None}
    foreign = strangers(nodes, pinned)
    leaders = [fields for address, fields in nodes.items() if address not in foreign and fields.get("role") == "leader"]
    leader = max(leaders, key=lambda fields: int(fields.get("term", 0)), default=None)
    for address, fields in nodes.items():
        nodes[address] = {**fields, "state": OTHER_CLUSTER} if address in foreign else checked_state(fields, leader)
    return [replace(status, fields=nodes.get(status.node)) for status in statuses]


def current_members(client: KVClient, statuses: list[NodeStatus]) -> list[NodeStatus]:
    """Bring the statuses of several addresses up to date, if the cluster has changed its members.

    Members that were not named are added. Once all have answered, an address that gave no answer is left out.
    """
    nodes = {status.node: status.fields for status in statuses if status.fields and "node" in status.fields}
    foreign = strangers(nodes)
    own = [fields for address, fields in nodes.items() if address not in foreign]
    newest = _newest(own)
    if len(statuses) == 1 or not newest.get("members_seq"):
        return statuses
    answered, asked = {str(fields["node"]) for fields in own}, {status.node for status in statuses}
    # The client knows no addresses if it is behind a proxy.
    missing = {str(node) for id, node in client._discovery.addresses.items() if id.decode() not in answered}
    added = client.status(sorted(missing - asked)) if missing - asked else []
    answered |= {str(status.fields.get("node")) for status in added if status.fields}
    is_complete = answered.issuperset(_client_addresses(newest))
    return [status for status in statuses if status.fields is not None or not is_complete] + added


def _newest(members: Sequence[Fields]) -> Fields:
    """Return the fields with the newest member list."""
    return max(members, key=lambda fields: int(fields.get("members_seq", 0)), default={})


def _voters(fields: Fields) -> list[str]:
    """In older releases, every member is a voter."""
    return str(fields["voters"]).split(",") if fields.get("voters", "") != "" else list(_client_addresses(fields))


def others(client: KVClient, statuses: Sequence[NodeStatus]) -> str:
    """If only one node was queried, return the other members as `B=host:port/peerport,…`. Otherwise return ""."""
    if len(statuses) > 1:
        return ""
    fields = statuses[0].fields or {}
    if code_of(statuses[0].reason) == "LOADING":
        try:
            fields = client.info("persistence")  # This section is available while the node is loading.
        except KVError:
            return ""
    members = str(fields.get("members", "")).split(",")
    return ",".join(member for member in members if not member.startswith(f"{fields.get('node')}="))


def _own_members(statuses: Sequence[NodeStatus]) -> list[Fields]:
    return [status.fields for status in statuses if status.fields and status.fields.get("state") != OTHER_CLUSTER]


def summary(statuses: Sequence[NodeStatus]) -> list[str]:
    """Return the lines below the table, starting with why there is no leader or why writes are rejected."""
    alive = _own_members(statuses)
    leader = next((fields for fields in alive if fields.get("role") == "leader"), None)
    lines = why_no_leader(alive, has_leader=leader is not None)
    if leader and (why := leader.get("why_no_writes")):
        lines.append(f"Writes are refused: {why}")
    newest = leader or _newest(alive)
    if (learner := newest.get("learner", "")) != "":
        reason = f": {newest['why_not_promoted']}" if newest.get("why_not_promoted") else ""
        lines.append(f"Voters: {', '.join(_voters(newest))}. {learner} is a learner and does not vote yet{reason}.")
    return lines + details(alive, leader or next(iter(alive), {}))


def why_no_leader(members: Sequence[Fields], *, has_leader: bool) -> list[str]:
    """Return the reasons why members have no leader. No single member can tell that too few voters remain."""
    if has_leader:  # `details` prints the leader's report of incompatible members.
        members = [fields for fields in members if not fields.get("incompatible_members")]
    non_voters = [fields for fields in members if fields.get("state") == "no vote" and not fields.get("leader")]
    non_voters = [fields for fields in non_voters if not fields.get("newly_restored")]  # These need no leader.
    has_data = any(fields.get("last_seq") for fields in members)  # All members of a new cluster start as non-voters.
    voters = _voters(_newest([*non_voters, *members]))
    non_voters = [fields for fields in non_voters if str(fields.get("node")) in voters]
    lacks_voters = non_voters and 2 * len(non_voters) >= len(voters)
    if lacks_voters and has_data and not has_leader:
        return [_lost_quorum(members, non_voters)]
    reasons = [str(why) for fields in members if (why := fields.get("why_no_leader"))]
    followed = {str(fields["leader"]) for fields in members if fields.get("leader")}
    busy = busy_leaders(members)
    reasons += [
        f"The leader {name} is running a long {kind}, and other commands wait for it. To stop it and roll it back, "
        f"send {kind.upper()} KILL to any node, for example with `kvclient raw {kind.upper()} KILL`."
        for name, kind in busy.items()
    ]
    if not has_leader:
        silent = sorted(followed - {str(fields.get("node")) for fields in members} - busy.keys())
        reasons += [f"{name} still has followers but did not answer. It may be running a script." for name in silent]
    return list(dict.fromkeys(reasons))


def busy_leaders(members: Sequence[Fields]) -> dict[str, str]:
    """Return "script" or "function" by id for a leader that did not answer, if its followers know that it runs one."""
    answered = {fields.get("node") for fields in members}
    return {
        str(fields["leader"]): str(fields["leader_running"])
        for fields in members
        if fields.get("leader_running") and fields.get("leader") and fields["leader"] not in answered
    }


def _lost_quorum(members: Sequence[Fields], non_voters: Sequence[Fields]) -> str:
    names = ", ".join(str(fields["node"]) for fields in non_voters)
    their_seq = max(int(fields.get("last_seq", 0)) for fields in non_voters)
    newer = ", ".join(
        f"{fields['node']} (last seq {fields['last_seq']})"
        for fields in members
        if int(fields.get("last_seq", 0)) > their_seq
    )
    where = f" Newer data is on {newer}." if newer else ""
    return (
        f"Quorum is lost permanently: too few voters remain without {names}.{where} Recover with "
        "`kvnode restore --survivors IDS`, naming every member that still has its disk, or from all their data "
        "directories, not from a backup, which lacks later writes."
    )


def details(members: Sequence[Fields], main: Fields) -> list[str]:
    """Return the warnings, and then the figures. `main` is the leader, if there is one."""
    return common_warnings(members, main) + figures(members, main)


def figures(members: Sequence[Fields], main: Fields) -> list[str]:
    """Return the last lines of both status commands."""
    return usage_lines(main) + _memory_usage(main) + _restorable(main) + _clock_skew(members) + _versions(members)


def _memory_usage(fields: Fields) -> list[str]:
    if not (limit := int(fields.get("maxmemory_bytes", 0))):
        return []
    used = int(fields["dataset_bytes"])
    return [f"Data: {size(used)} of {size(limit)} maxmemory ({used / limit:.0%})."]


def _restorable(fields: Fields) -> list[str]:
    seq = fields.get("earliest_restorable_seq")
    if not seq:
        return []
    seconds, ms = divmod(int(fields["earliest_restorable_ms"]), 1000)
    when = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(seconds))
    return [f"Earliest restorable time at {fields['node']}: {when}.{ms:03}Z (seq {seq})."]


def _clock_skew(members: Sequence[Fields]) -> list[str]:
    skews = [
        f"{fields['node']} {int(fields['clock_skew_ms']):+,} ms" for fields in members if "clock_skew_ms" in fields
    ]
    return [f"Clock skew: {', '.join(skews)}."] if skews else []


def _versions(members: Sequence[Fields]) -> list[str]:
    known = [fields for fields in members if "cluster_version" in fields]
    if not known:
        return []
    version = max(int(fields["cluster_version"]) for fields in known)
    releases = []
    for fields in members:
        release = f"{fields['node']} {fields.get('kvnode_version', '0.2.0 or older')}"
        held = int(fields.get("cluster_version_max", 0))
        is_holding = version <= held < int(fields.get("cluster_version_supported", 0))
        releases.append(f"{release} (holds version {held})" if is_holding else release)
    return [f"Cluster version: {version}; kvnode releases: {', '.join(releases)}."]


def usage_lines(fields: Fields) -> list[str]:
    """Return the line with the key count, disk usage and memory usage, if the node reports them."""
    if "log_bytes" not in fields:
        return []
    checkpoint, log, memory = (size(int(fields.get(f"{name}_bytes", 0))) for name in ("checkpoint", "log", "memory"))
    on_disk = f"log: {log} from seq {fields.get('oldest_seq', 1)}; checkpoint: {checkpoint}"
    return [f"Keys: {int(fields['keys']):,}; {on_disk}; memory: {memory}."]


def show(statuses: Sequence[NodeStatus], output: Output, pinned: str = "") -> None:
    """Print the statuses as an aligned table, as tab-separated values, or as JSON."""
    statuses = _cross_checked(statuses, pinned)
    if output.form is Form.JSON:
        output.reply([{"address": s.node, "error": s.error, **(s.fields or {})} for s in statuses])
        return
    rows = [["address", *_COLUMNS], *map(_row, statuses)]
    if output.form is Form.RAW:
        output.reply(["\t".join(map(printable, row)) for row in rows])
        for line in queue_warnings(_own_members(statuses)):
            echo(printable(line), err=True)
        return
    rows = [[*row[:-1], state_label(row[-1])] if len(row) > 2 else row for row in rows]
    widths = [max(map(len, column)) for column in zip(*(row for row in rows if len(row) > 2), strict=True)]
    widths[0] = max(len(row[0]) for row in rows)
    for row in rows:
        line = "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=False)).rstrip()
        if len(row) > 2:
            output.text([line])
        else:
            output.error(line)
    output.text(summary(statuses))


def _row(status: NodeStatus) -> list[str]:
    """Return a node's address and columns, or its address and the error if the query failed."""
    if status.fields is None:
        return [status.node, Problem(status.reason or status.error or "", status.advice)]
    return [status.node, *(str(status.fields.get(column, "-")) for column in _COLUMNS)]
