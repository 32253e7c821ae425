"""Finds a cluster's current members, starting from a member list or addresses that may be out of date."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace

from kvclient.requests import Fields
from kvnode.admin.connector import Connector
from kvnode.admin.errors import Denied, NoAnswer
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


def current_members(connector: Connector, given: Sequence[Member | str], timeout: float) -> MembersView | None:
    """Ask the given members or client addresses, and then the members that they name. Return None if none answers.

    A given address overrides the reported one, because it may be a tunnel or a proxy. Raises Denied if a node denies
    access and no other answers."""
    return survey(connector, given, timeout)[0]


def survey(
    connector: Connector, given: Sequence[Member | str], timeout: float
) -> tuple[MembersView | None, dict[str, Fields]]:
    """Like `current_members`, but also return INFO raft by address. A silent node has only the field `problem`."""
    denials: list[Denied] = []

    def ask(address: str) -> Fields:
        try:
            return connector.info(address, "raft", timeout)
        except Denied as error:
            denials.append(error)
            return {"problem": error.reason}
        except NoAnswer as error:
            return {"problem": str(error)}

    answers: dict[str, Fields] = {}
    view = None
    addresses = [each if isinstance(each, str) else each.client_address for each in given]
    while addresses:
        with ThreadPoolExecutor(len(addresses)) as pool:
            answers.update(zip(addresses, pool.map(ask, addresses), strict=True))
        if (view := newest_view(list(answers.values()))) is None:
            break
        view = replace(view, members=tuple(_as_given(member, given, answers) for member in view.members))
        addresses = [member.client_address for member in view.members if member.client_address not in answers]
    if view is None and denials:
        raise denials[0]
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
    """Given each node's INFO raft, return the newest committed view, or else the newest.

    If the nodes belong to different clusters, only the cluster with the most answers counts, or else the first."""
    identities = [identity for fields in answers if (identity := fields.get("cluster_identity"))]
    main, views = max(identities, key=identities.count, default=""), []
    for fields in answers:
        if "members" in fields and fields.get("cluster_identity", "") in (main, ""):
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
    )


def _ids(text: object) -> tuple[str, ...]:
    return tuple(filter(None, str(text).split(",")))
