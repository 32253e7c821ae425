"""Answers the Redis Sentinel protocol, so that clients can find the leader through any node.

Each node acts as a Sentinel that monitors one master, the leader. The other voters are its replicas, and all voters
are Sentinels. A learner is left out. Replies come from the node's own knowledge. A stale reply is safe, because a
former leader forwards commands.

During an election, the commands that name the master wait for the result, because redis-py fails if no Sentinel names
one. If a node has no quorum or the election takes too long, each command does what makes clients ask the next node.
"""

from __future__ import annotations

from functools import partial
from ipaddress import ip_address
from typing import Final

from kvnode.config.config import Config, Member
from kvnode.config.members import Address
from kvnode.node.commands.host import Host, NodeHost
from kvnode.node.monitoring.info import Fields, Topology
from kvnode.node.sessions.session import Session
from kvnode.reply import CommandError, NullArray, Reply, Status
from kvnode.store.execution.spec import Command, CommandSpec, command

REPLICA_PRIORITY: Final = 100
"""Redis's default. All members are equally eligible to become the leader."""
SWITCH_EVENTS: Final = {
    b"+switch-master": "{name} {old.host} {old.port} {new.host} {new.port}",
    b"+slave": "slave {old} {old.host} {old.port} @ {name} {new.host} {new.port}",
}


def check_service_name(host: Host, name: bytes) -> None:
    """Raise Redis's error unless `name` is this cluster's service name."""
    if not _is_service_name(host, name):
        raise CommandError("ERR No such master with that name")


def _is_service_name(host: Host, name: bytes) -> bool:
    return name == host.context().config.sentinel_service_name.encode()


def turns_away(host: Host, session: Session, spec: CommandSpec, args: Command) -> bool:
    """Whether to close the connection in place of a reply, because this node can name no leader.

    No reply to GET-MASTER-ADDR-BY-NAME makes every client ask the next node: Predis gives up after a null, and redis-rb
    4 after an error. The Sentinel port closes at any command, because Lettuce moves on only if its handshake fails, and
    redis-rs accepts an empty list as the answer."""
    asks_for_address = spec.name == "SENTINEL|GET-MASTER-ADDR-BY-NAME" and _is_service_name(host, args[2])
    if not (asks_for_address or session.info.is_sentinel) or session.wants_errors or host.topology().master is not None:
        return False
    return spec.waits_for_election or not host.expects_leader()


# SENTINEL is @admin in Redis. Here it shares the data port, where applications use it to find the leader.
@command(
    "SENTINEL|GET-MASTER-ADDR-BY-NAME name",
    "session loading waits_for_election @connection",
    "Return the leader's host and port, or close the connection if this node knows no leader",
)
def get_master_addr_by_name(host: Host, session: Session, args: Command) -> Reply:
    leader = host.topology().master
    if leader is None or not _is_service_name(host, args[2]):
        return NullArray()
    return [str(part) for part in announced_address(host.context().config, session, leader)]


@command(
    "SENTINEL|MASTERS",
    "session loading waits_for_election @connection",
    "Describe the leader in a list, which is empty if there is none",
)
def masters(host: Host, session: Session, args: Command) -> Reply:
    """An error would stop redis-py from asking the next node."""
    topology = host.topology()
    return [_describe_master(host.context().config, session, topology, topology.master)] if topology.master else []


@command(
    "SENTINEL|MASTER name",
    "session loading waits_for_election @connection",
    "Describe the leader, or fail if this node knows none",
)
def master(host: Host, session: Session, args: Command) -> Reply:
    """Redis would flag the last master as down, but node-redis asks the next node only after an error."""
    check_service_name(host, args[2])
    config, topology = host.context().config, host.topology()
    if topology.master is None:
        raise CommandError(f"CLUSTERDOWN {config.id} knows no leader that has a quorum; ask another node or retry")
    return _describe_master(config, session, topology, topology.master)


@command("SENTINEL|SLAVES name", "session loading @connection", "Same as SENTINEL REPLICAS")
@command("SENTINEL|REPLICAS name", "session loading @connection", "Describe the members other than the leader")
def replicas(host: Host, session: Session, args: Command) -> Reply:
    check_service_name(host, args[2])
    config, topology = host.context().config, host.topology()
    leader = topology.master
    replies: list[Reply] = []
    for member in _replicas(config, topology):
        is_up = member.id in topology.serving
        fields = {
            **_instance(config, session, member, "slave", is_up=is_up),
            "role-reported": "slave",
            "master-link-status": "ok" if leader and is_up else "err",
            "master-host": announced_address(config, session, leader).host if leader else "?",
            "master-port": leader.client_port if leader else 0,
            "slave-priority": REPLICA_PRIORITY,
            "slave-repl-offset": topology.seqs.get(member.id, 0),
            "replica-announced": 1,
        }
        replies.append(_as_map(fields))
    return replies


@command("SENTINEL|SENTINELS name", "session loading @connection", "Describe the members other than this node")
def sentinels(host: Host, session: Session, args: Command) -> Reply:
    check_service_name(host, args[2])
    config, topology = host.context().config, host.topology()
    peers = _other_sentinels(config, topology)
    return [
        _as_map(_instance(config, session, peer, "sentinel", is_up=peer.id in topology.reachable)) for peer in peers
    ]


