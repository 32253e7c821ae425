"""Finds a cluster's current members and asks each for its INFO, starting from addresses that may be out of date.

A survey first asks its *seeds*, the addresses that the operator gave. It then asks each member that the newest roster
lists and that has not answered yet, until no answer names another one. A member that is silent at its own address is
asked through the others. The result is a ClusterView, which decides who leads.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from kvclient.advice import Cause, Problem
from kvclient.cluster.node_info import NO_INFO, NodeInfo, Roster
from kvclient.cluster.strangers import describe_strangers, why_foreign
from kvclient.cluster.view import Answer, ClusterView
from kvnode.admin.cluster.connector import NOT_A_KVNODE, Connector
from kvnode.admin.errors import Denied, NoAnswer, OtherCluster
from kvnode.config.members import Member, parse_members


class Seed(NamedTuple):
    """A client address to ask, and the id of the member that must answer there, if that is known."""

    address: str
    id: str = ""


def survey(connector: Connector, addresses: Iterable[str], timeout: float) -> ClusterView:
    """Return the answers of the given addresses and of all members. The connector learns how to reach those.

    Raises Denied if a node denies access and no other lists the members. The caller must deal with strangers."""
    view = Survey(connector, [*map(Seed, addresses)], timeout).ask_members()
    if not view.roster.member_list:
        refuse_denials(view)
    return view


def ask_each(connector: Connector, addresses: Iterable[str], timeout: float) -> ClusterView:
    """Return the answers of only the given addresses."""
    return Survey(connector, [*map(Seed, addresses)], timeout).ask_seeds()


def refuse_denials(view: ClusterView) -> None:
    for answer in view.answers:
        if answer.is_denied:
            raise Denied(answer.address, answer.problem, answer.problem.cause)


def refuse_strangers(view: ClusterView) -> None:
    # Safety: A tool must not use whichever cluster answers first, or has the most addresses in an outdated list.
    if view.strangers:
        raise OtherCluster(describe_strangers(view.strangers))


def pinned_to_view(connector: Connector, view: ClusterView) -> Connector:
    """Return a connector that accepts only the cluster of a view. Raises OtherCluster."""
    refuse_strangers(view)
    return connector.pinned_to(view.identity)


def members_of(roster: Roster) -> tuple[Member, ...]:
    return parse_members(roster.member_list)


class Survey:
    """One round of questions to a cluster. `timeout` is in seconds, for each node.

    A survey `for_overview` shows as much as it can of a cluster in disorder, so it also acts on uncertain information.
    It follows the roster of every node, even of one that is loading, and tells strangers apart by majority."""

    def __init__(self, connector: Connector, seeds: Sequence[Seed], timeout: float, for_overview: bool = False) -> None:
        self._pinned, self._connector = connector.cluster_identity, connector.pinned_to("")
        self._seeds, self._timeout, self._for_overview = seeds, timeout, for_overview
        self._routes = connector.routes
        self._answers: list[Answer] = []
        self.outsiders: list[Answer] = []  # the seeds that have another cluster id, and are not at a listed address
        # The members for which every way has been tried. The connector does that for an address that it knows.
        # An overview asks again, because it would leave out a silent seed that has no member's id.
        known_ids = {} if for_overview else self._routes.ids
        self._tried = {Seed(each.address, known_ids.get(each.address, "")) for each in seeds}

    def ask_seeds(self) -> ClusterView:
        self._answers = self._connector.system.in_parallel(self._ask, self._seeds)
        return self._view()

    def ask_members(self) -> ClusterView:
        self._set_outsiders_aside(self.ask_seeds())
        view = self._view()
        self._routes.learn(view.roster, view.answers)
        while missing := self._missing(view):
            self._ask_missing(missing, view)
            view = self._view()
            self._routes.learn(view.roster)
        return replace(view, answers=[self._with_listed_address(each) for each in view.answers])

    def _view(self) -> ClusterView:
        return ClusterView.of(self._answers, self._pinned, by_majority=self._for_overview)

    def _set_outsiders_aside(self, view: ClusterView) -> None:
        """Move the answers of nodes that do not belong to the roster to `outsiders`.

        Safety: A node without an identity is no stranger, but must not stand in for the member that has its id."""
        for at, answer in enumerate(view.answers):
            is_expected = answer.expected_id or answer.address == view.roster.addresses.get(answer.id)
            if answer.is_up and not is_expected and (reason := why_foreign(answer.info, view.roster)):
                self.outsiders.append(answer)
                self._answers[at] = Answer(answer.address, problem=Problem(reason))

    def _missing(self, view: ClusterView) -> list[Seed]:
        """Return the next address to try for each member that has not answered."""
        own = [each.info for each in view.answers if not each.is_stranger]
        settled = {*view.roster.gone, *(node.node for node in own)}
        settled |= {each.expected_id for each in view.answers if each.is_stranger}
        others = [node.roster for node in own if node.roster.voters] if self._for_overview else []
        # Until the members change, a member list from the operator counts as complete.
        only = set() if view.roster.seq else {seed.id for seed in self._seeds if seed.id}
        missing: dict[str, Seed] = {}
        for roster in (view.roster, *others):
            for id, address in roster.addresses.items():
                if id not in settled and Seed(address, id) not in self._tried and (id in only or not only):
                    missing.setdefault(id, Seed(address, id))
        return list(missing.values())

    def _ask_missing(self, members: Sequence[Seed], view: ClusterView) -> None:
        """Add an answer for each member, or improve the one that its address gave as a seed."""
        self._tried.update(members)
        places = {member: at for member in members for at, each in enumerate(view.answers) if _stands_for(each, member)}

        def ask(member: Seed) -> Answer:
            return self._ask_again(member, self._answers[places[member]]) if member in places else self._ask(member)

        for member, answer in zip(members, self._connector.system.in_parallel(ask, members), strict=True):
            if member in places:
                self._answers[places[member]] = answer
            else:
                self._answers.append(answer)

    def _ask_again(self, member: Seed, earlier: Answer) -> Answer:
        """Ask a member through the others. If that fails too, the first problem says more."""
        is_unknown = earlier.is_silent or (earlier.is_denied and not self._for_overview)  # An overview shows denials.
        can_relay = is_unknown and self._routes.ids.get(member.address) == member.id
        if can_relay and (relayed := self._ask(member, is_indirect=True)).is_up:
            return relayed
        return replace(earlier, expected_id=member.id)

    def _ask(self, seed: Seed, *, is_indirect: bool = False) -> Answer:
        address, id = seed
        ask = self._connector.indirect_info if is_indirect else self._connector.info
        try:
            info = ask(address, "raft security" if self._for_overview else "raft", self._timeout)
        except Denied as error:
            return Answer(address, NO_INFO, Problem(error.reason, cause=error.cause), id)
        except NoAnswer as error:
            info = NO_INFO
            if error.cause is Cause.LOADING:  # Such a node has no section `raft`.
                with suppress(NoAnswer, Denied):
                    info = self._connector.info(address, "persistence security", self._timeout)
            return Answer(address, info, Problem.of(error), id)
        if id and info.node != id:  # Only the identity is kept, which shows whether the node is a stranger.
            identity = NodeInfo.of({"cluster_identity": info.cluster_identity}) if info.cluster_identity else NO_INFO
            return Answer(address, identity, Problem(f"is {info.node}, not {id}", cause=Cause.OTHER_MEMBER), id)
        return Answer(address, info, expected_id=id) if info.is_ready else Answer(address, NO_INFO, NOT_A_KVNODE, id)

    def _with_listed_address(self, answer: Answer) -> Answer:
        """Give a seed's answer the listed address of the member that answered.

        A seed may be a load balancer, whereas the connector routes a listed address to that very member."""
        if answer.is_up and not answer.expected_id:
            return replace(answer, address=self._routes.address_of(answer.id, answer.address))
        return answer


def _stands_for(answer: Answer, member: Seed) -> bool:
    """Whether an answer is from a member's address, and is not that of another member, as at a tunnel's port."""
    is_unclaimed = not answer.expected_id and (answer.is_stranger or not answer.info.node)
    return answer.address == member.address and (answer.expected_id == member.id or is_unclaimed)
