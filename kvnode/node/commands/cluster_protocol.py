"""Answers Redis Cluster's topology commands, if `cluster_protocol` is on.

The cluster appears as one shard that owns all slots. Its master is the leader, and the other voters are its replicas.
No node ever redirects a client or checks a key's slot. A stale reply is safe, because a former leader forwards
commands.

As with SENTINEL, the commands that name the master wait for the result of an election. If this node then knows no
leader, they fail, so that the client asks the next node.
"""

from __future__ import annotations

from binascii import crc_hqx
from dataclasses import dataclass
from hashlib import sha256
from typing import Final

from kvnode import log_events, versions
from kvnode.config.members import Address, Member
from kvnode.node.commands.host import NodeHost
from kvnode.node.commands.sentinel import announced_address
from kvnode.node.monitoring.info import Topology
from kvnode.node.sessions.session import Session
from kvnode.reply import OK, CommandError, Reply, Verbatim
from kvnode.store.execution.arguments import printable
from kvnode.store.execution.spec import Command, command

SLOTS: Final = 16_384
DISABLED: Final = "ERR This instance has cluster support disabled"
"""Programs compare the whole text, and then use a plain client."""
HINT: Final = "for Redis Cluster clients, run `kvnode config set cluster_protocol yes`"
SHOW_HINT: Final = (b"ioredis", b"node-redis")
"""These libraries show the error of CLUSTER SLOTS to the user, and do not compare it."""


@dataclass(frozen=True, slots=True)
class ShardNode:
    """A member, as Redis Cluster's topology commands describe it."""

    member: Member
    id: str
    address: Address
    health: str  # "online", "loading" (reachable, but not serving) or "fail"


@command("CLUSTER|SLOTS", "session waits_for_election @none", "List the one slot range, with the leader first")
def slots(host: NodeHost, session: Session, args: Command) -> Reply:
    """Clients forget the nodes that are not listed. With a quorum of them, they know a member of the next quorum."""
    if not host.node.config.cluster_protocol and session.info.library.get(b"LIB-NAME", b"").startswith(SHOW_HINT):
        _log_hint(host, session)
        raise CommandError(f"{DISABLED}; {HINT}")
    topology, nodes = _shard(host, session)
    listed = [node for node in nodes if node.health == "online"]
    if len(listed) < topology.quorum:
        listed = [node for node in nodes if node.health != "fail"]
    described: list[Reply] = [[node.address.host, node.address.port, node.id, {}] for node in listed]
    return [[0, SLOTS - 1, *described]]


@command("CLUSTER|SHARDS", "session waits_for_election @none", "Describe the one shard and its members")
def shards(host: NodeHost, session: Session, args: Command) -> Reply:
    topology, nodes = _shard(host, session)
    described: list[Reply] = [
        {
            "id": node.id,
            "port": node.address.port,
            **({"tls-port": node.address.port} if host.node.config.tls_cert_file else {}),
            "ip": node.address.host,
            "endpoint": node.address.host,
            "role": "master" if node is nodes[0] else "replica",
            "replication-offset": topology.seqs.get(node.member.id, 0),
            "health": node.health,
        }
        for node in nodes
    ]
    return [{"slots": [0, SLOTS - 1], "nodes": described}]


@command("CLUSTER|NODES", "session waits_for_election @none", "Describe the members as text")
def nodes_(host: NodeHost, session: Session, args: Command) -> Reply:
    """A learner adds itself, because Lettuce and redis-cli need a line with `myself`."""
    topology, nodes = _shard(host, session)
    config = host.node.config
    if all(node.member.id != config.id for node in nodes):
        nodes.append(ShardNode(config.me, _id_of(config.id), announced_address(config, session, config.me), "loading"))
    return Verbatim("".join(f"{_line(host, topology, node, nodes[0])}\n" for node in nodes))


@command("CLUSTER|SLAVES node-id", "session waits_for_election", "Same as CLUSTER REPLICAS")
@command("CLUSTER|REPLICAS node-id", "session waits_for_election", "Describe the members other than the leader")
def replicas(host: NodeHost, session: Session, args: Command) -> Reply:
    topology, (master, *others) = _shard(host, session)
    wanted = printable(args[2])
    if any(node.id == wanted for node in others):
        raise CommandError("ERR The specified node is not a master")
    if master.id != wanted:
        raise CommandError(f"ERR Unknown node {wanted}")
    return [_line(host, topology, node, master) for node in others]


