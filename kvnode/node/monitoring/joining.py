"""Explains why a node that was restored, or started with `join`, finds no leader."""

from __future__ import annotations

from kvnode import versions
from kvnode.config.config import Config
from kvnode.log.identity import EMPTY_ORIGIN, is_restored_at
from kvnode.node.cluster.voter_admission import VoterAdmission
from kvnode.node.peers.links import NOT_A_MEMBER
from kvnode.node.peers.peers import Peers


def may_be_new_cluster(peers: Peers) -> bool:
    """Whether neither this node nor any that it has reached shows that the cluster was founded."""
    if peers.raft.term or peers.links.compatibility.origin or _knows_identity(peers):
        return False
    return all(link.info.supported >= versions.ORIGINS and not link.info.origin for link in peers.links.dialed.values())


def _knows_identity(peers: Peers) -> bool:
    """An identity shows that the cluster has had a leader since it was founded or restored."""
    return bool(peers.links.compatibility.identity) or any(link.info.identity for link in peers.links.dialed.values())


def _drop_join(member: str) -> str:
    return f"delete the empty data directory of {member} and start it once without join"


def why_restore_waits(peers: Peers, admission: VoterAdmission) -> str:
    """Return which members keep this restored node from founding its cluster and what to do, or ""."""
    raft, links, missing = peers.raft, peers.links, admission.missing()
    if raft.may_vote or not is_restored_at(links.compatibility.origin, raft.index.last_seq, raft.term):
        return ""
    text = f"{raft.id} was restored and is a non-voter"
    if not admission.is_newly_restored():
        empty = ", ".join(sorted({link.peer for link in links.dialed.values() if not link.info.origin}))
        if not empty or _knows_identity(peers):
            return ""
        return f"{text} while an empty member has run with join: follow the advice of {empty}"
    if missing and links.compatibility.identity:  # Only cluster.restore gives a node an identity this early.
        return (
            f"{text} until it gets a reply from {', '.join(missing)}: run `kvnode restore` with cluster.restore there, "
            "and start it. If a member is gone for good before the first election, prepare the restore again without it"
        )
    differing = [peer for peer in missing if links.differs(peer)]
    if not missing or len(raft.membership.voters) - len(differing) < raft.quorum:  # This node may be the wrong one.
        return ""
    if differing:
        return (
            f"{text}, and the cluster id is different on {', '.join(differing)}: move the data directory there away, "
            f"and start with the cluster and cluster_name of {raft.id}, without join"
        )
    return (
        f"{text} until it gets a reply from {', '.join(missing)}: start all members. Before the first election, at "
        f"least {raft.quorum} must be restored, and the rest may be empty. If one is gone for good by then, restore "
        "all the others and start them with --gone-members ID; any writes that only that member has are then lost"
    )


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
        return (
            f"{text}the cluster id is different on {differing}. If their cluster is new or restored and has had no "
            f"leader since, copy their cluster and cluster_name, {_drop_join(me)}. Otherwise set join to the "
            f"cluster_id in their INFO raft, delete the empty data directory of {me} and restart it"
        )
    is_restored = any(link.info.origin not in ("", EMPTY_ORIGIN) for link in links.dialed.values())
    if is_restored and not (raft.term or _knows_identity(peers)):
        return f"{text}that cluster was restored: if it has had no leader since, {_drop_join(me)}"
    if reached and differing:
        text += f"the cluster id is different on {differing}: check join, and follow the advice of {differing}"
    elif reached:
        text += f"no leader has contacted it: check that {me} was added, and run `kvnode status` on {reached}"
        if away := ", ".join(peer for peer in others if peer not in raft.links):
            text += f". It cannot reach {away}: start any nodes that are down"
    elif others:
        text += f"cannot reach {', '.join(others)}: list a running member in its cluster setting, "
        text += "or check the network and TLS"
    else:
        text += "its cluster setting lists no other member: add a running member to it"
    if not may_be_new_cluster(peers):
        return text
    return f"{text}. A node with join never founds a cluster: only if this cluster has never run, {_drop_join(me)}"
