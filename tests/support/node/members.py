"""Puts a small cluster into the intermediate states of a change of members."""

from __future__ import annotations

from typing import Any

from kvnode import versions
from kvnode.config.members import MEMBER_URI
from kvnode.net.frames import frame, unpack
from kvnode.node import events as ev
from kvnode.node.peers import wire
from tests.support.small_cluster import Client, Cluster, led_by


def voters(cluster: Cluster, at: str) -> str:
    return "".join(cluster[at].raft.membership.voters)


def restart(cluster: Cluster, member: str, *, wiped: bool = False, knows: str = "", join: str | None = None) -> None:
    """Crash a node and start it again. `knows` and `join` replace its member list and its `join` setting."""
    host = cluster.hosts[member]
    host.crash()
    if wiped:
        cluster.wipe(member)
    if knows:
        host.members = tuple(map(cluster.member, knows))
    if join is not None:
        host.join = join
    cluster.start(member)


def with_learner(ids: str = "ABC", learner: str = "D", **settings: Any) -> Cluster:
    """Return a cluster led by A whose learner has the right to vote. Its version limit prevents the promotion."""
    cluster = led_by("A", ids, **settings)
    assert cluster.ask_to_add(learner) == b"OK"
    cluster.start_joiner(learner, cluster_version_max=versions.MEMBERSHIP - 1)
    cluster.run_until(lambda: cluster["A"].raft.leading.progress[learner].may_vote)
    return cluster


def begin(cluster: Cluster, at: str, request: str) -> Client:
    """Send a request, and give the leader time to log it. No election timeout passes."""
    client = cluster.client(at).send(request)
    cluster.run(120)
    return client


def handshake(cluster, sender, *, at="A", certificate="", **changes):
    """Open a records connection to a node. Return the link's id, and "welcome" or the reason for the refusal."""
    host, ours = cluster.hosts[at], cluster["A"].compatibility
    last = {"identity": ours.identity, "address": f"{sender}=elsewhere:4000"} | changes
    newest = versions.SUPPORTED
    hello = [wire.MAGIC, wire.VERSION, cluster.cluster_id, sender, at, wire.RECORDS, None, None, newest, None]
    link_id = host.next_id()
    host.post(ev.LINK_ACCEPTED, link_id, "elsewhere:1", (MEMBER_URI + certificate,) if certificate else None)
    host.post(ev.LINK_BYTES, link_id, frame([*hello, newest, ours.origin, "run", *last.values()]))
    host.turn()
    if host.why_stopped:
        return link_id, host.why_stopped
    answer = unpack(dict(host.outputs.link_writes)[link_id][4:])
    return link_id, answer[1] if answer[0] == "refused" else answer[0]


def between(some: str, others: str) -> str:
    """Return the links between two groups of nodes, for `hold` and `partition`."""
    return " ".join(f"{one}-{other}" for one in some for other in others)


def hold_records(cluster: Cluster, leader: str, followers: str) -> None:
    """Delay the leader's records, but not its heartbeats."""
    for follower in followers:
        cluster.hold_link(cluster.links[leader, follower, wire.DATA])