@command("CLUSTER|INFO", "session waits_for_election @none", "Report whether this node knows a leader, as text")
def info(host: NodeHost, session: Session, args: Command) -> Reply:
    _check_enabled(host)
    topology = host.topology()
    fields = {
        "state": "ok" if topology.master else "fail",
        "slots_assigned": SLOTS,
        "slots_ok": SLOTS if topology.master else 0,
        "slots_pfail": 0,
        "slots_fail": 0 if topology.master else SLOTS,
        "known_nodes": len(topology.voters),
        "size": 1,
        "current_epoch": topology.term,
        "my_epoch": topology.term,
    }
    return Verbatim("".join(f"cluster_{name}:{value}\r\n" for name, value in fields.items()))


@command("CLUSTER|MYID", "session @none", "Return this node's ID in the replies of CLUSTER")
def myid(host: NodeHost, session: Session, args: Command) -> Reply:
    _check_enabled(host)
    return _id_of(host.node.config.id)


@command("CLUSTER|MYSHARDID", "session @none", "Return the ID of the one shard")
def myshardid(host: NodeHost, session: Session, args: Command) -> Reply:
    _check_enabled(host)
    return _id_of("")


@command("CLUSTER|KEYSLOT name", "session @none", "Return the hash slot that Redis Cluster gives a key")
def keyslot(host: NodeHost, session: Session, args: Command) -> Reply:
    _check_enabled(host)
    host.store.limits.check(args[2], b"")
    tag, brace, _ = args[2].partition(b"{")[2].partition(b"}")
    return crc_hqx(tag if tag and brace else args[2], 0) % SLOTS


@command("ASKING", "session fast @connection", "Accepted for compatibility, but has no effect")
def asking(host: NodeHost, session: Session, args: Command) -> Reply:
    _check_enabled(host)
    return OK


def _check_enabled(host: NodeHost) -> None:
    if not host.node.config.cluster_protocol:
        raise CommandError(DISABLED)


def _log_hint(host: NodeHost, session: Session) -> None:
    """Once is enough, because some plain clients ask on every connection."""
    if not host.has_logged_cluster_hint:
        host.has_logged_cluster_hint = True
        host.node.turn.log_event("info", log_events.CLUSTER_PROTOCOL_OFF, client=session.info.address, hint=HINT)


def _shard(host: NodeHost, session: Session) -> tuple[Topology, list[ShardNode]]:
    """Return the leader, and then the other voters. Raises CommandError.

    Safety: No client is sent to an older release, which would obey its READONLY."""
    config, topology = host.node.config, host.topology()
    if not config.cluster_protocol:
        _log_hint(host, session)
        raise CommandError(DISABLED)
    if older := host.version.members_below(versions.CLUSTER_CONFIG):
        raise CommandError(f"CLUSTERDOWN cluster_protocol needs an upgrade of {', '.join(older)}; see `kvnode status`")
    if (leader := topology.master) is None:
        raise CommandError(f"CLUSTERDOWN {config.id} knows no leader that has a quorum; ask another node or retry")
    health = dict.fromkeys(topology.reachable, "loading") | dict.fromkeys([leader.id, *topology.serving], "online")
    return topology, [
        ShardNode(member, _id_of(member.id), announced_address(config, session, member), health.get(member.id, "fail"))
        for member in (leader, *[voter for voter in topology.voters if voter.id != leader.id])
    ]


def _id_of(member_id: str) -> str:
    """Clients expect 40 hexadecimal digits."""
    return sha256(member_id.encode()).hexdigest()[:40]


def _line(host: NodeHost, topology: Topology, node: ShardNode, master: ShardNode) -> str:
    """Return a line of CLUSTER NODES. As in Redis, an IPv6 address has no brackets."""
    start = f"{node.id} {node.address.host}:{node.address.port}@{node.member.peer_port} "
    start += "myself," if node.member.id == host.node.config.id else ""
    if node is master:
        return f"{start}master - 0 0 {topology.term} connected 0-{SLOTS - 1}"
    flags, link = ("slave,fail", "disconnected") if node.health == "fail" else ("slave", "connected")
    return f"{start}{flags} {master.id} 0 0 {topology.term} {link}"
