"""Finds members that have returned at another address.

Safety: they are only reported. A copy of a member's disk also has its certificate, and must not take its place.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from kvnode.config.members import Member
from kvnode.node.peers.links import HANDSHAKE_TIMEOUT_MS, Links
from kvnode.node.peers.wire import CONTROL


def moved_members(links: Links, now_ms: float) -> Iterator[Member]:
    """Yield the peers that stay connected to this node but do not answer at their address.

    Each has the address in its own settings or, if those are unchanged, the host from which it connects."""
    for peer, known in links.contacts.addresses().items():
        link = links.accepted.get((peer, CONTROL))
        if link is None or link.declared is None or (peer, CONTROL) in links.dialed:
            continue
        member, host = link.declared, link.address.rpartition(":")[0].strip("[]").removeprefix("::ffff:")
        if member.peer_address == known.peer_address:
            member = replace(member, host=host, peer_host=host)
        if member.peer_address != known.peer_address and now_ms - link.since_ms > HANDSHAKE_TIMEOUT_MS:
            yield member
