"""Chooses the node to back up, and decides whether the backup will have every acknowledged write.

A node has them all once it has answered a linearizable read. If the cluster has no leader, the backup takes one node's
log as it is, and the operator is told. Only voters supply a backup, but any node can name them.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from kvclient import KVError
from kvclient.cluster.node_info import NodeInfo
from kvclient.cluster.view import Answer
from kvclient.requests import command, dbsize
from kvnode.admin.cluster.connector import Connector, explain
from kvnode.admin.cluster.survey import members_of, survey
from kvnode.admin.errors import Denied, NoAnswer, OtherCluster, Refusal
from kvnode.admin.fetching.client_port import ClientPortTransport
from kvnode.admin.fetching.errors import (
    FetchError,
    HandshakeRefused,
)
from kvnode.admin.fetching.fetcher import LogFetcher, Transport
from kvnode.admin.fetching.peer_port import PeerPortTransport
from kvnode.admin.reporter import Reporter
from kvnode.config.config import parse_address
from kvnode.config.members import Address
from kvnode.log.identity import cluster_id
from kvnode.log.mark import RecordEnd

REQUEST_TIMEOUT_S = 5.0
CERTIFICATE = "a backup or member certificate"
CLIENT_PORT_ADVICE = "From release 0.5.0 on, an admin or a user with +backup needs only the client port"
TRIES = 3
"""The number of attempts if a running node restarts or changes its term during a read."""


@dataclass(frozen=True, slots=True)
class BackupPlan:
    """Where a backup comes from, and where it ends. `fetch_backup` explains the last four fields."""

    fetcher: LogFetcher[Transport]
    """It starts at the chosen node, and has the other members that may stand in for it."""
    node_id: str
    connector: Connector
    uses_client_port: bool
    cluster_id: str
    target: RecordEnd
    is_committed: bool
    has_all: bool
    restorable_seq: int


def choose_among(connector: Connector, addresses: Sequence[Address], reporter: Reporter) -> BackupPlan:
    """Choose the node through the first of `addresses` that can provide a backup. Raises Refusal."""
    problems = []
    for address in addresses:
        try:
            return choose_node(connector, address, addresses, reporter)
        except OtherCluster:
            raise
        except Refusal as error:
            problems.append(str(error))
    raise Refusal("\nkvnode: ".join(dict.fromkeys(problems)))


def choose_node(connector: Connector, address: Address, given: Sequence[Address], reporter: Reporter) -> BackupPlan:
    """Choose the node to back up: the one at `address`, or another member if only that one is an up-to-date voter.

    The `given` addresses are preferred in their order, and help to find the members if that node's list is out of date.
    """
    name = str(address)
    try:
        info, warning = info_after_read(connector, name)
        cluster = _cluster_id(connector, name, info)
    except (NoAnswer, KVError) as error:
        _refuse_peer_port(connector, address)
        raise Refusal(f"{name}: {explain(error) if isinstance(error, KVError) else error}") from None
    if not info.is_ready:
        raise Refusal(f"{name} is not ready ({info.state or 'starting'}); wait or use another member")
    if info.checkpoint_seq is None:
        version = info.kvnode_version or "an earlier version"
        raise Refusal(f"{name} runs kvnode {version}, which cannot serve backups; back up its data directory")
    is_voter = _is_voter(info)
    if warning or not is_voter:
        for other, seen in _other_nodes(connector, address, given, info, cluster):
            # Safety: a member is not sent the entry that removes it, so only the others know.
            is_voter = is_voter and info.node not in seen.removed_members
            if serving := _info_if_serving(connector, other, seen, cluster):
                if is_voter:
                    reporter.note(f"{name} cannot confirm that it is up to date, so the backup comes from {other}")
                address, info, warning, is_voter = other, serving, "", True
                break
    if not is_voter:
        raise Refusal(
            f"{name} is a learner or a removed member, and no voter confirms that it is up to date; "
            "use a voter's address or try again later"
        )
    if warning and info.leader not in ("", info.node):
        raise Refusal(
            f"{name} cannot confirm that it is up to date, and no other member responds; "
            f"use the leader ({info.leader}) or try again later"
        )
    if warning and len(given) > 1 and not info.durable_seq:
        raise Refusal(f"{name} has an empty log and no leader")  # The caller tries the next address.
    if warning:
        reporter.note(warning)
    return _plan_fetch(connector, address, info, cluster, reporter, is_committed=not warning)


def _peer_tls(connector: Connector, address: Address, info: NodeInfo, reporter: Reporter) -> ssl.SSLContext | None:
    """Return the TLS context for the peer ports. Raises Refusal if the node needs a certificate that was not given."""
    if not connector.has_certificate and info.tls_peers == "required":
        advice = connector.certificate_advice(CERTIFICATE)
        raise Refusal(f"the peer port of {address} requires TLS. {advice}. {CLIENT_PORT_ADVICE}")
    return connector.peer_context(reporter)


def _plan_fetch(
    connector: Connector, address: Address, info: NodeInfo, cluster: str, reporter: Reporter, *, is_committed: bool
) -> BackupPlan:
    """Use a node's INFO to decide where the backup ends and which members may supply it."""
    voters = [each for each in members_of(info.roster) if each.id in info.roster.voters and each.id != info.node]
    connect: Callable[[Address], Transport]
    if info.backup_allowed:
        connect = partial(ClientPortTransport.open, connector)
        own = parse_address(connector.routes.address_of(info.node, str(address)))
        others = [Address(each.host, each.client_port) for each in voters]
    else:
        tls = _peer_tls(connector, address, info, reporter)
        connect = partial(PeerPortTransport, cluster_id=cluster, node_id="", tls=tls, system=connector.system)
        own = Address(address.host, info.peer_port)
        others = [Address(each.peer_host, each.peer_port) for each in voters]
    if not is_committed:
        # Safety: the end of this node's log may be uncommitted, so no other member can stand in for it.
        target, others = RecordEnd(info.durable_seq), []
    else:
        target = RecordEnd(info.applied_seq, info.term, int(info.log_checksum, 16))
    return BackupPlan(
        fetcher=LogFetcher(connector.system, (own, *others), connect),
        node_id=info.node,
        connector=connector,
        uses_client_port=bool(info.backup_allowed),
        cluster_id=cluster,
        target=target,
        is_committed=is_committed,
        has_all=info.oldest_seq == 1,
        restorable_seq=info.earliest_restorable_seq,
    )


