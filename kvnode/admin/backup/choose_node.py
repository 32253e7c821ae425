"""Chooses the node to back up, and decides whether the backup will have every acknowledged write.

A node has them all once it has answered a linearizable read. If the cluster has no leader, the backup takes one node's
log as it is, and the operator is told. Only voters supply a backup, but any node can name them.
"""

from __future__ import annotations

import ssl
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass

from kvclient import KVError
from kvclient.requests import command, dbsize
from kvnode.admin.connector import Connector, explain
from kvnode.admin.current_members import pin_common_identity
from kvnode.admin.errors import Denied, NoAnswer, Refusal
from kvnode.admin.records_client import HandshakeRefused, RecordsClient, RecordsError
from kvnode.admin.reporter import Reporter
from kvnode.config.config import parse_address, parse_members
from kvnode.config.members import Address
from kvnode.diagnosis.members_view import newest_view
from kvnode.log.identity import cluster_id
from kvnode.log.mark import RecordEnd

REQUEST_TIMEOUT_S = 5.0
CERTIFICATE = "a backup or member certificate"
CLIENT_PORT_ADVICE = "From release 0.5.0 on, an admin or a user with +backup needs only the client port"
TRIES = 3
"""The number of attempts if a running node restarts or changes its term during a read."""


@dataclass(frozen=True, slots=True)
class Node:
    """The arguments for `Members` and `fetch_backup`. Without a `connector`, the data comes from the peer ports."""

    addresses: tuple[Address, ...]
    cluster_id: str
    target: RecordEnd
    is_committed: bool
    has_all: bool
    restorable_seq: int
    tls: ssl.SSLContext | None
    connector: Connector | None


def choose_node(connector: Connector, address: Address, given: Sequence[Address], reporter: Reporter) -> Node:
    """Choose the node to back up: the one at `address`, or another member if only that one is an up-to-date voter.

    The `given` addresses help to find the members if that node's list is out of date.
    """
    name = str(address)
    try:
        fields, warning = _info_after_read(connector, name)
        cluster = _cluster_id(connector, name, fields)
    except (NoAnswer, KVError) as error:
        _refuse_peer_port(address)
        raise Refusal(f"{name}: {explain(error) if isinstance(error, KVError) else error}") from None
    if "commit_seq" not in fields:
        raise Refusal(f"{name} is not ready ({fields.get('state', 'starting')}); wait or use another member")
    if "checkpoint_seq" not in fields:
        version = fields.get("kvnode_version", "an earlier version")
        raise Refusal(f"{name} runs kvnode {version}, which cannot serve backups; back up its data directory")
    is_voter = _is_voter(fields, fields["node"])
    if warning or not is_voter:
        for other, seen in _other_nodes(connector, address, given, fields, cluster):
            # Safety: a member is not sent the entry that removes it, so only the others know.
            is_voter = is_voter and not _lists(seen.get("removed_members", ""), fields["node"])
            if serving := _info_if_serving(connector, other, seen, cluster):
                if is_voter:
                    reporter.note(f"{name} cannot confirm that it is up to date, so the backup comes from {other}")
                address, fields, warning, is_voter = other, serving, "", True
                break
    if not is_voter:
        raise Refusal(
            f"{name} is a learner or a removed member, and no voter confirms that it is up to date; "
            "use a voter's address or try again later"
        )
    if warning and fields.get("leader", "") not in ("", fields["node"]):
        raise Refusal(
            f"{name} cannot confirm that it is up to date, and no other member responds; "
            f"use the leader ({fields['leader']}) or try again later"
        )
    if warning and len(given) > 1 and not fields["durable_seq"]:
        raise Refusal(f"{name} has an empty log and no leader")  # The caller tries the next address.
    if warning:
        reporter.note(warning)
    if fields.get("backup_allowed"):
        return _plan_fetch(address, fields, cluster, None, connector, is_committed=not warning)
    tls = _peer_tls(connector, address, fields, reporter)
    return _plan_fetch(address, fields, cluster, tls, None, is_committed=not warning)


def _peer_tls(
    connector: Connector, address: Address, fields: dict[str, str | int], reporter: Reporter
) -> ssl.SSLContext | None:
    """Return the TLS context for the peer ports. Raises Refusal if the node needs a certificate that was not given."""
    if not connector.has_certificate and fields.get("tls_peers") == "required":
        advice = connector.certificate_advice(CERTIFICATE)
        raise Refusal(f"the peer port of {address} requires TLS. {advice}. {CLIENT_PORT_ADVICE}")
    return connector.peer_context(reporter)


def _plan_fetch(
    address: Address,
    fields: dict[str, str | int],
    cluster: str,
    tls: ssl.SSLContext | None,
    connector: Connector | None,
    *,
    is_committed: bool,
) -> Node:
    """Use a node's INFO to decide where the backup ends and which members may supply it."""
    voters = [each for each in parse_members(str(fields["members"])) if _is_voter(fields, each.id)]
    voters = [each for each in voters if each.id != fields["node"]]
    if connector is not None:
        own = parse_address(connector.routes.address_of(str(fields["node"]), str(address)))
        others = [Address(each.host, each.client_port) for each in voters]
    else:
        own = Address(address.host, int(fields["peer_port"]))
        others = [Address(each.peer_host, each.peer_port) for each in voters]
    if not is_committed:
        # Safety: the end of this node's log may be uncommitted, so no other member can stand in for it.
        target, others = RecordEnd(int(fields["durable_seq"])), []
    else:
        target = RecordEnd(int(fields["applied_seq"]), int(fields["term"]), int(str(fields["log_checksum"]), 16))
    return Node(
        (own, *others),
        cluster,
        target,
        is_committed,
        fields["oldest_seq"] == 1,
        int(fields.get("earliest_restorable_seq", 0)),
        tls,
        connector,
    )


