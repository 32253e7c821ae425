"""The explanations and warnings of `kvclient status`. kvnode/diagnosis adds those of `kvnode status`."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from kvclient.cluster.node_info import NO_INFO, NodeInfo
from kvclient.cluster.view import ClusterView
from kvclient.redelivery import ADVICE, DEFAULTS, named

LIMIT_TOLERANCE = 0.05
"""With maxmemory = "auto", equal machines get slightly different limits."""
EQUALIZE = "Set one value with `kvnode config set`."


def common_warnings(view: ClusterView) -> list[str]:
    members, main = view.nodes, view.main
    conflicts = main.incompatible_members if main.leader else None
    lines = [f"Incompatible members: {conflicts}"] if conflicts else []
    for node in members:
        if needed := node.disk_bytes_needed:
            lines.append(f"{node.node} needs {size(needed)} more disk space.")
    return lines + _differing_limits(members) + queue_warnings(members)


def _differing_limits(members: Sequence[NodeInfo]) -> list[str]:
    """Return a warning if a failover could change `maxmemory`."""
    limits = {node.node: node.maxmemory_bytes for node in members}
    if not limits or min(limits.values()) >= (1 - LIMIT_TOLERANCE) * max(limits.values()):
        return []
    each = ", ".join(f"{node} {size(limit) if limit else 'none'}" for node, limit in limits.items())
    return [f"maxmemory differs between members, and only the leader's applies: {each}. {EQUALIZE}"]


def queue_warnings(members: Sequence[NodeInfo]) -> list[str]:
    """Name the unprotected keys, and the settings by which a job's protection depends on its worker's node."""
    lines = []
    is_upgrading = len({node.kvnode_version for node in members}) > 1
    advice = "Releases can have different defaults." if is_upgrading else EQUALIZE
    for setting in DEFAULTS:
        patterns = {node.node: str(node.fields[setting]) for node in members if setting in node.fields}
        if len(set(patterns.values())) > 1:
            each = ", ".join(f"{node} '{text}'" for node, text in patterns.items())
            lines.append(
                f"{setting} differs between members, and each applies its own to its clients: {each}. {advice}"
            )
    if keys := sorted({key for node in members for key in node.unprotected_queues.split()}):
        lines.append(f"A node's crash can lose an element that a client pops from {named(keys)}. {ADVICE}.")
    return lines


def size(count: int) -> str:
    return f"{count / 2**20:,.1f} MiB" if count >= 2**20 else f"{-(-count // 1024)} KiB"


def why_no_leader(members: Sequence[NodeInfo], *, has_leader: bool) -> list[str]:
    """Return the reasons why members have no leader. No single member can tell that too few voters remain."""
    if has_leader:  # `common_warnings` has the leader's report of incompatible members.
        members = [node for node in members if not node.incompatible_members]
    non_voters = [node for node in members if node.state == "no vote" and not node.leader]
    non_voters = [node for node in non_voters if not node.newly_restored]  # These need no leader.
    has_data = any(node.last_seq for node in members)  # All members of a new cluster start as non-voters.
    # An election needs the voters of the last change, even if that is not committed.
    latest = max([*non_voters, *members], key=lambda node: node.members_seq, default=NO_INFO)
    voters = latest.voters or latest.roster.addresses
    non_voters = [node for node in non_voters if node.node in voters]
    lacks_voters = non_voters and 2 * len(non_voters) >= len(voters)
    if lacks_voters and has_data and not has_leader:
        return [_lost_quorum(members, non_voters, voters)]
    reasons = [node.why_no_leader for node in members if node.why_no_leader]
    followed = {node.leader for node in members if node.leader}
    busy = busy_leaders(members)
    reasons += [
        f"The leader {name} is running a long {kind}, and other commands wait for it. To stop it and roll it back, "
        f"send {kind.upper()} KILL to any node, for example with `kvclient raw {kind.upper()} KILL`."
        for name, kind in busy.items()
    ]
    if not has_leader:
        silent = sorted(followed - {node.node for node in members} - busy.keys())
        reasons += [f"{name} still has followers but did not answer. It may be running a script." for name in silent]
    return list(dict.fromkeys(reasons))


def busy_leaders(members: Sequence[NodeInfo]) -> dict[str, str]:
    """Return "script" or "function" by id for a leader that did not answer, if its followers know that it runs one."""
    answered = {node.node for node in members}
    return {
        node.leader: node.leader_running
        for node in members
        if node.leader_running and node.leader and node.leader not in answered
    }


def _lost_quorum(members: Sequence[NodeInfo], non_voters: Sequence[NodeInfo], voters: Iterable[str]) -> str:
    names = ", ".join(node.node for node in non_voters)
    if all(node.origin.startswith(f"seq {node.last_seq} ") for node in members if node.last_seq):
        return (
            f"A restore is unfinished, because {names} started without its data. Next, stop, restore and start {names}."
        )
    their_seq = max(node.last_seq for node in non_voters)
    newer = ", ".join(f"{node.node} (last seq {node.last_seq})" for node in members if node.last_seq > their_seq)
    where = f" Newer data is on {newer}." if newer else ""
    survivors = ",".join(sorted({node.node for node in members} & {*voters}))
    return (
        f"Quorum is lost permanently: too few voters remain without {names}.{where} Recover with "
        f"`kvnode restore --survivors {survivors}`, adding any stopped member that still has its disk. You can also "
        "restore from all their data directories, not from a backup, which lacks later writes."
    )
