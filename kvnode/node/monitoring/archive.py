"""Tracks how far `kvnode archive` has come, and keeps the log that it still needs.

An archiver reports to one node, which tells its peers. Members also repeat what they know, so that it survives all but
a restart of the whole cluster. It is not logged, because each such entry would have to be archived and reported in
turn. Only the setting `archive_lag_warn_ms` records that the cluster should have an archive.
"""

from __future__ import annotations

from collections import deque
from dataclasses import replace
from math import inf
from typing import Final

from kvnode import versions
from kvnode.node.context import NodeContext
from kvnode.node.monitoring.info import Fields
from kvnode.node.peers.peers import Peers
from kvnode.node.protocol.reports import ARCHIVE_OK, ArchiveProgress, ArchiverReport
from kvnode.node.repair.pins import Pins

REPEAT_MS: Final = 1000.0
SHOWN_MS: Final = 60_000.0
"""Without the setting, the archive is tracked for this long after a report."""
LAG_MS_MAX: Final = 2**48
"""Limit on the lag that is taken from a peer, so that it can grow and still fit in a message."""
NUMBER_MAX: Final = 2**63 - 1
RESOLUTION: Final = 0.01
"""Commits within this share of the lag get one timestamp. A year of lag therefore takes fewer than 2,000."""


class ArchiveTracker:
    def __init__(self, node: NodeContext, peers: Peers, pins: Pins) -> None:
        self._node, self._peers, self._pins = node, peers, pins
        self._turn, self._raft = node.turn, node.raft
        self._seq = 0  # the highest seq that any archiver has reported
        self._unarchived: deque[tuple[int, float]] = deque()  # ranges of entries: (last seq, time of the first commit)
        self._unsent_pin = 0  # the lowest pinned seq that the peers have not been sent yet, or 0
        self._reported_ms = self._sent_ms = -inf
        self._latest = ArchiverReport(0, 0, ARCHIVE_OK, 0)  # Its number is 0 until an archiver reports.
        self._latest_ms = 0.0  # when that report was made

    def on_report(self, seq: int, state: str, interval_ms: int) -> None:
        """A seq that is not committed here counts as the commit seq, so that a wrong one cannot hide later lag."""
        seq = min(seq, self._raft.commit_seq)
        self._advance(seq)
        self._pin(seq)
        if seq:
            self._unsent_pin = min(seq, self._unsent_pin or seq)
        if state == ARCHIVE_OK and seq < self._seq:
            state = self._latest.archive_state  # A problem lasts until an archive has all that was reported before.
        # The clock orders the reports even if this node has restarted, and has not heard of the earlier ones yet.
        number = min(max(self._latest.number + 1, int(self._turn.wall_ms)), NUMBER_MAX)
        self._latest, self._latest_ms = ArchiverReport(number, 0, state, interval_ms), self._turn.now_ms
        self._sent_ms = -inf

    def on_relayed_report(self, peer: str, report: ArchiverReport) -> None:
        if (report.number, report.archive_state) > (self._latest.number, self._latest.archive_state):
            self._latest, self._latest_ms = report, self._turn.now_ms - min(report.age_ms, LAG_MS_MAX)
            self._reported_ms = max(self._reported_ms, self._latest_ms)

    def on_progress(self, peer: str, progress: ArchiveProgress) -> None:
        self._advance(progress.seq)
        if progress.pinned_seq:
            self._pin(progress.pinned_seq)
        if progress.seq == self._seq and progress.lag_ms > self._lag_ms():
            last_seq = self._unarchived.popleft()[0] if self._unarchived else self._seq + 1
            self._unarchived.appendleft((last_seq, self._turn.now_ms - min(progress.lag_ms, LAG_MS_MAX)))

    def _advance(self, seq: int) -> None:
        self._seq = max(self._seq, seq)
        while self._unarchived and self._unarchived[0][0] <= self._seq:
            self._unarchived.popleft()

    def _pin(self, seq: int) -> None:
        """An empty archive, or one that this log no longer continues, will start from a checkpoint."""
        self._reported_ms = self._turn.now_ms
        if seq and seq >= self._raft.index.base_seq:
            self._pins.use_log(seq)

    def _is_tracked(self) -> bool:
        return self._node.config.archive_lag_warn_ms > 0 or self._turn.now_ms - self._reported_ms < SHOWN_MS

    def _lag_ms(self) -> int:
        return int(self._turn.now_ms - self._unarchived[0][1]) if self._unarchived else 0

    def _has_report(self) -> bool:
        return self._latest.number > 0 and self._node.keyspace.version >= versions.ARCHIVE_STATE

    def _report_age_ms(self) -> int:
        return int(self._turn.now_ms - self._latest_ms)

    def sweep(self) -> None:
        if not self._is_tracked():
            self._unarchived.clear()
            return
        self._note_commits()
        is_due = self._unsent_pin or self._turn.now_ms - self._sent_ms >= REPEAT_MS
        if is_due and self._node.keyspace.version >= versions.ARCHIVE_PROGRESS:
            self._sent_ms = self._turn.now_ms
            for peer in self._raft.peers:
                self._peers.send(peer, ArchiveProgress(self._seq, self._lag_ms(), self._unsent_pin))
                if self._has_report():
                    self._peers.send(peer, replace(self._latest, age_ms=self._report_age_ms()))
        self._unsent_pin = 0

    def _note_commits(self) -> None:
        commit_seq, now_ms = self._raft.commit_seq, self._turn.now_ms
        last_seq, since_ms = self._unarchived[-1] if self._unarchived else (self._seq, -inf)
        if commit_seq <= last_seq:
            return
        if now_ms - since_ms < RESOLUTION * self._lag_ms():
            self._unarchived[-1] = commit_seq, since_ms
        else:
            self._unarchived.append((commit_seq, now_ms))

    def fields(self) -> Fields:
        if self._is_tracked():
            yield "archive_seq", self._seq
            yield "archive_lag_ms", self._lag_ms()
            limit_ms = self._node.config.archive_lag_warn_ms
            yield "archive_lag_warn_ms", limit_ms + self._latest.interval_ms if limit_ms else 0
            if self._has_report():
                yield "archive_state", self._latest.archive_state
                yield "archive_report_age_ms", self._report_age_ms()
