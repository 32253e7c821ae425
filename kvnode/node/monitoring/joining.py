"""Explains why a node that was started with `join` finds no leader."""

from __future__ import annotations

from kvnode import versions
from kvnode.config.config import Config
from kvnode.log.identity import is_restored_at
from kvnode.node.peers.links import NOT_A_MEMBER
from kvnode.node.peers.peers import Peers


def may_be_new_cluster(peers: Peers) -> bool:
    """Whether neither this node nor any that it has reached shows that the cluster was founded."""
    if peers.raft.term or peers.links.compatibility.origin:
        return False
    return all(link.info.supported >= versions.ORIGINS and not link.info.origin for link in peers.links.dialed.values())


def is_restored_with_join(config: Config, peers: Peers) -> bool:
    """Whether `join` keeps this node from founding the cluster for which it was restored."""
    raft, origin = peers.raft, peers.links.compatibility.origin
    return bool(config.join) and not raft.may_vote and is_restored_at(origin, raft.index.last_seq, raft.term)


def why_not_joined(config: Config, peers: Peers) -> str:
    """Return the cause and what to do, or "" if the usual explanations for a member apply.

    The data directory records `join`, so an empty one must be deleted for a corrected setting to take effect."""
    raft, links, others = peers.raft, peers.links, peers.contacts.peers
    me, reached = raft.id, ", ".join(peer for peer in others if peer in raft.links)
    if is_restored_with_join(config, peers):
        return (
            f"{me} was restored and has the setting join, so it waits for a running cluster: if the restored cluster "
            f"has never had a leader, start {me} once without join"
        )
    if raft.index.last_seq and me in raft.members:
        return ""
    if refusing := ", ".join(peer for peer in others if NOT_A_MEMBER in links.why_refused(peer)):
        return f"{me} is not a member according to {refusing}: add it with `kvnode member add {config.me}`"
    if links.unlisted and not reached:
        return (
            f"the cluster setting of {me} lists no running member, but {links.unlisted} has tried to connect: if that "
            f"node belongs to this cluster, add it to the setting and restart {me}"
        )
    text = f"{me} is waiting to join cluster {links.cluster_id}, but "
    differing = ", ".join(peer for peer in others if links.differs(peer))
    if differing and not reached and not raft.index.last_seq:
        text += (
            f"the cluster id is different on {differing}: set join to the cluster_id in their INFO raft, delete the "
            f"empty data directory of {me} and restart it"
        )
    elif reached:
        text += f"no leader has contacted it: check that {me} was added, and run `kvnode status` on {reached}"
    elif others:
        text += f"cannot reach {', '.join(others)}: list a running member in its cluster setting, "
        text += "or check the network and TLS"
    else:
        text += "its cluster setting lists no other member: add a running member to it"
    if not may_be_new_cluster(peers):
        return text
    return (
        f"{text}. A node with join never founds a cluster: only if this cluster has never run, delete the empty data "
        f"directory of {me} and start it once without join"
    )
