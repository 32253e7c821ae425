"""Chooses the node to back up, and decides whether the backup will have every acknowledged write.

A node has them all once it has answered a linearizable read. If the cluster has no leader, the backup takes one node's
log as it is, and the operator is told.
"""

from __future__ import annotations

import ssl
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from kvclient import KVError
from kvclient.requests import command, dbsize
from kvnode.admin.connector import Connector, explain
from kvnode.admin.errors import Denied, NoAnswer, Refusal
from kvnode.admin.records_client import HandshakeRefused, RecordsClient, RecordsError
from kvnode.admin.reporter import Reporter
from kvnode.config.config import parse_address, parse_members
from kvnode.config.members import Address, Member
from kvnode.log.identity import cluster_id
from kvnode.log.mark import RecordEnd

REQUEST_TIMEOUT_S = 5.0
CERTIFICATE = "a backup or member certificate"
TRIES = 3
"""The number of attempts if a running node restarts or changes its term during a read."""


@dataclass(frozen=True, slots=True)
class Node:
    """The peer addresses to fetch from, and the arguments for `fetch_backup`."""

    addresses: tuple[Address, ...]
    cluster_id: str
    target: RecordEnd
    is_committed: bool
    has_all: bool
    restorable_seq: int
    tls: ssl.SSLContext | None


def choose_node(connector: Connector, address: Address, reporter: Reporter) -> Node:
    """Choose the node to back up: the one at `address`, or another member if only that one is up to date."""
    name = str(address)
    try:
        fields, warning = _info_after_read(connector, name)
        cluster_name = _ask_cluster_name(connector, name)
    except (NoAnswer, KVError) as error:
        _refuse_peer_port(address)
        raise Refusal(f"{name}: {explain(error) if isinstance(error, KVError) else error}") from None
    if "commit_seq" not in fields:
        raise Refusal(f"{name} is not ready ({fields.get('state', 'starting')}); wait or use another member")
    if "checkpoint_seq" not in fields:
        version = fields.get("kvnode_version", "an earlier version")
        raise Refusal(f"{name} runs kvnode {version}, which cannot serve backups; back up its data directory")
    members = parse_members(str(fields["members"]))
    if warning and (serving := _find_serving_member(connector, members, fields, cluster_name)):
        address, fields = serving
        warning = ""
        reporter.note(f"{name} cannot confirm that it is up to date, so the backup comes from {address}")
    if warning and fields.get("leader", "") not in ("", fields["node"]):
        raise Refusal(
            f"{name} cannot confirm that it is up to date, and no other member responds; "
            f"use the leader ({fields['leader']}) or try again later"
        )
    if warning:
        reporter.note(warning)
    tls = _peer_tls(connector, address, fields, reporter)
    return _plan_fetch(address, fields, cluster_name, tls, is_committed=not warning)


def _peer_tls(
    connector: Connector, address: Address, fields: dict[str, str | int], reporter: Reporter
) -> ssl.SSLContext | None:
    """Return the TLS context for the peer ports. Raises Refusal if the node needs a certificate that was not given."""
    if not connector.has_certificate and fields.get("tls_peers") == "required":
        raise Refusal(f"the peer port of {address} requires TLS. {connector.certificate_advice(CERTIFICATE)}")
    return connector.peer_context(reporter)


def _plan_fetch(
    address: Address, fields: dict[str, str | int], cluster_name: str, tls: ssl.SSLContext | None, *, is_committed: bool
) -> Node:
    """Use a node's INFO to decide where the backup ends and which members may supply it."""
    members = parse_members(str(fields["members"]))
    others = [Address(each.peer_host, each.peer_port) for each in members if each.id != fields["node"]]
    if not is_committed:
        # Safety: the end of this node's log may be uncommitted, so no other member can stand in for it.
        target, others = RecordEnd(int(fields["durable_seq"])), []
    else:
        target = RecordEnd(int(fields["applied_seq"]), int(fields["term"]), int(str(fields["log_checksum"]), 16))
    return Node(
        (Address(address.host, int(fields["peer_port"])), *others),
        cluster_id([each.id for each in members], cluster_name),
        target,
        is_committed,
        fields["oldest_seq"] == 1,
        int(fields.get("earliest_restorable_seq", 0)),
        tls,
    )


def _find_serving_member(
    connector: Connector, members: Sequence[Member], asked: dict[str, str | int], cluster_name: str
) -> tuple[Address, dict[str, str | int]] | None:
    """Return the address and INFO of another member that answers a linearizable read, if there is one."""
    for member in members:
        name = member.client_address
        with suppress(NoAnswer, Denied, KVError):
            if member.id == asked["node"] or not connector.info(name, "server raft", REQUEST_TIMEOUT_S).get("leader"):
                continue
            fields, warning = _info_after_read(connector, name)
            found = fields["node"], fields.get("members"), _ask_cluster_name(connector, name)
            if not warning and found == (member.id, asked["members"], cluster_name) and "checkpoint_seq" in fields:
                return parse_address(name), fields
    return None


def _info_after_read(connector: Connector, name: str) -> tuple[dict[str, str | int], str]:
    """Return the node's INFO after a linearizable read, and a warning if the read failed.

    A leader confirms reads only after it has committed in its term. So if the term and the process are the same before
    and after the read, the last applied record has that term, and no write acknowledged earlier comes after it.
    """
    fields = connector.info(name, "server raft", REQUEST_TIMEOUT_S)
    for _ in range(TRIES):
        warning = _read_once(connector, name)
        before, fields = fields, connector.info(name, "server persistence raft security", REQUEST_TIMEOUT_S)
        if warning or all(before.get(field) == fields.get(field) for field in ("node", "process_id", "term")):
            return fields, warning
    raise NoAnswer("the leader or the node at this address keeps changing; try again")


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


def _ask_cluster_name(connector: Connector, address: str) -> str:
    reply = connector.execute(address, command("CONFIG", "GET", "cluster_name"), REQUEST_TIMEOUT_S)
    name = reply.get(b"cluster_name", b"") if isinstance(reply, dict) else b"".join(reply[1:])
    return str(name, "utf-8", "surrogateescape")


def _refuse_peer_port(address: Address) -> None:
    """Raise Refusal if `address` is a node's peer port. Releases before 0.3.0 do not report this themselves."""
    try:
        RecordsClient(address, "?", "").close()
    except HandshakeRefused:
        raise Refusal(f"{address} is a peer port; use the node's client port") from None
    except RecordsError:
        pass
