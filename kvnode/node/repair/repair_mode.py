"""Repair mode: a node whose log has gaps stays out of Raft and fills the gaps with records from its peers.

    for each gap: fetch the records after the last valid one -> validate -> write; then reopen the log

Safety: Fetched records must chain to the valid records on both sides of the gap. As far as checksums can tell, they are
then identical to the lost records, so the repair needs no leader. A node in repair mode also serves the records that it
can still read, so two nodes with corruption in different places can repair each other.

Safety: If a leader that has committed in its term has no records that chain on both sides, this node's records at the
gap were never committed. The node then truncates its log at the gap, and must resync from a leader before it votes
again (node/cluster/voter_admission.py). Acting on a stale leader's answer causes an unnecessary resync but is still
safe, because a non-voter does not count toward any quorum.

A peer with an uncommitted suffix from an old term can supply records that chain to the start of the gap but not to its
end. If a partly filled gap cannot be completed, the repair therefore restarts without the peers that supplied those
records. A peer's refusal counts only if it was asked at the start of the gap or has supplied all records so far.

If a peer has already compacted the missing range, no data is lost, and the node fetches a checkpoint instead
(node/repair/transfer.py). If all peers keep answering that they lack the records, the entries are lost on every
member, and the node reports this and exits. A node that has joined its cluster keeps waiting instead, because only its
log could tell it who the members are.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf
from random import Random

from kvnode import log_events
from kvnode.config.config import Config
from kvnode.log.damage import Gap
from kvnode.log.errors import DoesNotFit
from kvnode.log.identity import Identity
from kvnode.log.mark import RecordEnd
from kvnode.log.record import Record
from kvnode.log.repair.filler import select_missing_records
from kvnode.node import events as ev
from kvnode.node.disk_ops import BEHIND, DAMAGED, DIFFERS, ENDS, FetchFromDamaged, RepairGap, TruncateAtGap
from kvnode.node.peers.compatibility import Compatibility
from kvnode.node.peers.links import Link, Links
from kvnode.node.peers.succession import Succession
from kvnode.node.peers.wire import CONTROL, DATA, RECORDS, Message
from kvnode.node.protocol.checkpoints import CheckpointPiece, FetchCheckpoint
from kvnode.node.protocol.repair import Fetch, Fetched
from kvnode.node.repair.record_fetcher import FETCH_BYTES_MAX, Answer, RecordFetcher, records_after
from kvnode.node.repair.transfer import CheckpointReceiver, piece_of, read_op_for
from kvnode.node.stats.incidents import Incidents
from kvnode.node.turn import Outputs, Turn

REFUSALS = dict.fromkeys((CONTROL, DATA), "the node is in repair mode, repairing its corrupt log from peers")
FIRST_ANSWERS_MS = 3000.0
"""How long to wait after startup before warning that no peer has answered."""
FULL_PAUSE_MS = 2000.0
LOST_AFTER_ELECTION_TIMEOUTS = 10
"""How long all peers must lack the records before this node exits. The delay lets them reach the same conclusion."""

_IN_WORDS = {
    ENDS: "has no records in that range",
    DIFFERS: "has different records in that range",
    DAMAGED: "is also corrupt in that range",
    BEHIND: "has compacted that range",
}


class EntriesLost(Exception):
    """No member has an intact copy of the entries in a gap. The message is written for the operator."""

    def __init__(self, gap: Gap, answers: dict[str, str]) -> None:
        others = ", ".join(f"{peer} {_IN_WORDS[why]}" for peer, why in sorted(answers.items()))
        super().__init__(
            f"{gap} No other member has an intact copy of these entries: {others}. The corrupt log cannot be "
            "repaired, so this node is exiting. Nothing was truncated. If you have a copy of one member's data "
            "directory, restore only that member's corrupt segment file, never the whole directory, and start all "
            "members. The others will repair their logs from it. If these directories were copied from running nodes, "
            "use `kvnode restore` to create a new cluster from the entries before the gap."
        )


class RepairMode:
    """Runs in the event loop in place of a Node, until `outputs.restart` signals that the log can be reopened.

    `now_ms` is monotonic time. `gaps` lists the log's gaps in order, and disk events report which of them remain.
    """

    channels = (RECORDS,)

    def __init__(
        self,
        config: Config,
        owner: Identity,
        gaps: tuple[Gap, ...],
        incidents: Incidents,
        random: Random,
        now_ms: float,
    ) -> None:
        self.current_turn = turn = Turn(incidents, now_ms)
        self._gaps = gaps
        self._at = RecordEnd()
        self._is_writing = self._is_full = False
        self._begin_due_ms = inf
        self._has_joined = owner.has_joined
        self._lost_since_ms: float | None = None
        self._lost_ms_max = LOST_AFTER_ELECTION_TIMEOUTS * config.election_timeout_max_ms
        self._told: dict[str, str] | None = None
        # Includes peers that have since disconnected. If no member has the records, they cannot have obtained them.
        self._refusals: dict[str, str] = {}
        self._suppliers: set[str] = set()  # peers that supplied records in this attempt at the gap
        self._excluded_peers: set[str] = set()  # peers to skip because their records did not complete the gap
        self._given_by: set[str] = set()
        self._entries = self._bytes = 0
        # The cluster version is unknown.
        compatibility = Compatibility(turn, config.id, "", owner.origin, owner.cluster_identity, lambda: 0)
        callbacks = self._link_opened, self._take_message, self._link_lost, lambda: None
        succession = Succession(owner, turn, commit_seq=lambda: 0)
        self._links = Links(config, owner.cluster_id, compatibility, succession, turn, *callbacks, REFUSALS)
        self._links.has_vote = owner.may_vote  # Without its identity, it accepts trusted members that it does not list.
        self.contacts = self._links.contacts
        self._fetcher = RecordFetcher(self, turn, self._links, random.getrandbits(48))
        self._checkpoint_receiver = CheckpointReceiver(turn, self._links, random.getrandbits(48))
        self._handlers = dict(self._route_events())
        self._began_ms = now_ms
        self._repair_next_gap()

    def _route_events(self) -> list[ev.Route]:
        return [
            ev.LINK_DIALED.to(self._links.on_dialed),
            ev.LINK_ACCEPTED.to(self._links.on_accepted),
            ev.LINK_BYTES.to(self._links.on_bytes),
            ev.LINK_CLOSED.to(self._links.on_closed),
            ev.SHUTDOWN.to(self.on_shutdown),
            ev.DISK_FULL.to(self.on_disk_full),
            ev.DISK_HAS_SPACE.to(lambda: None),  # The pending write may have been rejected, so this proves nothing.
            ev.CHECKPOINT_READ.to(self.on_checkpoint_read),
            ev.PART_FOUND.to(self._checkpoint_receiver.on_part_found),
            ev.PIECE_SAVED.to(self._checkpoint_receiver.on_piece_saved),
            ev.CHECKPOINT_RECEIVED.to(self.on_received),
            ev.FETCHED.to(self.on_fetched),
            ev.GAP_WRITTEN.to(self.on_gap_written),
            ev.GAP_WRITE_REJECTED.to(self.on_gap_write_rejected),
            ev.TRUNCATED_AT_GAP.to(self.on_truncated_at_gap),
        ]

    def __repr__(self) -> str:
        return f"RepairMode gaps={len(self._gaps)} at={self._at.seq}"

    def turn(self, now_ms: float, wall_ms: float, events: Iterable[ev.Event]) -> Outputs:
        """Handle the events in order. The caller must execute all outputs. An exception is fatal to the node."""
        turn = self.current_turn
        turn.now_ms, turn.wall_ms = now_ms, wall_ms  # The wall clock is reported to peers.
        for kind, arguments in events:
            self._handlers[kind](*arguments)
        if now_ms >= self._begin_due_ms:
            self._begin_due_ms = inf
            self._begin_gap()
        self._fetcher.tick()
        self._checkpoint_receiver.tick()
        self._links.expire()
        outputs, turn.outputs = turn.outputs, Outputs()
        fetch_due_ms = min(self._fetcher.deadline_ms(), self._checkpoint_receiver.deadline_ms())
        outputs.deadline_ms = min(fetch_due_ms, self._begin_due_ms, now_ms + 1000)
        return outputs

    @property
    def is_drained(self) -> bool:
        return not self._is_writing

    @property
    def damaged_entries(self) -> int:
        """The number of entries in the gaps that remain."""
        return sum(max(0, gap.last_seq - gap.first_seq + 1) for gap in self._gaps)

    def on_shutdown(self) -> None:
        self._fetcher.stop()
        self._checkpoint_receiver.stop()

    # Filling the gaps in order

    def _repair_next_gap(self) -> None:
        if not self._gaps:
            fields: dict[str, object] = {"entries": self._entries, "bytes": self._bytes}
            fields["from_members"] = ",".join(sorted(self._given_by))
            self.current_turn.log_event("info", log_events.LOG_REPAIRED, **fields)
            self.current_turn.outputs.restart = True
            return
        gap = self._gaps[0]
        self._refusals = {}
        self._excluded_peers = set()
        self._lost_since_ms = None
        if gap.first_seq > gap.last_seq:
            self._write([])  # No entries are missing, so there is nothing to fetch.
        else:
            self._begin_gap()

    def _begin_gap(self) -> None:
        self._at = self._gaps[0].before
        self._suppliers = set()
        self._ask()

    def _restart_without_suppliers(self) -> None:
        self._excluded_peers |= self._suppliers
        self._refusals.update(dict.fromkeys(self._suppliers, DIFFERS))
        self._begin_gap()

    def _ask(self) -> None:
        self._fetcher.ask(records_after(self._at.seq, self._at.checksum), without=frozenset(self._excluded_peers))

    def _write(self, records: list[Record]) -> None:
        self._fetcher.stop()
        self._is_writing = True
        is_first = not records or records[0].first_seq == self._gaps[0].first_seq
        self.current_turn.outputs.disk.append(RepairGap(self._gaps[0], records, is_first))

    def on_records(self, peer: str, answer: Answer) -> str | None:
        before = self._at.seq
        try:
            missing, self._at = select_missing_records(self._gaps[0], self._at, answer.records)
        except DoesNotFit as misfit:
            return DAMAGED if misfit.side == "within" else DIFFERS
        self._entries += self._at.seq - before
        self._bytes += sum(record.size for record in missing)
        self._given_by.add(peer)
        self._suppliers.add(peer)
        self._refusals.pop(peer, None)
        self._write(missing)
        return None

    def on_refused(self, peer: str, why: str, leads: bool) -> None:
        if not leads or why not in (ENDS, DIFFERS):
            return
        if self._suppliers - {peer}:
            self._restart_without_suppliers()
        else:
            self._give_up(
                f"leader {peer} does not have the missing records starting at seq {self._gaps[0].first_seq}, "
                "so they were never committed"
            )

    def on_round_over(self, answers: dict[str, str]) -> None:
        if self._suppliers:
            self._restart_without_suppliers()
            return
        if BEHIND in answers.values():
            self._fetcher.stop()
            # A peer has compacted the missing records. The reason is part of a server log event, so do not reword it.
            self._checkpoint_receiver.begin(self._gaps[0].before.seq + 1, "the logs of others begin later")
            return
        self._excluded_peers = set()  # Their logs may have changed, so ask them again.
        gap = self._gaps[0]
        self._refusals.update(answers)
        answers = self._refusals
        is_early = not answers and self.current_turn.now_ms - self._began_ms < FIRST_ANSWERS_MS
        if answers != self._told and not is_early:
            self._told = dict(answers)
            silent = [peer for peer in self.contacts.peers if peer not in answers]
            self.current_turn.log_event(
                "warning",
                log_events.REPAIR_LACKS_RECORDS,
                from_seq=gap.first_seq,
                to_seq=gap.last_seq,
                answers=", ".join(f"{peer}: {why}" for peer, why in sorted(answers.items())) or "none",
                waiting_for=",".join(silent) or "nobody",
            )
        if self._has_joined or any(peer not in answers for peer in self.contacts.peers):
            self._lost_since_ms = None
        elif self._lost_since_ms is None:
            self._lost_since_ms = self.current_turn.now_ms
        elif self.current_turn.now_ms - self._lost_since_ms >= self._lost_ms_max:
            raise EntriesLost(gap, answers)

    def _give_up(self, reason: str) -> None:
        self._fetcher.stop()
        self._is_writing = True
        self.current_turn.log_event("warning", log_events.CORRUPT_TAIL_TRUNCATED, reason=reason)
        self.current_turn.outputs.disk.append(TruncateAtGap(self._gaps[0], reason))

    # Disk events

    def on_gap_written(self, is_closed: bool, gaps: tuple[Gap, ...]) -> None:
        self._is_writing = False
        self._gaps = gaps
        if is_closed:
            self.current_turn.incidents.repaired["log"] += 1
            if self._is_full:
                self._is_full = False
                self.current_turn.log_event("info", log_events.REPAIR_DISK_HAS_SPACE)
            self._repair_next_gap()
        else:
            self._ask()

    def on_gap_write_rejected(self, reason: str, gaps: tuple[Gap, ...]) -> None:
        """Restart the repair of the first gap, because its draft was discarded or the files on disk have changed."""
        self._is_writing = False
        is_same = bool(gaps) and gaps[0] == self._gaps[0]
        self._gaps = gaps
        if not self._is_full:
            self.current_turn.log_event("info", log_events.REPAIR_RESTARTED, reason=reason)
        if not gaps:  # The gap may have become a corrupt tail, so the log does not count as repaired.
            self.current_turn.outputs.restart = True
        elif is_same and self._is_full:
            self._begin_due_ms = self.current_turn.now_ms + FULL_PAUSE_MS
        elif is_same:
            self._begin_gap()
        else:
            self._repair_next_gap()

    def on_disk_full(self, text: str) -> None:
        """Report a full disk, once until the next gap is filled.

        The draft has been discarded, so the next write is rejected without showing whether space is available. The gap
        is then fetched again every `FULL_PAUSE_MS` until the repair succeeds.
        """
        if not self._is_full:
            self._is_full = True
            self.current_turn.log_event("error", log_events.REPAIR_DISK_FULL, reason=text)

    def on_truncated_at_gap(self, cut: str) -> None:
        self.current_turn.log_event("warning", log_events.RECORDS_DISCARDED, what=cut)
        self.current_turn.outputs.restart = True

    def on_fetched(self, link_id: int, token: int, after_seq: int, records: bytes, why: str) -> None:
        self._links.answer(link_id, Fetched(token, records, why, leads=False))

    def on_received(self, seq: int) -> None:
        """Reopen the log, which installs the checkpoint that was received."""
        self.current_turn.incidents.checkpoints_received += 1
        self._checkpoint_receiver.log_completion(seq)
        self.current_turn.outputs.restart = True

    def on_checkpoint_read(self, link_id: int, token: int, seq: int, size: int, data: bytes) -> None:
        self._links.answer(link_id, piece_of(token, seq, size, data))

    # Link events

    def _link_opened(self, link: Link) -> None:
        """Do nothing. The fetcher uses the new link in its next round."""

    def _link_lost(self, link: Link) -> None:
        self._fetcher.on_gone(link)
        self._checkpoint_receiver.fetcher.on_gone(link)

    def _take_message(self, link: Link, message: Message) -> None:
        if isinstance(message, Fetched):
            self._fetcher.on_fetched(link.peer, message)
        elif isinstance(message, CheckpointPiece):
            self._checkpoint_receiver.fetcher.on_fetched(link.peer, message)
        elif isinstance(message, FetchCheckpoint):
            self.current_turn.outputs.reads.append(read_op_for(link.id, message))
        elif isinstance(message, Fetch):
            place = (message.after_seq, message.after_checksum)
            bytes_max = min(message.bytes_max, FETCH_BYTES_MAX)
            self.current_turn.outputs.reads.append(FetchFromDamaged(link.id, message.token, *place, bytes_max))
