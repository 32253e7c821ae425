"""Reads the current members from the INFO of nodes that may disagree about them."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from kvnode.config.members import ConfigError, Member, parse_members
from kvnode.diagnosis import Fields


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
