"""Follows a running cluster through changes of its leader and its members, for the tools that change it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from kvclient.advice import Cause
from kvclient.cluster.node_info import NO_INFO, NodeInfo, Roster
from kvclient.cluster.strangers import describe_strangers
from kvclient.cluster.view import Answer, ClusterView
from kvnode import versions
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.cluster.retrying import PATIENCE_S, Retrier
from kvnode.admin.cluster.survey import members_of, survey
from kvnode.admin.errors import Failure, NotYet, OtherCluster
from kvnode.config.members import Member

INFO_TIMEOUT_S = 2.0
REQUEST_TIMEOUT_S = 10.0


@dataclass(frozen=True, slots=True)
class LeaderState:
    """A view that has a leader, and what that leader knows of the members. Their last change is committed."""

    view: ClusterView
    leader: NodeInfo

    @property
    def roster(self) -> Roster:
        return self.leader.roster

    @property
    def members(self) -> dict[str, Member]:
        return {member.id: member for member in members_of(self.roster)}

    @property
    def infos(self) -> dict[str, NodeInfo]:
        """The members that have answered, by id."""
        return {each.id: each.info for each in self.view.up}

    @property
    def addresses(self) -> dict[str, str]:
        """The listed addresses of the members that have answered, by id."""
        return {each.id: each.address for each in self.view.up}

    @property
    def leader_address(self) -> str:
        return self.addresses[self.leader.node]

    @property
    def down(self) -> list[str]:
        """The voters that the leader cannot reach."""
        return [id for id in self.roster.voters if not self.leader.reaches(id)]

    def acknowledged_seq(self, id: str) -> int:
        """Return the last seq that the leader knows the member to have, or 0 if the member is down."""
        contact = self.leader.contact_with(id)
        return self.leader.last_seq - contact.lag if contact and contact.is_alive else 0

    def catch_up(self, id: str, first_seq: int) -> tuple[str, int, int]:
        """Return what the member is fetching, how much it has and the total. The log counts from `first_seq`."""
        node = self.infos.get(id, NO_INFO)
        if node.checkpoint_fetch_total_bytes:
            return f"{id} fetches the checkpoint", node.checkpoint_fetched_bytes, node.checkpoint_fetch_total_bytes
        return f"{id} fetches the log", self.acknowledged_seq(id) - first_seq, self.leader.last_seq - first_seq


class LiveCluster:
    """The cluster that a tool works on. Each look starts at the members of the last one, and pins their identity.

    `timeout` is in seconds, and covers all waiting. `leaving` is the id of the member to remove, if any."""

    def __init__(
        self, connector: Connector, given: Sequence[str], timeout: float, warn: Callable[[str], None], leaving: str = ""
    ) -> None:
        self.connector, self.leaving = connector, leaving
        self.retrier = Retrier(connector.system, timeout)
        self._addresses, self._warn = list(given), warn
        self._has_answered = False
        self._reported: set[str] = set()  # the addresses of the strangers that are tolerated

    def look(self) -> tuple[Roster, ClusterView]:
        """Return the current members, and a view of those that are up. This needs no leader. Raises Failure."""
        view = survey(self.connector, self._addresses, INFO_TIMEOUT_S)
        self._report_strangers(view)
        if not (roster := view.roster).voters:
            problems = "; ".join(f"{each.address}: {_why_no_roster(each)}" for each in view.answers)
            # A load balancer takes seconds to notice a frozen node.
            may_pass = self._has_answered or any(each.problem.cause is Cause.TIMEOUT for each in view.answers)
            kind = NotYet if may_pass else Failure
            raise kind(f"no member is available: {problems}. For advice, run `kvnode status`")
        self.connector, self._has_answered = self.connector.pinned_to(view.identity), True
        if members := [*filter(None, map(view.answer_of, roster.addresses))]:
            self._addresses = [*roster.addresses.values()]  # The given nodes may be about to be removed.
        return roster, replace(view, answers=members)

    def _report_strangers(self, view: ClusterView) -> None:
        """Raise OtherCluster if an address leads to another cluster.

        Only the removal of a member whose address another cluster has taken may continue."""
        strangers = view.strangers
        if strangers.keys() <= self._reported:
            return
        text = describe_strangers(strangers)
        # Safety: A change must not go to whichever cluster comes first in an outdated list.
        if not self.connector.cluster_identity and not strangers.keys().isdisjoint(self._addresses):
            raise OtherCluster(f"the given addresses belong to different clusters; name one member with --node. {text}")
        if view.roster.addresses.get(self.leaving) not in strangers:
            raise OtherCluster(text)
        self._reported.update(strangers)
        self._warn(text)

    def state(self) -> LeaderState:
        """Wait for a leader whose members are committed. Raises Failure."""
        try:
            return self.retrier.repeat(self._state_now, PATIENCE_S)
        except NotYet as error:  # The patience is used up, so a caller must not wait for the same thing again.
            raise Failure(str(error)) from None

    def _state_now(self) -> LeaderState:
        _, view = self.look()
        if (leader := view.leader) is None:
            follower = view.best_informed.info if view.best_informed else NO_INFO
            kind = Failure if self._is_leader_out_of_reach(follower) else NotYet
            raise kind(_why_no_leader(follower))
        if not leader.roster.is_committed:
            raise NotYet(leader.why_no_writes or "the previous change of members is not committed yet")
        return LeaderState(view, leader)

    def _is_leader_out_of_reach(self, follower: NodeInfo) -> bool:
        """Whether waiting is useless, because the leader is well but the tunnel's node cannot relay to it."""
        routes, leader = self.connector.routes, follower.leader
        can_relay = follower.cluster_version >= versions.RELAYS
        return follower.reaches(leader) and not can_relay and routes.is_indirect and leader not in routes.reached()


def _why_no_roster(answer: Answer) -> str:
    if answer.problem:
        return answer.problem
    return "it has not joined a cluster yet" if answer.info.members else "it runs an earlier release; upgrade it first"


def _why_no_leader(follower: NodeInfo) -> str:
    if follower.leader:
        return (
            f"this machine cannot query the leader {follower.leader}; check `kvnode status`, and pass the leader's "
            f"address with --node, or run `kvnode transfer-leader {follower.node}`"
        )
    return (
        f"the change needs a leader, and there is none: {follower.why_no_leader or 'no member answers'}. "
        "If a quorum is lost for good, restore the cluster as docs/guide/BACKUP.md describes"
    )
