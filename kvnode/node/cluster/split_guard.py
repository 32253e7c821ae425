"""Keeps a node with an empty or outdated data directory from running a second cluster beside its own.

Such a node cannot know that the cluster has gained members, but those members keep dialing it. Their handshakes carry
the cluster identity and the seq of their last committed change of members (node/peers/links.py).

Safety: a node that may be outdated *listens* for those handshakes before it founds a cluster or campaigns. A sole
voter also waits for an answer from each member that only its settings list.

Safety: a node does not lead while a peer reports a committed change of members that its log lacks. Only voters that
have all lost that entry could elect it.

Safety: if a network fault hid the others, the node may have acknowledged writes that they lack. It stops when it meets
them, because rejoining would erase those writes.

Safety: a node *retires* when one of its members answers that a restore has replaced the cluster
(node/peers/succession.py). It leaves the cluster at once, tells the peers that dial it, and then stops.
"""

from __future__ import annotations

import shlex
from math import inf
from typing import Final

from kvnode.config.config import Config
from kvnode.config.members import is_generated_name
from kvnode.log.directory import OUTDATED
from kvnode.node.peers.links import Outsider
from kvnode.node.peers.peers import Peers
from kvnode.node.peers.succession import Notice
from kvnode.node.peers.wire import RECORDS, Message
from kvnode.node.protocol.checkpoints import Behind
from kvnode.node.protocol.repair import Resync
from kvnode.node.turn import Turn
from kvnode.raft.core import Role
from kvnode.raft.messages import Append

LISTEN_MS: Final = 3000.0
"""A member dials again 0.4 seconds after a failure, and one attempt can take 2 seconds."""
LOOPBACK_LISTEN_MS: Final = 1000.0
"""For a new node of `kvnode start --port`. On loopback, an attempt takes no time."""
STEP_MS_MAX: Final = 500.0
"""The most that one check counts as listening, because a process that was frozen has heard nothing."""
RETIRING_MS: Final = 1500.0
"""The time that the peers of a retiring node have to dial it again."""


class SecondCluster(Exception):
    """This node's log is not part of its cluster's history, so it must stop. The message is for the operator."""


def outdated_directory(config: Config, cause: str) -> SecondCluster:
    return SecondCluster(
        f"{cause}. {config.id} stops so that only one cluster serves. Its files are kept, with any writes that it "
        f"has accepted on its own; `kvnode inspect-log` shows them. To rejoin, move {config.data} away and start "
        f"{config.id} with the cluster's current settings. Only if the other nodes are obsolete, stop them and "
        f"delete {config.data / OUTDATED} instead."
    )


def _replaced(config: Config, notice: Notice, last_seq: int) -> SecondCluster:
    return SecondCluster(
        f"A restore has replaced this cluster, and {notice.member} now serves the restored one. {config.id} stops so "
        f"that only one cluster serves. Its files are kept, and its log ends at seq {last_seq}. "
        "To see and copy the keys that the restored cluster lacks, run `kvnode recover "
        f"{shlex.quote(str(config.data))} --other-cluster --until-seq {last_seq}`, on the admin host with a copy of "
        f"that directory. If {config.id} is a member of the restored cluster, apply cluster.restore here. Otherwise "
        "erase this machine, or add it under a new id with `kvnode member add`."
    )


