"""Decides from the answers of several nodes which of them belong to the cluster, who its members are, and who leads.

A tool finds the leader in three steps:

1. It sends INFO to the addresses that it was given, and then to the members that those nodes list. For the commands of
   `kvnode`, that is `survey` in kvnode/admin/cluster/survey.py.
2. `ClusterView.of` sets aside the nodes of other clusters.
3. Of the remaining nodes, the one with the highest term knows best. If it claims to lead, it is the leader. Otherwise
   no leader has answered, whatever a node with a lower term claims. The exception is a node that knows no leader while
   a quorum follows one: it is cut off, so its term is ignored.

`leader` has answered itself, so a change can rely on it. `named_leader` is whom the nodes follow, even if that member
is silent. `presumed_leader` is for reports, and accepts the followers' word only if the leader could not be asked.

A view describes one moment. kvnode/admin/cluster/retrying.py says which tools take another, and for how long.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property

from kvclient.advice import Cause, Problem
from kvclient.calls import NodeStatus
from kvclient.cluster.node_info import NO_INFO, NodeInfo, Roster, newest_roster
from kvclient.cluster.strangers import strangers_to_first, strangers_to_majority, strangers_to_pin
from kvclient.errors import code_of

OTHER_CLUSTER = "other cluster"
"""The state that the status commands show for a stranger."""
NO_PROBLEM = Problem("")
NOT_A_NODE = Problem("is a Sentinel port or is not a kvnode", "use a node's client port", Cause.OTHER_SERVICE)


@dataclass(frozen=True, slots=True)
class Answer:
    """The outcome of sending INFO to one address. Without a `problem`, a node of the cluster is up there."""

    address: str
    info: NodeInfo = NO_INFO
    """Despite a problem, this has the reply of a stranger, and the few fields of a node that is loading."""
    problem: Problem = NO_PROBLEM
    expected_id: str = ""
    """The member that should have this address, if that is known."""

    @staticmethod
    def of(status: NodeStatus) -> Answer:
        """Convert a result of the clients' `status` method."""
        if status.fields is None:
            cause = Cause.LOADING if code_of(status.reason) == "LOADING" else Cause.OTHER
            return Answer(status.node, problem=Problem(status.reason or status.error or "", status.advice, cause))
        info = NodeInfo.of(status.fields)
        return Answer(status.node, info) if info.node else Answer(status.node, problem=NOT_A_NODE)

    @property
    def id(self) -> str:
        return self.expected_id or self.info.node or "?"

    @property
    def is_up(self) -> bool:
        return not self.problem

    @property
    def is_denied(self) -> bool:
        """Whether the credentials, the permissions or TLS do not fit. The node may well be healthy."""
        return self.problem.cause in (Cause.NOT_ADMITTED, Cause.NOT_PERMITTED)

    @property
    def is_stranger(self) -> bool:
        return self.problem.cause is Cause.OTHER_CLUSTER

    @property
    def is_silent(self) -> bool:
        """Whether nothing shows that a node runs at this address."""
        return not (self.info.node or self.info.cluster_identity or self.is_denied)


