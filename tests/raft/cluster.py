"""A cluster of `kvnode.raft.Raft` cores without I/O. The test controls the disks, the network and the clock.

A disk is a queue of operations. Completed operations survive a crash, and queued ones are lost. A message stays in the
network until the test delivers, drops, duplicates or holds it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from random import Random

from kvnode.raft import LogIndex, Options, Output, Raft, Role, SaveHardState, TruncateSuffix
from kvnode.raft import messages as m
from tests.raft.invariants import Invariants
from tests.raft.notation import Record, format_message, format_records

HIDDEN_EVENTS = {"following", "leadership won", "leadership lost"}
"""Server log events that the trace omits, because it already shows role changes."""
TURNS_MAX = 20_000


class FixedRandom(Random):
    """A deterministic Random.

    The first member has the shortest election timeout, and tickets start at `tickets_from`.
    """

    def __init__(self, share: float, tickets_from: int) -> None:
        super().__init__(0)
        self.share = share
        self.tickets_from = tickets_from

    def random(self) -> float:
        return self.share

    def getrandbits(self, k: int) -> int:
        return self.tickets_from


@dataclass
class Disk:
    hard_state: tuple[int, str | None] = (0, None)
    records: list[Record] = field(default_factory=list)
    may_vote: bool = True
    commit_seq: int = 0
    """The commit index at startup, unless the records show a higher one."""
    base_seq: int = 0
    """The last seq that a checkpoint covers. The core sees only later records."""
    queue: list[SaveHardState | TruncateSuffix | Record] = field(default_factory=list)
    is_held: bool = False
    records_left: int | None = None
    """How many more records fit on the disk, or None for no limit."""

    def __str__(self) -> str:
        queued = f" queued {', '.join(map(format_op, self.queue))}" if self.queue else ""
        return f"[{format_records(self.records)}]{queued}"

    def has(self, seq: int) -> bool:
        return any(record.last_seq == seq for record in self.records)

    def keeps(self, seq: int) -> bool:
        """Whether the record that ends at `seq` survives a crash now and after each queued operation."""
        return self.has(seq) and not any(isinstance(op, TruncateSuffix) and op.after_seq < seq for op in self.queue)

    def next_op(self) -> int | None:
        """Return the queue index of the next operation that can complete.

        On a full disk, other operations overtake the waiting records, and a truncation also applies to those.
        """
        first = next(
            (i for i, op in enumerate(self.queue) if self.records_left != 0 or not isinstance(op, Record)), None
        )
        op = None if first is None else self.queue[first]
        if first and isinstance(op, TruncateSuffix):
            kept = [each for each in self.queue[:first] if isinstance(each, Record) and each.last_seq <= op.after_seq]
            self.queue[:first] = kept
            first = len(kept)
        return first

    def do_next(self) -> SaveHardState | TruncateSuffix | Record:
        op = self.queue.pop(self.next_op() or 0)
        if isinstance(op, Record) and self.records_left:
            self.records_left -= 1
        if isinstance(op, SaveHardState):
            self.hard_state = (op.term, op.vote)
        elif isinstance(op, TruncateSuffix):
            self.records = [record for record in self.records if record.last_seq <= op.after_seq]
        else:
            self.records.append(op)
        return op


def format_op(op: SaveHardState | TruncateSuffix | Record) -> str:
    if isinstance(op, SaveHardState):
        return f"save term {op.term}" + (f" vote {op.vote}" if op.vote else "")
    return f"truncate after {op.after_seq}" if isinstance(op, TruncateSuffix) else f"append {op}"


class Member:
    """A member's disk and, while it runs, its core. If `is_scripted`, it has no core and the scenario sends for it."""

    def __init__(self, member_id: str) -> None:
        self.id = member_id
        self.disk = Disk()
        self.is_running = False
        self.is_scripted = False
        self.raft: Raft
        self.records: list[Record] = []
        self.new_records: list[Record] = []
        self.commit_before = 0

    def has(self, seq: int, term: int) -> bool:
        return any((record.last_seq, record.term) == (seq, term) for record in self.records)


@dataclass(frozen=True)
class Envelope:
    sender: str
    to: str
    message: m.Message
    records: tuple[Record, ...] = ()

    def __str__(self) -> str:
        return f"{self.sender} -> {self.to}  {format_message(self.message, self.records)}"

    def as_received(self) -> m.Message:
        return replace(self.message, records=self.records) if isinstance(self.message, m.Append) else self.message


