"""Scrubbing: finds and repairs corruption in the log while the node is serving.

    scrub -> corrupt range -> transfer leadership -> get records from memory or a peer -> validate -> write -> recheck

A scrub pass rereads every record at a limited rate and compares it with the checksums held in memory. A range that
fails to be read for a peer or a checkpoint is checked immediately. Corrupt records are rewritten from the in-memory
tail of the log if they are still there, and otherwise from a peer's copy. The replacement must match the checksums in
memory, so it is identical to the lost data.

The node's applied state is unaffected, so it remains a voter. A leader transfers leadership, however, because its disk
is suspect. If the corrupt records are uncommitted and no peer has them, the node refuses to lead at all. It could not
replicate its log past them, and the other members can elect a leader without it. If a checkpoint covers them, a
follower that needs them fetches that checkpoint instead.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from math import inf

from kvnode import log_events
from kvnode.log.mark import RecordEnd
from kvnode.log.record import BadRecord, split
from kvnode.log.repair.scrub import BadRange
from kvnode.node.context import NodeContext
from kvnode.node.disk_ops import DAMAGED, DIFFERS, ENDS, RepairRecords, ScrubRecords
from kvnode.node.peers.peers import Peers
from kvnode.node.repair.record_fetcher import PAUSE_MS, Answer, RecordFetcher, records_after

PIECE_BYTES = (256 * 1024, 1024 * 1024)
"""Minimum and maximum size of one read. Within these bounds, the size is what the scrub rate allows per sweep."""
SWEEP_MS = 50
SUSPECTS_MAX = 100
HEAL_AGAIN_MS = LOOK_AGAIN_MS = 1000.0
REPEAT_NOTE_MS = 60_000.0
"""Minimum interval between server log lines about a scrub or repair that keeps failing."""


@dataclass(frozen=True, slots=True)
class _Bad:
    """A corrupt range of records, (after_seq, last_seq]. `evidence` is the expected checksum of the last one."""

    after_seq: int
    last_seq: int
    evidence: int | None


class Scrubber:
    def __init__(self, node: NodeContext, peers: Peers, on_lacking: Callable[[str, int], None]) -> None:
        """`on_lacking(peer, last_seq)` reports a peer that lacks a corrupt range which no other peer has supplied."""
        self.raft = node.raft
        self._on_lacking = on_lacking
        self._peers = peers
        self._pause_ms = node.config.scrub_pause_ms
        self._turn = node.turn
        self._tail = peers.tail
        self._bytes_per_ms = node.config.scrub_bytes_per_second / 1000
        self._piece_bytes = min(max(PIECE_BYTES[0], int(self._bytes_per_ms * SWEEP_MS)), PIECE_BYTES[1])
        self._due_ms = node.turn.now_ms + node.config.scrub_pause_ms if self._bytes_per_ms else inf
        self.at_seq = 0  # progress of the current pass, or 0 between passes
        # A pass stops at the seq that was durable when it started. Otherwise it might never finish under load.
        self._pass_to_seq = 0
        self._found_before = 0  # the value of `found` when this pass began
        self._is_reading = self._is_in_pass = False
        self._suspects: deque[int] = deque()  # the records after these seqs are checked first
        self._bad: deque[_Bad] = deque()  # corrupt ranges awaiting repair, starting with the current one
        self._unavailable: _Bad | None = None  # the last corrupt range for which all peers were asked in vain
        self._only_here: _Bad | None = None  # a corrupt range that none of the answering peers has
        self._is_healing = False
        self._healing_parts: list[bytes] = []
        self._healed_to = 0  # the last seq of the corrupt range that has been fetched so far
        self._heal_due_ms = self._look_due_ms = self._noted_ms = -inf
        self.passes = self.bytes_read = self.found = self.healed = 0
        self.fetcher = RecordFetcher(self, node.turn, peers.links, node.nonces.record_fetch)

    @property
    def damaged_entries(self) -> int:
        """The number of entries that are known to be corrupt on disk and have not been repaired yet."""
        return sum(bad.last_seq - bad.after_seq for bad in self._bad)

    @property
    def unavailable_seq(self) -> int:
        """If no peer has supplied a corrupt range, the first seq of the newest corrupt range. Otherwise 0."""
        return max(bad.after_seq for bad in self._bad) + 1 if self._unavailable in self._bad else 0

    # Finding corruption

    def suspect(self, after_seq: int) -> None:
        """Schedule an immediate check of the records after `after_seq`."""
        if after_seq not in self._suspects and len(self._suspects) < SUSPECTS_MAX:
            self._suspects.append(after_seq)

    def on_read(self, peer: str, token: int, data: bytes) -> None:
        """Handle the result of reading records for a peer, and schedule a check if they were unreadable."""
        unreadable_after_seq = self._peers.on_read(peer, token, data)
        if unreadable_after_seq is not None:
            self.suspect(unreadable_after_seq)

    def sweep(self) -> None:
        """Start the next repair and the next read if they are due. The node calls this periodically."""
        self.fetcher.tick()
        self._check_fitness()
        if self._bad and not self._is_healing and self._turn.now_ms >= self._heal_due_ms:
            self._heal_next()
        if self._is_reading or self._turn.now_ms < self._look_due_ms:
            return
        if self._suspects:
            self._scrub_after(self._suspects.popleft())
        elif self._turn.now_ms >= self._due_ms:
            self._scrub_after(self.at_seq)

    def _scrub_after(self, after_seq: int) -> None:
        index = self.raft.index
        expected = []
        is_pass = after_seq == self.at_seq and self._turn.now_ms >= self._due_ms
        if is_pass and after_seq < index.base_seq:
            after_seq = index.base_seq  # Skip the compacted part of the log.
        if is_pass and self.at_seq == 0:
            self._found_before = self.found
            self._pass_to_seq = self.raft.durable_seq
        if is_pass and after_seq >= self._pass_to_seq:
            self._end_pass()
            return
        if index.ends_at(after_seq) and after_seq < self.raft.durable_seq:
            expected = index.records_after(after_seq, self._piece_bytes)
            while expected and expected[-1][0] > self.raft.durable_seq:
                expected.pop()
        if expected:
            self._is_reading, self._is_in_pass = True, is_pass
            self._turn.outputs.reads.append(ScrubRecords(after_seq, index.checksum_at(after_seq), expected))
        elif is_pass:
            self._end_pass()  # The log was truncated at this position during the pass.

    def _end_pass(self) -> None:
        if self.at_seq:
            self.passes += 1
            found = self.found - self._found_before
            # This event reports a completed scrub pass.
            self._turn.log_event("info", log_events.SCRUB_FINISHED, to_seq=self.at_seq, damaged_places=found)
        self.at_seq = 0
        self._due_ms = self._turn.now_ms + self._pause_ms

    def on_scrubbed(self, after_seq: int, expected: list[tuple[int, int]], bad: list[BadRange], size: int) -> None:
        self._is_reading = False
        self.bytes_read += size
        if self._is_in_pass and self._bytes_per_ms:
            self.at_seq = expected[-1][0]
            self._due_ms = self._turn.now_ms + size / self._bytes_per_ms
        for each in bad if self._is_still_there(expected) else ():
            self._found(each)

    def on_not_scrubbed(self, after_seq: int, reason: str) -> None:
        """Retry later after a read failed for a reason that does not indicate corruption."""
        self._is_reading = False
        self._look_due_ms = self._turn.now_ms + LOOK_AGAIN_MS
        if not self._is_in_pass:
            self.suspect(after_seq)
        self._note_repeatedly(log_events.SCRUB_FAILED, {"reason": reason})

    def _is_still_there(self, expected: list[tuple[int, int]]) -> bool:
        """Whether the scrubbed records are still in the log. They may have been truncated and replaced meanwhile."""
        index = self.raft.index
        last_seq, checksum = expected[-1]
        return index.ends_at(last_seq) and index.checksum_at(last_seq) == checksum

    def _found(self, found: BadRange) -> None:
        after_seq, last_seq, reason = found
        bad = _Bad(after_seq, last_seq, self._expected_checksum(after_seq, last_seq))
        if bad.evidence is None or bad in self._bad:
            return
        self.found += 1
        self._turn.incidents.found["log"] += 1
        self._bad.append(bad)
        fields: dict[str, object] = {"from_seq": after_seq + 1, "to_seq": last_seq, "reason": reason}
        self._turn.log_event("error", log_events.RECORDS_CORRUPT, **fields)
        if self.raft.leading is not None and not self.raft.leading.is_transferring:
            successor = self.raft.transfer()
            if successor is not None:
                self._turn.log_event(
                    "info", log_events.TRANSFERRING_LEADERSHIP, to=successor, because="the log is corrupt"
                )

    def _check_fitness(self) -> None:
        bad, raft = self._only_here, self.raft
        if bad is not None and (bad not in self._bad or self._is_outdated(bad) or bad.last_seq <= raft.commit_seq):
            bad = self._only_here = None
        raft.has_unrepairable_record = bad is not None
        if raft.has_unrepairable_record and raft.leading is not None and not raft.leading.is_transferring:
            because = "the log has corrupt records that no peer can supply, so this leader cannot replicate it"
            self._turn.log_event("warning", log_events.STEPPING_DOWN, because=because)
            raft.step_down()

    def _expected_checksum(self, after_seq: int, last_seq: int) -> int | None:
        """Return the checksum at `last_seq`, or None if the range is not in the log or is not fully durable."""
        index = self.raft.index
        if last_seq > self.raft.durable_seq or not index.ends_at(after_seq) or not index.ends_at(last_seq):
            return None
        return index.checksum_at(last_seq)

    # Repairing one range at a time

    def _is_outdated(self, bad: _Bad) -> bool:
        """Whether the range has been removed from the log, and possibly replaced, since it was found."""
        return self._expected_checksum(bad.after_seq, bad.last_seq) != bad.evidence

    def _heal_next(self) -> None:
        bad = self._bad[0]
        if self._is_outdated(bad):
            self._bad.popleft()
            return
        self._is_healing = True
        self._healing_parts = []
        self._healed_to = bad.after_seq
        raw = self._tail.read(bad.after_seq, bad.last_seq)
        if raw is not None:
            self._write(raw)
        else:
            self.fetcher.ask(records_after(bad.after_seq, self.raft.index.checksum_at(bad.after_seq)))

    def _write(self, data: bytes) -> None:
        bad, index = self._bad[0], self.raft.index
        self.fetcher.stop()
        before = RecordEnd(bad.after_seq, index.term_at(bad.after_seq), index.checksum_at(bad.after_seq))
        self._turn.outputs.disk.append(RepairRecords(before, bad.last_seq, data))

    def on_records(self, peer: str, answer: Answer) -> str | None:
        bad, index = self._bad[0], self.raft.index
        if self._is_outdated(bad):
            self._start_over()
            return None
        try:
            found = split(answer.records)
        except BadRecord:
            return DAMAGED
        before = self._healed_to
        for record in found:
            if record.last_seq > bad.last_seq:
                break
            is_right = record.first_seq == self._healed_to + 1 and index.ends_at(record.last_seq)
            if not is_right or index.checksum_at(record.last_seq) != record.checksum:
                return DIFFERS
            self._healing_parts.append(record.raw)
            self._healed_to = record.last_seq
        if self._healed_to == before:
            return DIFFERS
        if self._healed_to == bad.last_seq:
            self._write(b"".join(self._healing_parts))
        else:
            self.fetcher.ask(records_after(self._healed_to, index.checksum_at(self._healed_to)))
        return None

    def on_refused(self, peer: str, why: str, leads: bool) -> None:
        """Do nothing. The fetcher tries the next peer or retries later."""

    def on_round_over(self, answers: dict[str, str]) -> None:
        bad = self._bad[0]
        if self._is_outdated(bad):
            self._start_over()
        else:
            self._unavailable = bad
            told = ", ".join(f"{peer}: {why}" for peer, why in sorted(answers.items())) or "none"
            fields: dict[str, object] = {"from_seq": bad.after_seq + 1, "to_seq": bad.last_seq, "answers": told}
            self._note_repeatedly(log_events.RECORDS_UNAVAILABLE, fields)
            lacking = [peer for peer, why in answers.items() if why in (ENDS, DIFFERS)]
            if answers and len(lacking) == len(answers):
                self._only_here = bad
            for peer in lacking:
                self._on_lacking(peer, bad.last_seq)
            if len(self._bad) > 1:  # Peers may be able to supply the other ranges.
                self._start_over()
                self._bad.rotate(-1)
                self._heal_due_ms = self._turn.now_ms + PAUSE_MS

    def _start_over(self) -> None:
        self.fetcher.stop()
        self._is_healing = False

    def on_repaired(self, after_seq: int, to_seq: int) -> None:
        self._is_healing = False
        self._healing_parts = []
        self.healed += 1
        self._turn.incidents.repaired["log"] += 1
        self._bad.popleft()
        self.suspect(after_seq)
        self._turn.log_event("info", log_events.RECORDS_REPAIRED, from_seq=after_seq + 1, to_seq=to_seq)

    def on_not_repaired(self, after_seq: int, to_seq: int, reason: str) -> None:
        """Retry a failed repair later, and also check the records just before the range."""
        self._is_healing = False
        self._healing_parts = []
        self._bad.rotate(-1)
        self._heal_due_ms = self._turn.now_ms + HEAL_AGAIN_MS
        self.suspect(self.raft.index.end_at_or_before(max(0, after_seq - 1), self.raft.term))
        self._note_repeatedly(log_events.RECORDS_NOT_REPAIRED, {"reason": reason})

    def _note_repeatedly(self, event: str, fields: dict[str, object]) -> None:
        if self._turn.now_ms - self._noted_ms >= REPEAT_NOTE_MS:
            self._noted_ms = self._turn.now_ms
            self._turn.log_event("error", event, **fields)
