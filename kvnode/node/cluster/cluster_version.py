"""Decides when the leader raises the cluster version, which enables new kinds of entries and messages.

The version is part of the replicated state and only grows. A log entry raises it when the entry commits. Version 1
is also implied by any entry that needs it, so a command does not have to wait for the leader to raise it.

From version 3 on, the leader also logs a cluster identity (node/peers/compatibility.py) if there is none.

`cluster_version_max` holds the version, either as a cluster setting or as any one member's own. UPGRADE overrides both,
so ending a hold needs no restart.

Safety: the version rises only while every member is connected and supports it. A member that is down may have been
stopped for a rollback, whatever it advertised before.
"""

from __future__ import annotations

from collections.abc import Callable

from kvnode import log_events, versions
from kvnode.node.context import NodeContext
from kvnode.node.peers.peers import Peers
from kvnode.node.peers.wire import CONTROL
from kvnode.store.effects import Entry

RAISE_DELAY_MS = 60_000.0
"""How long all members must stay connected after an upgrade before the version rises."""


def _entry(version: int) -> Entry:
    """Return the entry that raises the cluster version.

    Versions above 1 use VERSION, because release 0.2.0 accepts LEVEL with any number and must not start on a log whose
    version it does not support."""
    return ("LEVEL" if version == 1 else "VERSION", version)


class ClusterVersion:
    def __init__(self, node: NodeContext, peers: Peers) -> None:
        self._random_identity = node.nonces.cluster_identity
        self._identity_due_ms = node.turn.now_ms
        self._config = node.config
        self._turn = node.turn
        self._peers = peers
        self._raft = node.raft
        self._keyspace = node.keyspace
        self._applier = node.applier
        self._settings = node.settings
        self._is_wanted = False  # whether UPGRADE has run since the last `maybe_log`
        self._upgraded_term = 0  # the last term in which UPGRADE has logged an entry
        self._reported = self._keyspace.version
        self._target = 0  # the version that all members have advertised since `_target_since_ms`
        self._target_since_ms = node.turn.now_ms
        self._warn_if_not_held()

    def _warn_if_not_held(self) -> None:
        if self._reported > self._config.cluster_version_max:
            self._turn.log_event("warning", log_events.VERSION_MAX_IGNORED, version=self._reported)

    def _supported(self) -> dict[str, int]:
        """Return the highest version of each member's release, or 0 if the member is disconnected or silent."""
        links = self._peers.links
        silent_before_ms = self._turn.now_ms - self._config.election_timeout_max_ms
        supported = {self._config.id: versions.SUPPORTED}
        for peer in self._raft.peers:
            is_connected = (peer, CONTROL) in links.accepted and links.heard_ms(peer) >= silent_before_ms
            supported[peer] = links.accepted[peer, CONTROL].info.supported if is_connected else 0
        return supported

    def _advertised(self) -> dict[str, int]:
        """Return the version that each member allows now. A hold that UPGRADE has passed does not block later rises."""
        holds = {**self._peers.links.versions, self._config.id: self._config.cluster_version_max}
        passed_below = self._keyspace.version if self._keyspace.version >= versions.CLUSTER_CONFIG else 0
        return {
            member: supported if holds.get(member, 0) < passed_below else min(supported, holds.get(member, 0))
            for member, supported in self._supported().items()
        }

    def _lacking(self) -> list[str]:
        return [member for member, supported in self._supported().items() if supported < versions.SUPPORTED]

    def members_below(self, version: int) -> list[str]:
        """Return the connected members whose release does not support a version."""
        return [member for member, supported in self._supported().items() if 0 < supported < version]

    def _knows_hold(self) -> bool:
        """Safety: A hold that is logged but not in effect yet must not be acknowledged and then passed."""
        leader = self._raft.leading
        is_current = leader is not None and self._applier.led_term != 0 and self._applier.applied_seq >= leader.noop_seq
        return is_current and self._settings.values == self._keyspace.settings

    def raise_soon(self) -> str:
        """Have the next `maybe_log` propose this release's version. Return why it cannot, or ""."""
        if self._keyspace.version >= versions.SUPPORTED:
            return ""
        if self._raft.leading is None:
            return f"{self._config.id} is not the leader"
        if lacking := self._lacking():
            return f"{', '.join(lacking)} may be down or run an older release"
        self._is_wanted = True
        return ""

    def why_not_version(self, needed: int) -> str:
        """Return why entries that need a version cannot be logged yet, or "" if they can.

        The first entry that needs version 1 raises the version. Later versions wait for their VERSION entry."""
        if self._keyspace.version >= needed:
            return ""
        text, held = f"this needs cluster version {needed}", self._config.cluster_version_max
        if held < needed:
            return f"{text}, but cluster_version_max holds it at {held} on {self._config.id} (see `kvnode upgrade`)"
        if names := ", ".join(member for member, version in self._advertised().items() if version < needed):
            return f"{text}, but {names} may be down or limited to an older version"
        if needed == versions.HASHES_AND_EXPIRY:
            return ""
        return f"{text}, which takes effect once all members have been connected for {RAISE_DELAY_MS / 1000:g} seconds"

    def first_entry(self) -> Entry:
        """Return the entry that opens a leader's term. A new cluster starts at the highest common version.

        It has no data to roll back, so a member that has disconnected since its handshake still counts."""
        allowed = [self._peers.links.versions.get(peer, 0) for peer in self._raft.peers]
        version = 0 if self._raft.index.last_seq else min([self._config.cluster_version_max, *allowed])
        if version > versions.IDENTITIES:
            return (*self._identity_entry(), version)  # No write can commit with only one of the two.
        if version == versions.IDENTITIES or self._lacks_identity():
            return self._identity_entry()  # It implies its version.
        return _entry(version) if version else ("NOOP",)

    def _lacks_identity(self) -> bool:
        return self._keyspace.version >= versions.IDENTITIES and not self._keyspace.identity

    def _identity_entry(self) -> Entry:
        """A node whose log has lost the entry may still know the identity, and so may its peers."""
        self._identity_due_ms = self._turn.now_ms + RAISE_DELAY_MS
        return ("IDENTITY", (self._peers.links.compatibility.identity or self._random_identity).encode())

    def maybe_log(self, propose: Callable[[Entry], None]) -> None:
        """Report a new version and, on the leader, propose the next one when it is due. Call this periodically."""
        version, leader, now_ms = self._keyspace.version, self._raft.leading, self._turn.now_ms
        if version > self._reported:
            self._turn.log_event("info", log_events.VERSION_RAISED, previous=self._reported, version=version)
            self._reported = version
            self._warn_if_not_held()  # The entry may have been logged before this node restarted.
        can_propose = leader is not None and leader.has_committed and not leader.is_transferring
        if can_propose and self._lacks_identity() and now_ms >= self._identity_due_ms:
            propose(self._identity_entry())
        if version >= versions.SUPPORTED:
            return
        is_wanted, self._is_wanted = self._is_wanted, False
        if is_wanted and can_propose and not self._lacking() and self._upgraded_term != self._raft.term:
            self._upgraded_term = self._raft.term
            propose(_entry(versions.SUPPORTED))
        target = min(self._advertised().values()) if can_propose else 0
        if target != self._target:
            self._target, self._target_since_ms = target, now_ms
        elif target > version and now_ms >= self._target_since_ms + RAISE_DELAY_MS and self._knows_hold():
            self._target_since_ms = now_ms
            propose(_entry(target))
