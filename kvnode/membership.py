"""The members of a cluster, and the log entry that changes them. docs/internals/design/membership.md has the rules.

    ["MEMBERS", seq, "A=address,B=address", "D=address", "C"]

The fields are the entry's own seq, the voters, the learner and the removed ids. The last two may be empty.
During a replacement, another field names the voter that is leaving.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

VERB: Final = "MEMBERS"


@dataclass(frozen=True, slots=True)
class Membership:
    """The members from the entry at `seq` on. The ids are sorted.

    Until the first entry, `seq` is 0, the voters are the founders and there are no addresses. A node that joins later
    does not know the founders, so it starts without voters."""

    voters: tuple[str, ...] = ()
    learner: str = ""
    removed: tuple[str, ...] = ()
    addresses: dict[str, str] = field(default_factory=dict)
    seq: int = 0
    leaving: str = ""
    """The voter that the newest member replaces. It is an ordinary voter until another entry removes it."""

    @property
    def ids(self) -> tuple[str, ...]:
        """The voters and the learner."""
        return tuple(sorted((*self.voters, self.learner))) if self.learner else self.voters

    @property
    def quorum(self) -> int:
        return len(self.voters) // 2 + 1

    def with_learner(self, member: str, address: str) -> Membership:
        return replace(self, learner=member, addresses={**self.addresses, member: address})

    def promoted(self) -> Membership:
        return replace(self, voters=self.ids, learner="")

    def without(self, member: str) -> Membership:
        return Membership(
            tuple(voter for voter in self.voters if voter != member),
            "" if self.learner == member else self.learner,
            tuple(sorted((*self.removed, member))),
            {each: address for each, address in self.addresses.items() if each != member},
        )

    def entry(self, seq: int) -> tuple[Any, ...]:
        """Return the log entry that puts this membership into effect at `seq`."""
        voters = ",".join(f"{voter}={self.addresses[voter]}" for voter in self.voters)
        learner = self.learner and f"{self.learner}={self.addresses[self.learner]}"
        entry = VERB, seq, voters.encode(), learner.encode(), ",".join(self.removed).encode()
        return (*entry, self.leaving.encode()) if self.leaving else entry

    @classmethod
    def parse(cls, entry: Sequence[Any]) -> Membership:
        """Raises ValueError if the entry is malformed. The syntax of the addresses is not checked."""
        voters, learners, removed = (str(text, "ascii").split(",") if text else [] for text in entry[2:5])
        addresses = dict(member.split("=") for member in voters + learners)
        if not voters or len(learners) > 1 or len({*addresses, *removed}) != len(voters + learners + removed):
            raise ValueError("it needs a voter, at most one learner, and distinct ids")
        learner = learners[0].partition("=")[0] if learners else ""
        ids = tuple(sorted(addresses.keys() - {learner}))
        (leaving,) = [str(text, "ascii") for text in entry[5:]] or [""]
        if len(entry) > 5 and leaving not in ids:
            raise ValueError("only a voter can be leaving")
        return cls(ids, learner, tuple(removed), addresses, entry[1], leaving)