class Cluster:
    """The members and their network. `trace` has a line per event; `is_quiet` omits messages and disk operations."""

    def __init__(self, members: Iterable[str], options: Options) -> None:
        self.members = {member: Member(member) for member in members}
        self.options = options
        self.now_ms = 0.0
        self.network: list[Envelope] = []
        self.held: dict[str, list[Envelope]] = {}
        self.blocked_pairs: set[tuple[str, str]] = set()
        self.invariants = Invariants()
        self.trace: list[str] = []
        self.is_quiet = False
        self._starts = 0

    # Starts, crashes and links

    def start(self, member_id: str) -> None:
        member = self.members[member_id]
        disk, order = member.disk, list(self.members).index(member_id)
        self._starts += 1
        rows = [row for row in disk.records if row.last_seq > disk.base_seq]
        base = next((row for row in disk.records if row.last_seq == disk.base_seq), None)
        starts = [row for row, prev in zip(rows, [None, *rows], strict=False) if prev is None or row.term != prev.term]
        index = LogIndex(
            [row.last_seq for row in rows],
            [row.checksum for row in rows],
            [row.size for row in rows],
            [(row.first_seq, row.term) for row in starts],
            (base.last_seq, base.term, base.checksum) if base else (0, 0, 0),
        )
        known = max([disk.commit_seq, disk.base_seq, *(row.commit_seq for row in rows)])
        member.raft = Raft(
            member_id,
            tuple(self.members),
            index,
            term=disk.hard_state[0],
            vote=disk.hard_state[1],
            commit_seq=min(known, index.last_seq),
            may_vote=disk.may_vote,
            options=self.options,
            random=FixedRandom(order / len(self.members), 1000 * self._starts),
            now_ms=self.now_ms,
        )
        member.is_running = True
        member.records = list(disk.records)
        member.new_records = list(disk.records)
        member.commit_before = 0
        for other in self.members.values():
            if other is not member and (other.is_running or other.is_scripted):
                self.link(member_id, other.id, up=True)

    def crash(self, member_id: str) -> None:
        """Stop a member, and drop its queued disk operations and incoming messages. Its outgoing messages survive."""
        member = self.members[member_id]
        member.is_running = False
        member.disk.queue.clear()
        member.disk.is_held = False
        member.disk.records_left = None
        self.network = [envelope for envelope in self.network if envelope.to != member_id]
        self.invariants.on_reads_canceled(member_id)
        for other in self.members.values():
            if other is not member and other.is_running:
                self.event(other.id, lambda raft: raft.link_down(member_id, self.now_ms))

    def link(self, one: str, other: str, *, up: bool) -> None:
        """Connect or disconnect two members in both directions. Disconnecting drops the messages in flight."""
        if not up:
            self.network = [envelope for envelope in self.network if {envelope.sender, envelope.to} != {one, other}]
        for here, there in ((one, other), (other, one)):
            if self.members[here].is_running:
                self._notify_link(here, there, up=up)

    def _notify_link(self, here: str, there: str, *, up: bool) -> None:
        self.event(here, lambda raft: (raft.link_up if up else raft.link_down)(there, self.now_ms))

    # Events

    def event(self, member_id: str, action: Callable[[Raft], object]) -> None:
        """Run `action` on a member's core and process the output. Complete its disk operations unless they are held."""
        member = self.members[member_id]
        before, start = self._state(member), len(self.trace)
        action(member.raft)
        self._end_turn(member)
        self.trace[start:start] = self._format_change(member, before)
        self.invariants.check(member, self.members.values())
        if not member.disk.is_held and member.disk.next_op() is not None:
            self.finish_op(member_id)

    def _end_turn(self, member: Member) -> None:
        """End the turn as kvnode.node does: propose a new leader's no-op, then send the pending messages."""
        raft = member.raft
        if raft.leading and raft.index.last_seq < raft.leading.noop_seq:
            raft.propose(self.next_record(member, 1))
        self._process_output(member, raft.take_output())
        raft.flush()
        self._process_output(member, raft.take_output())

    def next_record(self, member: Member, entries: int) -> Record:
        raft, index = member.raft, member.raft.index
        first = index.last_seq + 1
        return Record(first, first + entries - 1, raft.term, index.last_checksum, raft.commit_seq)

    def set_disk_space(self, member_id: str, records: int | None) -> None:
        """Limit the disk to `records` more records, or lift the limit with None, and notify the core."""
        self.members[member_id].disk.records_left = records
        self.event(member_id, lambda raft: raft.set_disk_space(has_disk_space=records is None))

    def finish_op(self, member_id: str, *, unseen: bool = False) -> None:
        """Complete the next disk operation. With `unseen`, do not notify the core."""
        member = self.members[member_id]
        op = member.disk.do_next()
        if member.disk.is_held:
            self.emit(f"{member_id} disk completed: {format_op(op)}", is_detail=True)
        if unseen:
            return
        if isinstance(op, SaveHardState):
            self.event(member_id, lambda raft: raft.hard_state_saved(op.term, op.vote))
        elif isinstance(op, Record):
            self.event(member_id, lambda raft: raft.durable(op.last_seq, op.term))
        else:
            self.event(member_id, lambda raft: raft.truncation_done())

    def _process_output(self, member: Member, output: Output) -> None:
        for _level, event, fields in output.log_events:
            if event not in HIDDEN_EVENTS:
                details = ", ".join(f"{name} {value}" for name, value in fields.items())
                self.emit(f"{member.id} logs: {event} ({details})")
        for op in output.disk:
            if isinstance(op, TruncateSuffix):
                member.records = [record for record in member.records if record.last_seq <= op.after_seq]
            elif not isinstance(op, SaveHardState):
                assert isinstance(op, Record)
                member.records.append(op)
                member.new_records.append(op)
            member.disk.queue.append(op)
            self.emit(f"{member.id} disk: {format_op(op)}", is_detail=True)
        for to, message in output.messages:
            self._send(member, to, message)
        if output.reads_canceled and self.invariants.on_reads_canceled(member.id):
            self.emit(f"{member.id} must retry its reads")
        for ticket, seq in output.reads_ready:
            self.invariants.on_reads_ready(member.id, ticket, seq)
            self.emit(f"{member.id} may answer reads up to {ticket} at seq {seq}")
        for peer, seq in output.differences:
            self.emit(f"{member.id} has a different checksum than {peer} at seq {seq}")
        for peer in output.behind:
            self.emit(f"{member.id} is compacted through seq {member.raft.index.base_seq}: {peer} needs a checkpoint")
        for after_seq in output.suspect_after:
            self.emit(f"{member.id} suspects its records after seq {after_seq}")
        for peer, reason in output.drop_links:
            self.emit(f"{member.id} drops the link of {peer}: {reason}")

    def _send(self, member: Member, to: str, message: m.Message) -> None:
        self.invariants.on_message(member, to, message)
        records: tuple[Record, ...] = ()
        if isinstance(message, m.Append):
            records = tuple(r for r in member.records if message.prev_seq < r.last_seq <= message.last_seq)
        envelope = Envelope(member.id, to, message, records)
        if self.members[to].is_scripted:
            self.emit(str(envelope), is_detail=True)
        elif (member.id, to) in self.blocked_pairs or to not in member.raft.links:
            self.emit(f"{envelope}  (lost)", is_detail=True)
        else:
            self.emit(str(envelope), is_detail=True)
            self.network.append(envelope)

    # The network

    def deliver(self, envelope: Envelope) -> None:
        receiver = self.members[envelope.to]
        if receiver.is_running:
            self.event(envelope.to, lambda raft: raft.step(envelope.sender, envelope.as_received(), self.now_ms))

    def settle(self) -> None:
        """Deliver messages in order and complete disk operations until no message is left."""
        for _ in range(TURNS_MAX):
            if not self.network:
                return
            self.deliver(self.network.pop(0))
        raise AssertionError(f"the messages never stop: {self.network[0]}, {self.network[-1]}, …")

    # Time

    def tick(self, member_id: str) -> None:
        self.event(member_id, lambda raft: raft.tick(self.now_ms))

    def run(self, until_ms: float) -> None:
        """Advance the clock to `until_ms`, firing every due timer and delivering every message."""
        self.settle()
        for _ in range(TURNS_MAX):
            running = [member for member in self.members.values() if member.is_running]
            due = min(running, key=lambda member: member.raft.deadline_ms())
            deadline_ms = max(self.now_ms, due.raft.deadline_ms())
            if deadline_ms > until_ms:
                self.now_ms = until_ms
                return
            self.now_ms = deadline_ms
            self.tick(due.id)
            self.settle()
        raise AssertionError("the timers never stop firing")

    # The trace

    def emit(self, line: str, *, is_detail: bool = False) -> None:
        if not (is_detail and self.is_quiet):
            self.trace.append(line)

    def _state(self, member: Member) -> tuple[Role, int, str | None, int]:
        raft = member.raft
        return raft.role, raft.term, raft.leader, raft.commit_seq

    def _format_change(self, member: Member, before: tuple[Role, int, str | None, int]) -> list[str]:
        role, term, leader, commit_seq = after = self._state(member)
        lines = []
        if after[:3] != before[:3]:
            lines.append(f"{member.id} {describe(role, leader)} in term {term}")
        if commit_seq != before[3]:
            lines.append(f"{member.id} commits up to {commit_seq}")
        return lines

    def show(self, member_id: str) -> None:
        member = self.members[member_id]
        if not member.is_running:
            self.emit(f"{member_id} is down: {member.disk}")
            return
        raft = member.raft
        committed = [record for record in member.records if record.last_seq <= raft.commit_seq]
        others = member.records[len(committed) :]
        log = f"{format_records(committed)} | {format_records(others)}".strip()
        durable = "" if raft.durable_seq == raft.index.last_seq else f", durable up to {raft.durable_seq}"
        suffix = "" if raft.may_vote else ", non-voter"
        self.emit(f"{member_id} {describe(raft.role, raft.leader)} in term {raft.term}: {log}{durable}{suffix}")


def describe(role: Role, leader: str | None) -> str:
    if role is Role.FOLLOWER:
        return f"follows {leader}" if leader else "follows nobody"
    return "leads" if role is Role.LEADER else "campaigns"
