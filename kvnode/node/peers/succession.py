"""Recognizes the members of a cluster that a restore has replaced, and tells them so in the handshake.

The restored cluster is the *successor*. *Old members* that start again still dial the addresses of its members, which
refuse them with ["refused", REPLACED, member id]. An old member that accepts this notice repeats it to
its own peers, and stops (node/cluster/split_guard.py).

Safety: only a member whose own data directory belonged to the old cluster gives the notice, and only once the successor
has committed an entry. Until then, the operator can undo the restore and return to the old cluster.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from kvnode.config.members import Member
from kvnode.log.identity import Identity, restored_seq
from kvnode.node.turn import Turn

REPLACED: Final = "a restore has replaced the sender's cluster"
"""Peers compare this text."""
OLD_MEMBERS_MAX: Final = 9
REMEMBERED_MS: Final = 24 * 3_600_000.0


@dataclass(frozen=True, slots=True)
class Notice:
    """Says that `member` now belongs to a successor that has served."""

    member: str

    @staticmethod
    def parse(answer: list[Any]) -> Notice | None:
        is_valid = answer[:2] == ["refused", REPLACED] and [type(each) for each in answer[2:3]] == [str]
        return Notice(answer[2]) if is_valid else None

    def refusal(self) -> list[Any]:
        return ["refused", REPLACED, self.member]


class Succession:
    """A node's knowledge of the clusters that its own has replaced."""

    def __init__(self, identity: Identity, turn: Turn, commit_seq: Callable[[], int]) -> None:
        self._identity, self._turn, self._commit_seq = identity, turn, commit_seq
        self._old_members: dict[str, tuple[str, float]] = {}  # id -> (its host, when it last dialed this node)

    def notice_for(self, cluster_identity: str) -> Notice | None:
        """Return the notice for a node with this identity, if it must stop."""
        seq = restored_seq(self._identity.origin)
        if cluster_identity in self._identity.former_identities and self._commit_seq() > seq:
            return Notice(self._identity.node_id)
        return None

    def on_foreign_member(self, cluster_id: object, member: Member) -> None:
        if cluster_id in self._identity.former_ids:
            self._old_members.pop(member.id, None)
            if len(self._old_members) >= OLD_MEMBERS_MAX:
                del self._old_members[next(iter(self._old_members))]
            self._old_members[member.id] = member.host, self._turn.now_ms

    def on_member(self, id: str) -> None:
        """Forget an old member that has been restored too."""
        self._old_members.pop(id, None)

    def old_members(self) -> str:
        """Return the INFO field, with ID=HOST/SECONDS for each old member and the time since it last dialed."""
        ages = ((id, host, self._turn.now_ms - at_ms) for id, (host, at_ms) in sorted(self._old_members.items()))
        return ",".join(f"{id}={host}/{int(age_ms // 1000)}" for id, host, age_ms in ages if age_ms < REMEMBERED_MS)