class SplitGuard:
    """Keeps this node from leading a second cluster.

    `was_found` is set once a member of an existing cluster has dialed this new node."""

    def __init__(self, config: Config, turn: Turn, peers: Peers) -> None:
        self.was_found = False
        self._config, self._turn, self._raft, self._links = config, turn, peers.raft, peers.links
        self._checked_ms = turn.now_ms
        self._notice: Notice | None = None  # why this node is retiring
        self._stop_ms = inf
        self._redialed_ms: float | None = None
        self._listen_ms = LISTEN_MS if config.cluster_name or self._has_newer_settings() else 0.0
        if config.is_single and not self._raft.may_vote:
            self._listen_ms = self._listen_ms or LOOPBACK_LISTEN_MS
        membership = self._raft.membership
        listed = set(config.member_ids) if self._is_sole_voter() else set()
        self._unanswered = listed - {*membership.ids, *membership.removed}
        self._raft.may_be_outdated = self.is_listening

    def _has_newer_settings(self) -> bool:
        """Whether the settings suggest more voters than the log has. A single node gets `join` in order to grow."""
        config, membership = self._config, self._raft.membership
        is_longer = not {*config.member_ids} <= {*membership.voters, *membership.removed}
        return is_longer or (bool(config.join) and membership.voters == (config.id,))

    @property
    def is_listening(self) -> bool:
        return self._listen_ms > 0 or bool(self._unanswered)

    def check(self) -> None:
        """Call this after new handshakes, and periodically while `may_be_outdated` is set. Raises SecondCluster."""
        raft, now_ms = self._raft, self._turn.now_ms
        self._listen_ms = 0.0 if raft.leader else self._listen_ms - min(now_ms - self._checked_ms, STEP_MS_MAX)
        self._checked_ms = now_ms
        self._unanswered -= raft.links
        for outsider in self._links.take_outsiders():
            self._on_outsider(outsider)
        newer = self._peers_with_newer_members()
        self._check_retirement(has_current_members=not newer)
        if newer and self._is_sole_voter():  # No change could have been committed without it.
            raise self._outdated(newer[0])
        was_held, raft.may_be_outdated = raft.may_be_outdated, self.is_listening or bool(newer or self._notice)
        if raft.may_be_outdated:
            if raft.role != Role.FOLLOWER:
                raft.become_follower(raft.term)
        elif was_held and self._is_sole_voter() and not raft.leader:
            raft.become_follower(raft.term)  # It campaigns at once.

    def check_message(self, peer: str, message: Message) -> None:
        """Raise SecondCluster if this node is the only voter, and a leader has committed entries that it lacks.

        A handshake misses this if the peer has learned of the change since. Another leader alone proves nothing: it may
        be removing itself, or be a learner whose promotion this node proposed but had not saved before a crash."""
        raft = self._raft
        lacks_commits = (
            isinstance(message, Resync)
            or (isinstance(message, Behind) and message.seq > raft.commit_seq)
            or (isinstance(message, Append) and message.commit_seq > raft.index.last_seq)
        )
        if lacks_commits and self._is_sole_voter():
            raise self._outdated(peer)

    def _check_retirement(self, *, has_current_members: bool) -> None:
        for notice in self._links.take_notices():
            # Safety: the machine of a removed member may be used for anything, such as practicing a restore.
            if self._notice is None and has_current_members and notice.member in self._raft.members:
                self._notice, self._stop_ms = notice, self._turn.now_ms + RETIRING_MS
                self._links.retire(notice)
        if self._notice is not None and self._turn.now_ms >= self._stop_ms:
            raise _replaced(self._config, self._notice, self._raft.durable_seq)

    def _on_outsider(self, outsider: Outsider) -> None:
        raft, has_identity = self._raft, bool(self._links.compatibility.identity)
        if not (raft.may_vote or has_identity):
            self._listen_ms = LISTEN_MS
            self.was_found |= outsider.is_trusted
        # Safety: a chosen name can be shared by unrelated clusters, so it must not let one stop the other.
        if not (outsider.is_trusted and is_generated_name(self._config.cluster_name)):
            return
        # Only the first cluster can have a member that is no founder, unless this one has changed its members too.
        if raft.may_vote and not raft.membership.seq and (has_identity or self._is_sole_voter()):
            raise outdated_directory(
                self._config,
                f"{outsider.member} belongs to an earlier cluster with the same name, which has {raft.id} as a member. "
                f"{raft.id} has started on an empty or outdated data directory while it could not be reached",
            )

    def may_resync(self, after_seq: int) -> bool:
        """Whether to truncate the log now. Raises SecondCluster if that may erase an outdated quorum's commits.

        That takes enough outdated voters, and an election among them. Otherwise this log is only corrupt and behind.

        A voter may have committed the change since its handshake. So the node first dials the suspects again, and
        decides when the leader repeats its order after they have had the time to answer."""
        raft, index, newer = self._raft, self._raft.index, self._peers_with_newer_members()
        suspects = {*raft.membership.voters} - {*newer, raft.leader}
        if not newer or len(suspects) < raft.quorum:
            return True
        has_election = after_seq < index.base_seq or index.term_at(after_seq) < index.last_term
        if not (after_seq < raft.commit_seq and has_election):
            return True
        if self._redialed_ms is None:
            self._redialed_ms = self._turn.now_ms
            for link in [link for link in self._links.dialed.values() if link.peer in suspects]:
                self._links.close(link, "a new handshake is needed", "debug")
        elif self._turn.now_ms - self._redialed_ms >= LISTEN_MS:
            raise self._outdated(newer[0])
        return False

    def _is_sole_voter(self) -> bool:
        return self._raft.may_vote and self._raft.membership.voters == (self._raft.id,)

    def _peers_with_newer_members(self) -> list[str]:
        """The records channel does not count, because it opens before the peer is known to be of this cluster."""
        links, seq = (*self._links.accepted.values(), *self._links.dialed.values()), self._raft.membership.seq
        return sorted({link.peer for link in links if link.info.members_seq > seq and link.channel != RECORDS})

    def _outdated(self, peer: str) -> SecondCluster:
        cause = f"The data directory of {self._raft.id} is an old copy: it lacks a change of members that {peer} has"
        return outdated_directory(self._config, cause)

    def why_waiting(self) -> str:
        """Explain why this node neither founds a cluster nor campaigns, or return ""."""
        me, links = self._raft.id, self._links
        if self._notice:
            return f"{me} is stopping, because a restore has replaced its cluster: use {self._notice.member}"
        if self._raft.may_vote and (newer := self._peers_with_newer_members()):
            return (
                f"{me} cannot lead, because its log lacks a change of members that {newer[0]} has: start all members. "
                "If most of them run on old copies, create a new cluster with `kvnode restore` from the others' data"
            )
        if not self.is_listening:
            return ""
        if unanswered := ", ".join(sorted(self._unanswered)):
            return (
                f"the data directory of {me} may be an old copy, because only its cluster setting lists {unanswered}: "
                f"start those nodes. Only if they were never added, take them out of the setting and restart {me}"
            )
        if links.unlisted:
            return (
                f"{me} founds no cluster, because {links.unlisted} has tried to connect to it as a member: add that "
                f"node to the cluster setting of {me} and restart it with --join {links.cluster_id}, or stop that "
                "node if it is obsolete"
            )
        period = "a moment" if self._config.is_single else f"{LISTEN_MS / 1000:g} seconds"
        return f"{me} has just started, and listens for {period} for members that it does not know"