def _is_voter(fields: dict[str, str | int], member: str | int) -> bool:
    """Releases up to 0.3.0 do not list the voters, because they have no other members."""
    return "voters" not in fields or _lists(fields["voters"], member)


def _lists(ids: str | int, member: str | int) -> bool:
    return member in str(ids).split(",")


def _other_nodes(
    connector: Connector, address: Address, given: Sequence[Address], asked: dict[str, str | int], cluster: str
) -> Iterator[tuple[Address, dict[str, str | int]]]:
    """Yield the address and INFO of each other node of the cluster that responds, and follow their member lists.

    Raises OtherCluster."""

    def listed(fields: dict[str, str | int]) -> list[Address]:
        members = parse_members(str(fields["members"]))
        return [parse_address(each.client_address) for each in members if each.id != fields["node"]]

    queue = [*listed(asked), *(each for each in given if each != address)]
    tried = {parse_address(connector.routes.address_of(str(asked["node"]), str(address)))}
    while queue:
        if (other := queue.pop(0)) in tried:
            continue
        tried.add(other)
        with suppress(NoAnswer, Denied, KVError):
            fields = connector.info(str(other), "server raft", REQUEST_TIMEOUT_S)
            pin_common_identity(connector, {str(address): asked, str(other): fields})
            if "members" in fields and _is_same_cluster(connector, other, fields, asked, cluster):
                queue += listed(fields)
                yield other, fields


def _is_same_cluster(
    connector: Connector, address: Address, fields: dict[str, str | int], asked: dict[str, str | int], cluster: str
) -> bool:
    """Unrelated clusters can have the same id. Their identities differ, or their addresses if they have none."""
    if _cluster_id(connector, str(address), fields) != cluster:
        return False
    if fields.get("cluster_identity") and asked.get("cluster_identity"):
        return fields["cluster_identity"] == asked["cluster_identity"]
    return bool(asked.get("join") or fields.get("members_seq")) or fields["members"] == asked["members"]


def _info_if_serving(
    connector: Connector, address: Address, seen: dict[str, str | int], cluster: str
) -> dict[str, str | int] | None:
    """Return the node's INFO if it is a voter and answers a linearizable read. `seen` is its earlier INFO."""
    with suppress(NoAnswer, Denied, KVError):
        if seen.get("leader") and _is_voter(seen, seen["node"]):
            fields, warning = _info_after_read(connector, str(address))
            if (
                not warning
                and "checkpoint_seq" in fields
                and _is_same_cluster(connector, address, fields, seen, cluster)
            ):
                return fields
    return None


def _info_after_read(connector: Connector, name: str) -> tuple[dict[str, str | int], str]:
    """Return the node's INFO after a linearizable read, and a warning if the read failed.

    A leader confirms reads only after it has committed in its term. So if the term and the process are the same before
    and after the read, the last applied record has that term, and no write acknowledged earlier comes after it.
    """
    fields = connector.info(name, "server raft", REQUEST_TIMEOUT_S)
    _learn_routes(connector, name, fields)
    # Safety: At a load balancer's address, another node could answer the read.
    name = connector.routes.address_of(str(fields["node"]), name)
    for _ in range(TRIES):
        warning = _read_once(connector, name)
        before, fields = fields, connector.info(name, "server persistence raft security", REQUEST_TIMEOUT_S)
        _learn_routes(connector, name, fields)
        if warning or all(before.get(field) == fields.get(field) for field in ("node", "process_id", "term")):
            return fields, warning
    raise NoAnswer("the leader or the node at this address keeps changing; try again")


def _learn_routes(connector: Connector, name: str, fields: dict[str, str | int]) -> None:
    if "role" in fields and (view := newest_view([fields])):
        connector.routes.learn(view, {name: fields})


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


def _cluster_id(connector: Connector, address: str, fields: dict[str, str | int]) -> str:
    """Return the id that the node reports. Releases up to 0.3.0 report none, but their members are the founders."""
    if "cluster_id" in fields:
        return str(fields["cluster_id"])
    if "commit_seq" not in fields:  # The node is not ready.
        return ""
    reply = connector.execute(address, command("CONFIG", "GET", "cluster_name"), REQUEST_TIMEOUT_S)
    name = reply.get(b"cluster_name", b"") if isinstance(reply, dict) else b"".join(reply[1:])
    founders = [each.id for each in parse_members(str(fields["members"]))]
    return cluster_id(founders, str(name, "utf-8", "surrogateescape"))


def _refuse_peer_port(address: Address) -> None:
    """Raise Refusal if `address` is a node's peer port. Releases before 0.3.0 do not report this themselves."""
    try:
        RecordsClient(address, "?", "").close()
    except HandshakeRefused:
        raise Refusal(f"{address} is a peer port; use the node's client port") from None
    except RecordsError:
        pass
