"""Names the clients that `kvnode user rotate --finish` disconnects."""

from __future__ import annotations

import os
from collections import Counter
from contextlib import suppress

from kvclient import KVError
from kvclient.requests import command
from kvnode.access.users import User
from kvnode.admin.cluster.live_cluster import REQUEST_TIMEOUT_S, LiveCluster
from kvnode.admin.formatting import count, named
from kvnode.admin.security.acl_file import AclFile
from kvnode.admin.security.cluster_acl import ClusterAcl


def disconnection_warnings(cluster: LiveCluster, user: User, file: AclFile | None = None) -> list[str]:
    """Say who loses access if the user keeps only its newest password. Raises Failure.

    `file` is the ACL file that defines a local user."""
    name = os.fsdecode(user.name)
    if file is not None:
        at_nodes = ClusterAcl(cluster, lambda _: None, needs_leader=False).users.get(user.name)
        if at_nodes is None or set(at_nodes.hashes).isdisjoint(user.hashes):
            return []  # The file is that of another cluster.
        if user.hashes[-1] not in at_nodes.hashes:
            return [f"the nodes lack the newest password in {file}, so every client of {name} will be disconnected"]
    roster, view = cluster.look()
    certain: list[str] = []
    possible: list[str] = []
    unchecked = set(roster.addresses)
    for member in view.up:
        with suppress(KVError):
            try:
                certain += _clients(cluster, member.address, user, b"ACL", b"OLDLOGINS", user.name)
            except KVError:  # A release before 0.6.0 does not tell which password a client has used.
                possible += _clients(cluster, member.address, user, b"CLIENT", b"LIST")
            unchecked.discard(member.id)
    warnings = []
    if certain:
        warnings.append(f"these clients use an old password of {name}, and will be disconnected: {_summary(certain)}")
    if possible:
        warnings.append(f"these clients will be disconnected if they use an old password: {_summary(possible)}")
    if unchecked:
        warnings.append(f"the clients of {', '.join(sorted(unchecked))} cannot be listed, and may use an old password")
    return warnings


def _clients(cluster: LiveCluster, address: str, user: User, *words: bytes) -> list[str]:
    """Return the host, name and library of each of the user's connections in a reply like that of CLIENT LIST."""
    clients = []
    for line in cluster.connector.execute(address, command(*words), REQUEST_TIMEOUT_S).splitlines():
        fields = dict(field.partition("=")[::2] for field in line.decode(errors="replace").split())
        if fields["user"] == user.name.decode(errors="replace") and fields["cmd"] != "client|list":
            labels = (f" {key}={fields[key]}" for key in ("name", "lib-name") if fields.get(key))
            clients.append(fields["addr"].rsplit(":", 1)[0] + "".join(labels))
    return clients


def _summary(clients: list[str]) -> str:
    return named([f"{client} ({count(number, 'connection')})" for client, number in Counter(clients).most_common()])
