"""Sends FAILOVER and waits until the new leader serves requests, for `kvnode transfer-leader`."""

from __future__ import annotations

from kvclient import KVError
from kvclient.cluster.node_info import NodeInfo
from kvclient.cluster.view import ClusterView
from kvclient.diagnosis import why_no_leader
from kvclient.requests import command
from kvnode.admin.cluster.connector import Connector, is_unsupported
from kvnode.admin.cluster.overview import Overview
from kvnode.admin.cluster.retrying import Retrier
from kvnode.admin.cluster.survey import members_of
from kvnode.admin.errors import Denied, Failure, NoAnswer, Refusal
from kvnode.reply import transferring

INFO_TIMEOUT_S = 1.0
BUSY_TIMEOUT_S = 5.0
"""The leader to be relieved may be overloaded."""
POLL_S = 0.02


def transfer_leadership(
    connector: Connector, overview: Overview, target: str | None, timeout: float
) -> tuple[str, str]:
    """Return the old and the new leader, which are the same if `target` already leads. Raises Failure."""
    overview.require_access()
    view, leader = overview.view, overview.leader
    if (contact := view.best_informed) is None:
        problems = "; ".join(f"{member.address}: {member.problem}" for member in view.answers)
        raise Failure(f"no member is available: {problems}")
    if leader and leader == target and contact.info.why_no_writes != transferring(contact.id):
        return leader, leader
    options = [] if target is None else _address_options(contact.info, target)
    if leader is None:
        raise Failure(" ".join(["there is no leader.", *why_no_leader(view.nodes, has_leader=False)]))
    retrier = Retrier(connector.system, timeout, POLL_S)
    try:
        connector.execute(contact.address, command("FAILOVER", *options), timeout, any_member=True)
    except KVError as error:
        reason = _old_release(contact.info) if is_unsupported(error) else error.text.removeprefix("ERR ")
        raise Failure(f"cannot transfer leadership: {reason}") from None
    successor = _wait_for_successor(connector, view, contact.id, retrier)
    if successor != target if target else successor == leader:
        raise Failure(f"{target or 'the successor'} did not take over, and {successor} is the leader")
    return leader, successor


def _address_options(contact: NodeInfo, target: str) -> list[str]:
    """Return FAILOVER's options for `target`, with the address under which the contacted node knows it."""
    if not contact.members:
        raise Failure(f"cannot transfer leadership: {_old_release(contact)}")
    for member in members_of(contact.roster):
        if member.id == target:
            return ["TO", member.host, str(member.client_port)]
    raise Refusal(f"{target!r} is not a member; the members are {', '.join(contact.roster.addresses)}")


def _old_release(node: NodeInfo) -> str:
    who = f"the leader {node.node}" if node.claims_to_lead else node.node
    return f"{who} runs release 0.2.0 or earlier, which transfers leadership only on SIGTERM"


def _wait_for_successor(connector: Connector, before: ClusterView, asked: str, retrier: Retrier) -> str:
    """Return the leader once one serves requests again. That is the old one if it has given up the transfer.

    Only a leader knows whether it serves. If it was out of reach `before`, its followers' word has to do."""
    addresses = {member.id: member.address for member in before.up}
    for _ in retrier.polls():
        try:
            node = connector.info(addresses[asked], "raft replication", INFO_TIMEOUT_S)
        except (NoAnswer, Denied):
            ids = list(addresses)
            asked = ids[(ids.index(asked) + 1) % len(ids)]
            continue
        if node.role == "master":
            return asked
        if node.leader in addresses:
            asked = node.leader
        elif node.leader not in ("", before.named_leader) and not node.why_no_writes:
            return node.leader
    raise Failure("timed out waiting for the new leader; check `kvnode status`")