@command(
    "SENTINEL|CKQUORUM name", "session loading @connection", "Check that this node can reach a quorum of the members"
)
def ckquorum(host: Host, session: Session, args: Command) -> Reply:
    check_service_name(host, args[2])
    topology = host.topology()
    usable = f"{len(topology.reachable)} usable Sentinels."
    if len(topology.reachable) < topology.quorum:
        raise CommandError(f"NOQUORUM {usable} A quorum is {topology.quorum} of {len(topology.voters)} members")
    return Status(f"OK {usable} Quorum and failover authorization can be reached")


@command("SENTINEL|MYID", "session loading @connection", "Return this node's member ID")
def myid(host: Host, session: Session, args: Command) -> Reply:
    return host.context().config.id


def announce_switch(host: NodeHost, old: Member, new: Member) -> None:
    """Send Sentinel's events for a new leader to this node's subscribers. node-redis reacts only to the second."""
    config = host.node.config

    def message_for(template: str, session: Session) -> bytes:
        before, after = (announced_address(config, session, member) for member in (old, new))
        return template.format(name=config.sentinel_service_name, old=before, new=after).encode()

    for channel, template in SWITCH_EVENTS.items():
        host.subscriptions.announce(channel, partial(message_for, template))


def announce_voters(host: NodeHost, old: tuple[Member, ...], new: tuple[Member, ...], leader: Member) -> None:
    """Send Sentinel's events for added and removed voters, so that subscribers ask for the addresses again."""
    config = host.node.config

    def message_for(member: Member, role: str, session: Session) -> bytes:
        instance = "{name} {ip} {port}".format_map(_instance(config, session, member, role, is_up=True))
        master = announced_address(config, session, leader)
        return f"{role} {instance} @ {config.sentinel_service_name} {master.host} {master.port}".encode()

    changed = {member.id for member in old} ^ {member.id for member in new}
    for member in [member for member in old + new if member.id in changed]:
        for role in ("sentinel",) if config.report_as_master else ("slave", "sentinel"):
            channel = f"+{role}" if member in new else "+sdown"
            host.subscriptions.announce(channel.encode(), partial(message_for, member, role))


def info_fields(host: Host, session: Session) -> Fields:
    """Yield the Sentinel section of INFO."""
    config, topology = host.context().config, host.topology()
    leader = topology.master
    yield "sentinel_masters", int(leader is not None)
    yield "sentinel_tilt", 0
    if leader is not None:
        ip, port = announced_address(config, session, leader)
        counts = f"slaves={len(_replicas(config, topology))},sentinels={len(topology.voters)}"
        yield "master0", f"name={config.sentinel_service_name},status=ok,address={ip}:{port},{counts}"


def port_sections(host: Host, session: Session) -> dict[str, Fields]:
    """Return the sections of INFO on the Sentinel port."""
    config, sections = host.context().config, host.sections(set())
    own = {"redis_mode": "sentinel", "tcp_port": config.me.client_port + config.sentinel_port_offset}
    return {
        "Server": (dict(sections["Server"]) | own).items(),
        "Clients": sections["Clients"],
        "CPU": sections["CPU"],
        "Sentinel": info_fields(host, session),
    }


def _replicas(config: Config, topology: Topology) -> list[Member]:
    """Clients reject a replica that reports itself as master. If none is listed, most read from the master."""
    return [] if config.report_as_master else [member for member in topology.voters if member != topology.master]


def _other_sentinels(config: Config, topology: Topology) -> list[Member]:
    return [member for member in topology.voters if member.id != config.id]


def _describe_master(config: Config, session: Session, topology: Topology, leader: Member) -> Reply:
    """As in Redis, the counts include members that are down."""
    fields = {
        **_instance(config, session, leader, "master", is_up=True),
        "role-reported": "master",
        "config-epoch": topology.term,
        "num-slaves": len(_replicas(config, topology)),
        "num-other-sentinels": len(_other_sentinels(config, topology)),
        "quorum": topology.quorum,
    }
    return _as_map(fields)


def _instance(config: Config, session: Session, member: Member, role: str, *, is_up: bool) -> dict[str, object]:
    """Return the fields that masters, replicas and Sentinels have in common."""
    address = announced_address(config, session, member)
    return {
        "name": {"master": config.sentinel_service_name, "slave": address, "sentinel": member.id}[role],
        "ip": address.host,
        "port": address.port + (config.sentinel_port_offset if role == "sentinel" and session.info.is_sentinel else 0),
        "runid": member.id,
        "flags": role if is_up else f"s_down,{role},disconnected",
        "down-after-milliseconds": config.election_timeout_ms,
    }


def announced_address(config: Config, session: Session, member: Member) -> Address:
    """Return the member's client address from the member list. A hostname is left for the client to resolve.

    A client cannot connect to a wildcard such as 0.0.0.0, so it gets the host at which this node reaches the member. If
    the member is on this machine, that is the address that the client has connected to."""
    host = member.host
    if _is_wildcard(host):
        is_local = member.id == config.id or _is_wildcard(member.peer_host)
        host = (session.info.local_host or host) if is_local else member.peer_host
    return Address(host, member.client_port)


def _is_wildcard(host: str) -> bool:
    try:
        return ip_address(host).is_unspecified
    except ValueError:
        return False


def _as_map(fields: dict[str, object]) -> Reply:
    """Sentinel sends numbers as strings too."""
    return {name: str(value) for name, value in fields.items()}
