"""Tracks a cluster's members, and decides which addresses a client may use and in which order. This module does no I/O.

Each new connection sends CLIENT MEMBERS. The node replies with a member list, and pushes another after each change. An
idle connection keeps these in its socket buffer, so the client needs no thread and no polling.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from ipaddress import ip_address
from threading import RLock
from typing import Any

from kvclient.nodes import Node, parse_node


@dataclass(frozen=True, slots=True)
class Route:
    """The address that a connection dialed, and the two ends of its socket."""

    node: Node
    local: Node
    remote: Node


@dataclass(frozen=True, slots=True)
class MemberList:
    """What the member `sender` reports. A higher `version` is newer. `is_direct` is false behind a proxy or tunnel."""

    identity: bytes
    version: tuple[int, int]
    sender: bytes
    addresses: dict[bytes, Node]
    learner: bytes
    removed: frozenset[bytes]
    is_direct: bool


def _parse(reply: Any, route: Route) -> MemberList | None:
    """Return None for any other reply, such as the error of Redis or of an older release."""
    try:
        addresses = {id: parse_node(address.decode()) for id, address in reply[b"members"].items()}
        sender = reply[b"node"]
        if _is_loopback(route.remote.host):  # A tunnel can have the very address that the node has on its own machine.
            is_direct = False
        else:  # Network address translation is harmless if the announced address works.
            is_direct = addresses.get(sender) in (route.node, route.remote)
            addresses = {id: node for id, node in addresses.items() if not _is_loopback(node.host)}
        is_direct |= _is_same(reply[b"addr"], route.local) and _is_same(reply[b"laddr"], route.remote)
        version = int(reply[b"committed_seq"]), int(reply[b"seq"])
        removed = frozenset(reply[b"removed"])
        return MemberList(reply[b"identity"], version, sender, addresses, reply[b"learner"], removed, is_direct)
    except (AttributeError, KeyError, TypeError, ValueError):
        return None


def _is_same(seen: bytes, end: Node) -> bool:
    host, _, port = seen.decode().rpartition(":")
    return (host.strip("[]").removeprefix("::ffff:"), port) == (end.host, str(end.port))


def _is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


class Discovery:
    """The addresses of one client. Threads can share it.

    `order` has the addresses that the next call tries. The `regular` ones take turns at its front: they are the
    configured addresses, or the voters once the cluster has removed a member.

    A single configured address is the only one in `order` until its member is removed. Meanwhile the other members are
    `witnesses`, which get no commands but can report the removal.

    An import or export sets `is_copy`. It may use every member, but never another cluster.
    """

    def __init__(self, configured: tuple[Node, ...], *, is_on: bool = True, is_copy: bool = False) -> None:
        self.is_on = is_on
        self.order = self.regular = self._configured = configured
        self.witnesses: tuple[Node, ...] = ()
        self._is_copy = is_copy
        self._fallbacks: tuple[Node, ...] = ()
        self._newest: MemberList | None = None
        self._ids: dict[Node, bytes] = {}  # the member at each configured address, if known
        self._announced: set[Node] = set()  # the configured addresses that a member list has had

    @property
    def addresses(self) -> dict[bytes, Node]:
        """The announced address of each member, if known."""
        newest = self._newest
        return newest.addresses if newest else {}

    @property
    def identity(self) -> str:
        """The cluster's identity, or "" if it is not known."""
        newest = self._newest
        return newest.identity.decode(errors="replace") if newest else ""

    def prefer(self, node: Node) -> None:
        """Make the next call start at this node."""
        with _lock:
            at = self.regular.index(node) if node in self.regular else 0
            self.order = tuple(dict.fromkeys((node, *self.regular[at:], *self.regular[:at], *self._fallbacks)))

    def rotate_past(self, node: Node) -> None:
        """Make the next call start at another node, so that an unresponsive node does not delay every call."""
        with _lock:
            if self.order[0] == node and len(self.order) > 1:
                self.prefer(self.order[1])

    def is_trusted(self, node: Node) -> bool:
        """Whether any server may answer at this address, such as a cluster that was restored from a backup."""
        newest = self._newest
        return node in self._configured and not (newest and self._ids.get(node) in newest.removed)

    def admit(self, route: Route, reply: Any) -> bool:
        """Take a new connection's reply to CLIENT MEMBERS. Return whether the connection may be used."""
        found = _parse(reply, route)
        with _lock:
            is_known = found and self._newest and found.identity == self._newest.identity
            # Safety: another cluster may listen at an announced address, or at that of a removed member.
            if not is_known and not self.is_trusted(route.node):
                return False
            if found and not is_known and self._newest:
                if self._is_copy:
                    return False
                self._newest, self._ids, self._announced = None, {}, set()
                self._use(self._configured)
            self.learn(route, reply)
        return True

    def learn(self, route: Route, reply: Any) -> None:
        """Take a member list from a connection that was admitted."""
        if not self.is_on or (found := _parse(reply, route)) is None:
            return
        with _lock:
            # Safety: behind a proxy, the announced addresses may lead to servers that must not get the password.
            if self._newest is None and not found.is_direct:
                return
            newest = self._newest or found
            if found.identity != newest.identity:
                return
            self._newest = newest = found if found.version >= newest.version else newest
            if found.is_direct and route.node in self._configured:
                self._ids[route.node] = found.sender
            for id, node in newest.addresses.items():
                if node in self._configured:
                    self._ids[node] = id
                    self._announced.add(node)
            self._arrange(newest)

    def _arrange(self, newest: MemberList) -> None:
        names = {id: node for node, id in self._ids.items()}  # A certificate may have only the configured name.
        members = {id: names.get(id, node) for id, node in newest.addresses.items()}
        learned = tuple(node for node in members.values() if node not in self._configured)
        voters = tuple(node for id, node in members.items() if id != newest.learner)
        if len(self._configured) == 1 and not self._is_copy and self.is_trusted(self._configured[0]):
            self._use(self._configured, witnesses=learned)
        elif newest.removed and voters:
            # An address that was never announced may be a load balancer, or a DNS name that moves to a new member.
            kept = (node for node in self._configured if self.is_trusted(node) or node not in self._announced)
            self._use(voters, (*members.values(), *kept))
        else:
            self._use(self._configured, learned)

    def _use(
        self, regular: tuple[Node, ...], fallbacks: tuple[Node, ...] = (), witnesses: tuple[Node, ...] = ()
    ) -> None:
        self.regular, self._fallbacks, self.witnesses = regular, fallbacks, witnesses
        self.prefer(self.order[0] if self.order[0] in regular + fallbacks else regular[0])


_lock = RLock()


def _replace_lock() -> None:
    """A thread of the parent process may have held the lock during the fork."""
    global _lock
    _lock = RLock()


os.register_at_fork(after_in_child=_replace_lock)