def _is_voter(info: NodeInfo) -> bool:
    return info.node in info.roster.voters


def _other_nodes(
    connector: Connector, address: Address, given: Sequence[Address], asked: NodeInfo, cluster: str
) -> Iterator[tuple[Address, NodeInfo]]:
    """Yield the address and INFO of each other node of the cluster that is up. Raises OtherCluster."""
    own = connector.routes.address_of(asked.node, str(address))
    seeds = dict.fromkeys([own, *(str(each) for each in given if each != address), *asked.roster.addresses.values()])
    for answer in survey(connector, seeds, REQUEST_TIMEOUT_S).answers:
        other = parse_address(answer.address)
        if answer.is_stranger:
            raise OtherCluster(f"{other}: {answer.problem}")
        with suppress(Denied, KVError):
            is_other = answer.is_up and answer.id != asked.node and answer.info.members
            if is_other and _is_same_cluster(connector, other, answer.info, asked, cluster):
                yield other, answer.info


def _is_same_cluster(connector: Connector, address: Address, info: NodeInfo, asked: NodeInfo, cluster: str) -> bool:
    """Whether a node belongs to the cluster of `asked`.

    Unrelated clusters can have the same id. Their identities differ, or their addresses if they have none."""
    if _cluster_id(connector, str(address), info) != cluster:
        return False
    if info.cluster_identity and asked.cluster_identity:
        return info.cluster_identity == asked.cluster_identity
    return bool(asked.join or info.members_seq) or info.members == asked.members


def _info_if_serving(connector: Connector, address: Address, seen: NodeInfo, cluster: str) -> NodeInfo | None:
    """Return the node's INFO if it is a voter and answers a linearizable read. `seen` is its earlier INFO."""
    with suppress(NoAnswer, Denied, KVError):
        if seen.leader and _is_voter(seen):
            info, warning = info_after_read(connector, str(address))
            if (
                not warning
                and info.checkpoint_seq is not None
                and _is_same_cluster(connector, address, info, seen, cluster)
            ):
                return info
    return None


def info_after_read(connector: Connector, name: str) -> tuple[NodeInfo, str]:
    """Return the node's INFO after a linearizable read, and a warning if the read failed.

    A leader confirms reads only after it has committed in its term. So if the term and the process are the same before
    and after the read, the last applied record has that term, and no write acknowledged earlier comes after it.
    """
    info = connector.info(name, "server raft", REQUEST_TIMEOUT_S)
    _learn_routes(connector, name, info)
    # Safety: At a load balancer's address, another node could answer the read.
    name = connector.routes.address_of(info.node, name)
    for _ in range(TRIES):
        warning = _read_once(connector, name)
        before, info = info, connector.info(name, "server persistence raft security", REQUEST_TIMEOUT_S)
        _learn_routes(connector, name, info)
        if warning or (before.node, before.process_id, before.term) == (info.node, info.process_id, info.term):
            return info, warning
    raise NoAnswer("the leader or the node at this address keeps changing; try again")


def _learn_routes(connector: Connector, name: str, info: NodeInfo) -> None:
    if info.is_ready:
        connector.routes.learn(info.roster, [Answer(name, info)])


def _read_once(connector: Connector, name: str) -> str:
    """Send a linearizable read, after which the node has applied all earlier acknowledged writes.

    Return "" on success, or a warning if the read fails, for example because there is no leader.

    Safety: A denied read raises Denied. As a mere warning, it would give a backup that may lack acknowledged writes.
    """
    try:
        connector.execute(name, dbsize(), REQUEST_TIMEOUT_S)
    except KVError as error:
        reason = explain(error)
        return f"backing up the log of {name}, which may lack some acknowledged writes ({reason})"
    return ""


def _cluster_id(connector: Connector, address: str, info: NodeInfo) -> str:
    """Return the id that the node reports. Releases up to 0.3.0 report none, but their members are the founders."""
    if info.cluster_id:
        return info.cluster_id
    if not info.is_ready:
        return ""
    reply = connector.execute(address, command("CONFIG", "GET", "cluster_name"), REQUEST_TIMEOUT_S)
    name = reply.get(b"cluster_name", b"") if isinstance(reply, dict) else b"".join(reply[1:])
    return cluster_id([*info.roster.addresses], str(name, "utf-8", "surrogateescape"))


def _refuse_peer_port(connector: Connector, address: Address) -> None:
    """Raise Refusal if `address` is a node's peer port. Releases before 0.3.0 do not report this themselves."""
    try:
        PeerPortTransport(address, "?", "", system=connector.system).close()
    except HandshakeRefused:
        raise Refusal(f"{address} is a peer port; use the node's client port") from None
    except FetchError:
        pass
