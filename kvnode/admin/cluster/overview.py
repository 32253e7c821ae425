"""Reduces a survey to one answer per member, for `kvnode status`, `checkpoint` and `transfer-leader`.

These commands accept a cluster in any state, and name each member that is not up.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace

from kvclient.cluster.strangers import describe_strangers
from kvclient.cluster.view import Answer, ClusterView
from kvnode import versions
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.cluster.retrying import Retrier
from kvnode.admin.cluster.survey import Seed, Survey
from kvnode.admin.errors import Failure, Refusal

_NOT_COMMITTING = ("the leader ", "nothing has been committed")
"""How INFO's `why_no_writes` starts while the leader waits for its first commit, for a quorum or for the disks."""


@dataclass(frozen=True, slots=True)
class Overview:
    """The state of each member, and whether the cluster can be used."""

    view: ClusterView
    """It has an answer for each member and for each stranger."""
    discovered: Collection[str] = ()
    """The members whose addresses the operator did not give, and that may be out of this machine's reach."""

    @property
    def leader(self) -> str | None:
        seen = [each.id for each in self.view.answers if self.seen_by(each)]
        return self.view.presumed_leader(out_of_reach={*self.discovered, *seen})

    def seen_by(self, member: Answer) -> str:
        """Return a node that is connected to a silent member, or "". Its word counts only if it cannot relay."""
        witness = self.view.best_informed
        if witness is None or witness.info.cluster_version >= versions.RELAYS:
            return ""
        return witness.id if member.is_silent and witness.info.reaches(member.id) else ""

    def lag_of(self, member: Answer) -> int | None:
        """Return the number of entries by which a member is behind the leader, if that is known."""
        leader = self.view.leader
        return max(0, leader.last_seq - member.info.last_seq) if leader and member.is_up else None

    @property
    def is_denied(self) -> bool:
        """Whether nothing is known about the cluster, because every member that answered denied access."""
        answers = self.view.answers
        return any(each.is_denied for each in answers) and not any(each.info.node for each in answers)

    @property
    def is_silent(self) -> bool:
        return not any(each.info.node or each.is_denied or each.is_stranger for each in self.view.answers)

    @property
    def are_all_ok(self) -> bool:
        """Whether there is a leader, and every member that was asked is up and `ok`."""
        view = self.view
        return bool(self.leader) and all(each.is_up and not view.state_of(each) for each in view.answers)

    @property
    def is_ready(self) -> bool:
        """Whether all members are `ok` and the leader commits. A pause or a full memory may still refuse writes."""
        node = self.view.best_informed
        has_committed = node is not None and node.info.commit_seq > 0
        return self.are_all_ok and has_committed and not self.why_no_writes.startswith(_NOT_COMMITTING)

    @property
    def why_no_writes(self) -> str:
        """Why writes are refused, or "" if they are accepted."""
        if self.is_silent:
            return "unknown, because no member answered"
        if self.leader is None or self.view.best_informed is None:
            return "unknown, because access was denied" if self.is_denied else "there is no leader"
        return self.view.best_informed.info.why_no_writes

    @property
    def omitted(self) -> list[str]:
        """The members that the nodes list, but that were not asked."""
        answers = self.view.answers
        asked = {*self.view.roster.removed, *(name for each in answers for name in (each.id, each.address))}
        listed = (member for each in answers if not each.is_stranger for member in each.info.roster.addresses.items())
        return sorted({id for id, address in listed if asked.isdisjoint((id, address))})

    def problems(self, *, with_strangers: bool = True) -> list[str]:
        """Return a line for each member that is not up. Denials and strangers with the same reason share one."""
        groups: dict[tuple[str, str], list[str]] = {}
        for member in self.view.answers:
            if not member.is_up and (with_strangers or not member.is_stranger):
                key = member.problem, "" if member.is_denied or member.is_stranger else member.address
                groups.setdefault(key, []).append(f"{member.id} at {member.address}")
        return [f"{', '.join(names)}: {problem}" for (problem, _), names in groups.items()]

    def require_access(self) -> None:
        """Raise Failure if a node belongs to another cluster, and Refusal if every node has denied access."""
        if self.view.strangers:
            raise Failure(describe_strangers(self.view.strangers))
        if self.is_denied:
            raise Refusal("\nkvnode: ".join(self.problems()))


def take_overview(
    connector: Connector, seeds: Sequence[Seed], timeout: float, warn: Callable[[str], None], *, is_selection: bool
) -> Overview:
    """Ask the members. The seeds stand for all of them, unless they are a selection, as with --node.

    One selected node leads to the other members. If several are selected, only those are asked."""
    survey = Survey(connector, seeds, timeout, for_overview=True)
    if is_selection and len(seeds) > 1:
        return Overview(survey.ask_seeds())
    view = survey.ask_members()
    view = replace(view, answers=_one_per_member(view, warn))
    given = {seed.id for seed in seeds if seed.id}
    return Overview(view, {each.id for each in view.answers} - given if is_selection or given else ())


def wait_until_ready(connector: Connector, look: Callable[[], Overview], wait_s: float) -> Overview:
    """Return the first overview that is ready or denies access, or else the last one within `wait_s`."""
    for _ in Retrier(connector.system, wait_s).polls():
        overview = look()
        if overview.is_ready or overview.is_denied:
            break
    return overview


def _one_per_member(view: ClusterView, warn: Callable[[str], None]) -> Sequence[Answer]:
    """Sort the members by id, and leave out the seeds that are no longer members. Other strangers come last."""
    rosters = [each.info.roster for each in view.answers if each.info.members and not each.is_stranger]
    if not rosters:
        return view.answers
    listed = {id for roster in rosters if roster.voters or roster is rosters[0] for id in roster.addresses}
    members: dict[str, Answer] = {}
    strangers = []
    for answer in view.answers:
        id, earlier = answer.id, members.get(answer.id)
        if answer.is_stranger and (earlier or not answer.expected_id):
            strangers.append(answer)
        elif earlier is None:
            # A removed node that leads has an old data directory, and accepts writes that the cluster never gets.
            is_gone = id in view.roster.gone and not answer.info.claims_to_lead
            if answer.is_stranger or ((answer.expected_id or id in listed) and not is_gone):
                members[id] = answer
        elif answer.info.node and not earlier.info.node and not earlier.is_stranger:
            warn(f"{id} answers at {answer.address}, not at {earlier.address}; update the member list")
            members[id] = answer
    return [members[id] for id in sorted(members)] + strangers
