"""Finds *strangers*: nodes that answer at a cluster's addresses, but belong to another cluster.

The `strangers_to` functions take the nodes by address, and return the reason for each stranger by address.
"""

from __future__ import annotations

from collections.abc import Mapping

from kvclient.cluster.node_info import NO_INFO, NodeInfo, Roster
from kvclient.identity import wrong_cluster


def breaks_pin(node: NodeInfo, pinned: str) -> bool:
    """Whether a node has another identity. A member may lack one only until it votes and has a leader."""
    if node.cluster_identity:
        return pinned not in ("", node.cluster_identity)
    return bool(pinned and node.leader and node.may_vote)


def why_foreign(node: NodeInfo, roster: Roster) -> str:
    """Return what shows that a node is not of the roster's cluster, or "". A new or old node may lack the fields."""
    for name, found, expected in (
        ("cluster_identity", node.cluster_identity, roster.cluster_identity),
        ("cluster_id", node.cluster_id, roster.cluster_id),
    ):
        if found and expected and found != expected:
            return f"belongs to another cluster: its {name} is {found}, not {expected}"
    return ""


def strangers_to_pin(nodes: Mapping[str, NodeInfo], pinned: str) -> dict[str, str]:
    return {at: wrong_cluster(node.cluster_identity, pinned) for at, node in nodes.items() if breaks_pin(node, pinned)}


def strangers_to_first(nodes: Mapping[str, NodeInfo]) -> dict[str, str]:
    """Take the first node with an identity for a member of the intended cluster."""
    found = {at: node.cluster_identity for at, node in nodes.items() if node.cluster_identity}
    first, identity = next(iter(found.items()), ("", ""))
    return {at: wrong_cluster(other, identity, first) for at, other in found.items() if other != identity}


def strangers_to_majority(nodes: Mapping[str, NodeInfo]) -> dict[str, str]:
    """Take the cluster that lists the most of these addresses for the intended one, or else the largest."""
    identities = [node.cluster_identity for node in nodes.values()]

    def rank(node: NodeInfo) -> tuple[int, int, bool]:
        listed = nodes.keys() & node.roster.addresses.values()
        return len(listed), identities.count(node.cluster_identity), node.claims_to_lead

    ranked = dict(sorted(nodes.items(), key=lambda item: rank(item[1]), reverse=True))
    at, main = next(iter(ranked.items()), ("", NO_INFO))
    return strangers_to_first(ranked) | {
        address: wrong_cluster(node.cluster_identity, main.cluster_identity, at)
        for address, node in nodes.items()
        if _is_stranger(node, main)
    }


def _is_stranger(node: NodeInfo, main: NodeInfo) -> bool:
    """Without identities, a node is a stranger if `main` has no contact with it and it lists only other peers."""
    if node.cluster_identity and main.cluster_identity:
        return node.cluster_identity != main.cluster_identity
    peers = {address for id, address in node.roster.addresses.items() if id != node.node}
    return len(peers) > 1 and peers.isdisjoint(main.roster.addresses.values()) and main.misses(node.node)


def describe_strangers(reasons: Mapping[str, str]) -> str:
    """Join the reasons into one message. The addresses of one cluster are listed together."""
    groups = {why: [at for at in reasons if reasons[at] == why] for why in reasons.values()}
    return ". ".join(f"{', '.join(addresses)}: {why}" for why, addresses in groups.items())
