"""CLIENT MEMBERS, with which a client follows the members (kvclient/discovery.py).

The node pushes each change, because a client that polls could miss the last one before its node is removed.
"""

from __future__ import annotations

from kvnode.config.members import Address
from kvnode.net.replies import RESP3
from kvnode.node.commands.host import Host, NodeHost
from kvnode.node.commands.sentinel import announced_address
from kvnode.node.pubsub.subscriptions import push
from kvnode.node.sessions.session import Session
from kvnode.reply import Reply
from kvnode.store.execution.spec import Command, command


@command(
    "CLIENT|MEMBERS",
    "session loading",
    "Return the cluster's identity and members, or null if they are not known yet. In RESP3, also push each change",
)
def client_members(host: Host, session: Session, args: Command) -> Reply:
    session.info.follows_members = True
    return _describe(host, session) if isinstance(host, NodeHost) else None


def announce_members(host: NodeHost) -> None:
    """Push the members if they have changed. The node calls this periodically."""
    sessions, raft = host.sessions, host.node.raft
    state = host.status.cluster_identity(), raft.memberships[0].seq, raft.membership, host.node.config.members
    if state == sessions.announced_members:
        return
    sessions.announced_members = state
    for session in sessions.clients.values():
        is_listening = session.info.follows_members and session.protocol == RESP3 and not session.is_ending
        if is_listening and (members := _describe(host, session)) is not None:
            data = push([b"members", members], RESP3)
            sessions.bytes_sent += len(data)
            host.node.turn.outputs.client_writes.append((session.id, data))


def _describe(host: NodeHost, session: Session) -> Reply:
    """`addr` and `laddr` are the ends of the connection, from which a client can tell that it is behind a proxy."""
    config, raft, identity = host.node.config, host.node.raft, host.status.cluster_identity()
    if not identity:
        return None
    return {
        "identity": identity,
        "node": config.id,
        "members": {each.id: str(announced_address(config, session, each)) for each in host.status.members()},
        "learner": raft.membership.learner,
        "removed": list(raft.memberships[0].removed),  # An uncommitted removal may be undone.
        "seq": raft.membership.seq,
        "committed_seq": raft.memberships[0].seq,
        "addr": session.info.address,
        "laddr": str(Address(session.info.local_host, config.me.client_port)),
    }
