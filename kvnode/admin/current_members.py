"""Finds a cluster's current members, starting from a member list or addresses that may be out of date."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace

from kvclient.identity import compare_identities, describe_strangers
from kvclient.requests import Fields
from kvnode.admin.connector import Connector
from kvnode.admin.errors import Denied, NoAnswer, OtherCluster
from kvnode.config.members import ConfigError, Member, parse_address, parse_members


@dataclass(frozen=True, slots=True)
class MembersView:
    """The members that one node reports, including the learner. `seq` is 0 if they have never changed.

    `voters` is empty if the node is still joining. `members` then has all nodes that it knows."""

    members: tuple[Member, ...]
    voters: tuple[str, ...]
    learner: str
    removed: tuple[str, ...]
    seq: int
    is_committed: bool
    cluster_id: str
    cluster_identity: str = ""


def current_members(connector: Connector, given: Sequence[Member | str], timeout: float) -> MembersView | None:
    """Ask the given members or client addresses, and then the members that they name. Return None if none answers.

    A given address overrides the reported one, because it may be a tunnel or a proxy. Raises Denied if a node denies
    access and no other answers, and OtherCluster."""
    view, answers = survey(connector, given, timeout)
    pin_common_identity(connector, answers)
    return view


def pin_common_identity(connector: Connector, answers: Mapping[str, Fields]) -> Connector:
    """Given INFO raft by address, return a connector that is pinned to their cluster. Raises OtherCluster."""
    identity, foreign = compare_identities(answers, connector.cluster_identity)
    # Safety: A tool must not use whichever cluster answers first, or has the most addresses in an outdated list.
    if foreign:
        raise OtherCluster(describe_strangers(foreign))
    return connector.pinned_to(identity)


def ask_each(connector: Connector, addresses: Sequence[str], timeout: float) -> dict[str, Fields]:
    """Return INFO raft by address, from any cluster. A silent node has only the fields `problem` and `denied`."""

    def ask(address: str) -> Fields:
        try:
            return connector.pinned_to("").info(address, "raft", timeout)
        except Denied as error:
            return {"problem": error.reason, "denied": True}
        except NoAnswer as error:
            return {"problem": str(error), "denied": False}

    with ThreadPoolExecutor(len(addresses)) as pool:
        return dict(zip(addresses, pool.map(ask, addresses), strict=True))


def survey(
    connector: Connector, given: Sequence[Member | str], timeout: float
) -> tuple[MembersView | None, dict[str, Fields]]:
    """Like `current_members`, but also return the answers. The caller must report those of other clusters."""
    answers: dict[str, Fields] = {}
    view = None
    addresses = [each if isinstance(each, str) else each.client_address for each in given]
    while addresses:
        answers |= ask_each(connector, addresses, timeout)
        _, foreign = compare_identities(answers, connector.cluster_identity)
        if (view := newest_view([fields for at, fields in answers.items() if at not in foreign])) is None:
            break
        view = replace(view, members=tuple(_as_given(member, given, answers) for member in view.members))
        addresses = [member.client_address for member in view.members if member.client_address not in answers]
    if view is None and (denied := [at for at, fields in answers.items() if fields.get("denied")]):
        raise Denied(denied[0], str(answers[denied[0]]["problem"]))
    return view, answers


def _as_given(member: Member, given: Sequence[Member | str], answers: Mapping[str, Fields]) -> Member:
    for each in given:
        if isinstance(each, Member) and each.id == member.id:
            return each
        if isinstance(each, str) and answers[each].get("node") == member.id:
            host, port = parse_address(each)
            return Member(member.id, host, port, member.peer_host, member.peer_port)
    return member


def newest_view(answers: Sequence[Fields]) -> MembersView | None:
    """Given INFO raft from the nodes of one cluster, return the newest committed view, or else the newest."""
    views = []
    for fields in answers:
        if "members" in fields:
            with suppress(ConfigError, ValueError):
                views.append(_view(fields))
    return max(views, key=lambda view: (bool(view.voters), view.is_committed, view.seq), default=None)


def _view(fields: Fields) -> MembersView:
    """Releases up to 0.3.0 report only `members`."""
    members, seq = parse_members(str(fields["members"])), int(fields.get("members_seq", 0))
    voters = _ids(fields["voters"]) if "voters" in fields else tuple(member.id for member in members)
    learner = str(fields.get("learner", ""))
    is_listed = fields["node"] in (*voters, learner)
    return MembersView(
        members=members,
        voters=voters if is_listed else (),
        learner=learner if is_listed else "",
        removed=_ids(fields.get("removed_members", "")),
        seq=seq,
        is_committed=seq <= int(fields.get("commit_seq", 0)),
        cluster_id=str(fields.get("cluster_id", "")),
        cluster_identity=str(fields.get("cluster_identity", "")),
    )


def _ids(text: object) -> tuple[str, ...]:
    return tuple(filter(None, str(text).split(",")))
