"""S24: The members change only by the rules, and each node follows the members in its log.

The memberships are read from the records that nodes write to their disks, without kvnode's own parser or quorum rules.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from kvnode.log.record import Record
from kvnode.raft import LogIndex
from tests.simulation.host import Host
from tests.simulation.world import Violation, World


@dataclass(frozen=True, slots=True)
class Members:
    """The members from the entry with this seq and term on. The founders have seq 0."""

    voters: frozenset[str]
    learners: frozenset[str] = frozenset()
    removed: frozenset[str] = frozenset()
    addresses: frozenset[str] = field(default=frozenset(), repr=False)
    """`ID=address` for each member."""
    seq: int = 0
    term: int = 0
    leaving: str = ""

    def __str__(self) -> str:
        voters, learners, removed = (",".join(sorted(ids)) for ids in (self.voters, self.learners, self.removed))
        return f"(seq {self.seq}, term {self.term}: voters={voters} learner={learners} removed={removed})"

    @property
    def ids(self) -> frozenset[str]:
        return self.voters | self.learners

    def is_quorum(self, ids: Iterable[str]) -> bool:
        return 2 * len(self.voters.intersection(ids)) > len(self.voters)


class MemberChecks:
    """Checks the logged changes of members (S24).

    `history` has the committed memberships in order, and `open` the logged ones that may still be committed."""

    def __init__(self, world: World, founders: Iterable[str]) -> None:
        self.world = world
        self.history = [Members(frozenset(founders))]
        self.open: list[Members] = []
        self.on_logged = lambda leader: None
        self._logged: dict[tuple[int, int], Members] = {}

    @property
    def committed(self) -> Members:
        return self.history[-1]

    def in_log(self, index: LogIndex, through_seq: int) -> Members:
        """Return the last membership that a log has up to a seq."""
        for (seq, term), members in self._logged.items():
            if seq <= through_seq and (members in self.history if seq <= index.base_seq else index.has(seq, term)):
                return members
        return self.history[0]

    def on_record(self, host: Host, record: Record) -> None:
        """Note the change in a record that is written for the first time, and therefore by its leader."""
        for seq, entry in enumerate(record.entries, record.first_seq):
            if entry[0] != "MEMBERS" or (seq, record.term) in self._logged:
                continue
            lists = [bytes(text).decode().split(",") if text else [] for text in entry[2:5]]
            ids = [frozenset(each.partition("=")[0] for each in items) for items in lists]
            members = Members(*ids, frozenset(lists[0] + lists[1]), seq, record.term, b"".join(entry[5:]).decode())
            self.world.log(f"{host.id} logs {members}")
            if fault := self._why_illegal(host, members):
                raise Violation(f"S24 {fault}: {members} after {self.committed} [{host!r}]")
            self._logged = dict(sorted([*self._logged.items(), ((seq, record.term), members)], reverse=True))
            self.open.append(members)
            self.on_logged(host)

    def _why_illegal(self, host: Host, new: Members) -> str | None:
        raft = host.node.raft
        old = self.in_log(raft.index, new.seq - 1)
        changed = (old.voters ^ new.voters) | (old.learners ^ new.learners)
        rules = {
            "the previous change is not committed": old.seq <= raft.commit_seq,
            "the leader has committed nothing in its term": raft.index.term_at(raft.commit_seq) >= new.term,
            "not exactly one member changes": len(changed) == 1 or (not changed and new.leaving != old.leaving),
            "a voter was never a learner": new.voters <= old.ids,
            "there are two learners": len(new.learners) <= 1,
            "the leader removes itself": host.id in new.voters,
            "the removed ids are wrong": new.removed == old.removed | (old.ids - new.ids),
            "an id is reused": new.ids.isdisjoint(new.removed),
        }
        return next((fault for fault, holds in rules.items() if not holds), None)

    def on_commit(self, index: LogIndex, seq: int) -> None:
        for members in [each for each in self.open if each.seq <= seq or each.term < index.term_at(seq)]:
            self.open.remove(members)
            if members.seq > seq or not index.has(members.seq, members.term):
                self.world.count("changes truncated")
                continue
            before = self.committed
            self.history.append(members)
            self.world.count("changes committed")
            if members.voters > before.voters:
                self.world.count("promotions")
            elif members.voters < before.voters:
                self.world.count("voters removed")
            elif not members.learners:
                self.world.count("learners removed")
            if members.voters != before.voters:
                self.world.count(f"changes to {len(members.voters)} voters")

    def check_node(self, host: Host) -> Members:
        """Return the membership in the node's log, which must be the one that it uses."""
        raft = host.node.raft
        logged, used = self.in_log(raft.index, raft.index.last_seq), raft.membership
        may_lack_founders = not logged.seq and not used.voters
        if used.seq != logged.seq or (logged.voters != set(used.voters) and not may_lack_founders):
            raise Violation(f"S24 uses {used}, but its log has {logged} [{host!r}]")
        return logged
