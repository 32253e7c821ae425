"""Looks for running nodes at the addresses of the members that a restored cluster no longer has.

An old member is told to stop when it dials a restored one. One whose peers have all left dials none, so only the
`removed-node-*` folders still know of it.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial

from kvclient import AuthenticationError, KVError, PermissionDenied
from kvclient.cluster.view import ClusterView
from kvclient.credentials import ANONYMOUS
from kvnode.admin.cluster.connection import Connection
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.installation.lineage import Installation
from kvnode.config.members import ConfigError, Member
from kvnode.config.memory import machine_of
from kvnode.diagnosis.old_members import RUNNING_S, describe_running, old_members

TIMEOUT_S = 1.0
"""A machine that is gone delays each `kvnode status` by this much, until its folder is deleted."""


def dropped_member_warnings(installation: Installation, view: ClusterView, connector: Connector) -> list[str]:
    """Return a warning if nodes still run at the addresses of former members.

    The view must have a leader. Nodes that it shows, or that dial a member, have their own warnings."""
    if not installation.lineage.earlier:
        return []
    in_use = {_port_of(config.me) for config in installation.configs.values()}
    shown = {*view.roster.addresses.values(), *(each.address for each in view.answers)}
    dialing = {each.id for each in old_members(view.nodes) if each.age_s < RUNNING_S}
    ids = {
        member.client_address: member.id
        for member in _removed_members(installation)
        if not (_port_of(member) in in_use or member.client_address in shown or member.id in dialing)
    }
    answers = connector.system.in_parallel(partial(_has_old_node, connector, view.main.cluster_id), list(ids))
    names = [f"{id} at {address}" for (address, id), is_found in zip(ids.items(), answers, strict=True) if is_found]
    return [describe_running(", ".join(names))] if names else []


def _removed_members(installation: Installation) -> Iterator[Member]:
    for folder in installation.removed_nodes():
        with suppress(ConfigError, OSError):
            yield folder.load().me


def _port_of(member: Member) -> tuple[str, int]:
    return machine_of(member.host), member.client_port


def _has_old_node(connector: Connector, current_id: str, address: str) -> bool:
    """Whether a node of an earlier cluster runs at the address.

    A node that asks for a login has shown a certificate of this installation's CA, which is proof enough.

    Safety: It gets no password. A removed machine keeps a valid certificate, and must not learn a rotated password."""
    link = connector.system.client_link(address, ANONYMOUS, connector.context, TIMEOUT_S)
    try:
        connection = Connection(link, TIMEOUT_S, identifies=True)
    except KVError as error:
        return isinstance(error, (AuthenticationError, PermissionDenied))
    connection.close()
    return bool(connection.info.node) and connection.info.cluster_id != current_id