@dataclass(frozen=True)
class ClusterView:
    """A cluster at one moment, according to the addresses that were asked. `identity` is "" if it has none yet."""

    answers: Sequence[Answer]
    identity: str = ""

    @staticmethod
    def of(answers: Iterable[Answer], pinned: str = "", *, by_majority: bool = False) -> ClusterView:
        """Mark the strangers. Safety: Their answers are never dropped, and their terms and members are never used.

        The intended cluster has the `pinned` identity. Without one, it is that of the first node, or `by_majority`
        that of most nodes."""
        by_address: dict[str, Answer] = {}
        for each in answers:  # A tunnel's port can be another member's listed address, and so appear twice.
            by_address[f"{each.id} at {each.address}" if each.address in by_address else each.address] = each
        nodes = {at: each.info for at, each in by_address.items() if each.is_up or each.info.cluster_identity}
        if pinned:
            reasons = strangers_to_pin(nodes, pinned)
        else:
            reasons = strangers_to_majority(nodes) if by_majority else strangers_to_first(nodes)
        problems = {address: Problem(reason, cause=Cause.OTHER_CLUSTER) for address, reason in reasons.items()}
        answers = [replace(each, problem=problems.get(at, each.problem)) for at, each in by_address.items()]
        identities = (each.info.cluster_identity for each in answers if not each.is_stranger)
        return ClusterView(answers, pinned or next(filter(None, identities), ""))

    # The nodes

    @cached_property
    def up(self) -> list[Answer]:
        return [each for each in self.answers if each.is_up]

    @cached_property
    def nodes(self) -> list[NodeInfo]:
        """The nodes that are up. They may include one that is still joining, or has missed its removal."""
        return [each.info for each in self.up]

    @property
    def strangers(self) -> dict[str, str]:
        """Why each node of another cluster is one, by address."""
        return {each.address: each.problem for each in self.answers if each.is_stranger}

    @cached_property
    def roster(self) -> Roster:
        """The current members. It is empty if no node lists any."""
        return newest_roster(self.nodes)

    @property
    def cluster_version(self) -> int:
        return max((node.cluster_version for node in self.nodes), default=0)

    def answer_of(self, id: str) -> Answer | None:
        """Return the answer of a node, if it is up."""
        return next((each for each in self.up if each.id == id), None)

    # The leader

    @cached_property
    def best_informed(self) -> Answer | None:
        """The node whose word on the leader counts, as step 3 above describes."""
        led = _with_highest_term([each for each in self.up if each.info.leader])
        if led and self._agrees_with_quorum(led.info):
            return led
        # The members refuse an incompatible node. It has an unrelated log, so its term is not comparable.
        comparable = [each for each in self.up if each.info.leader or not each.info.incompatible_members]
        return _with_highest_term(comparable or self.up)

    def _agrees_with_quorum(self, node: NodeInfo) -> bool:
        agreeing = {each.node for each in self.nodes if (each.leader, each.term) == (node.leader, node.term)}
        return 2 * len(agreeing.intersection(node.roster.voters)) > len(node.roster.voters)

    @property
    def leader(self) -> NodeInfo | None:
        """The leader, if it has answered."""
        best = self.best_informed
        return best.info if best and best.info.claims_to_lead else None

    @property
    def named_leader(self) -> str:
        """The id of the leader according to the best-informed node, or "". That member may have just failed."""
        if self.leader:
            return self.leader.node
        return self.best_informed.info.leader if self.best_informed else ""

    def presumed_leader(self, out_of_reach: Collection[str] = ()) -> str | None:
        """Return the id to report as the leader. Its followers' word counts only if it could not be asked itself.

        `out_of_reach` has the members whose silence may be due to this machine's network."""
        if self.leader:
            return self.leader.node
        id = self.named_leader
        asked = [each for each in self.answers if each.id == id]
        is_excused = all(
            each.is_denied or (id in out_of_reach and not each.info.node and not each.is_stranger) for each in asked
        )
        return id if id and is_excused else None

    @property
    def main(self) -> NodeInfo:
        """The node whose figures describe the cluster: the leader, or else the one with the longest log."""
        return self.leader or max(self.nodes, key=lambda node: node.last_seq, default=NO_INFO)

    def state_of(self, answer: Answer) -> str | None:
        """Return a node's `state`, or a problem that the node cannot see itself. A healthy one has ""."""
        node, leader = answer.info, self.leader
        if answer.is_stranger:
            return OTHER_CLUSTER
        if node.state != "" or node is leader or not answer.is_up:
            return node.state
        if leader is None:
            return "" if node.leader else "no leader"
        is_following = (node.leader, node.term) == (leader.node, leader.term) and not leader.misses(node.node)
        return "" if is_following else "not following"

    def fields_of(self, answer: Answer) -> dict[str, str | int]:
        """Return a node's INFO for JSON output, with the state from `state_of`."""
        state = self.state_of(answer)
        return {**answer.info.fields, **({} if state is None else {"state": state})}


def _with_highest_term(nodes: Sequence[Answer]) -> Answer | None:
    """Among equals, prefer the leader, and then a node that knows it."""
    return max(nodes, key=lambda each: (each.info.term, each.info.claims_to_lead, bool(each.info.leader)), default=None)
