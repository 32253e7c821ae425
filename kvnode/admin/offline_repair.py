"""Repairs the log of a stopped node with records from running members, for `kvnode repair`.

This is the offline counterpart of node/repair/repair_mode.py. A lost connection is retried for a limited time, and then
the next member continues from the same position. If the process is interrupted, repaired gaps stay repaired, and the
next run starts the unfinished gap again.

Safety: fetched records are accepted only if their checksums chain to the intact records before and after the gap.
Otherwise a member with a diverged log could supply the wrong entries.

Safety: a gap that no member can fill is left unchanged. Only a running node may decide that its entries were never
committed, because that node also stays a non-voter until a leader has brought it up to date.
"""

from __future__ import annotations

import ssl
import time
from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence

from kvnode.admin.records_client import RecordsClient, RecordsError, Unreachable
from kvnode.config.members import Address
from kvnode.log.damage import Hole, entries
from kvnode.log.errors import DoesNotFit
from kvnode.log.identity import Identity
from kvnode.log.repair.damaged import DamagedLog
from kvnode.log.repair.filler import select_missing_records
from kvnode.node.disk.disk_ops import BEHIND, DAMAGED, DIFFERS, ENDS
from kvnode.node.repair.messages import Fetched
from kvnode.node.repair.record_fetcher import FETCH_BYTES_MAX

PATIENCE_S = 10.0
"""How long to keep reconnecting to a member after its connection is lost."""
PAUSE_S = 0.2
_WHY = {
    ENDS: "its log ends before these entries",
    DIFFERS: "its log has diverged",
    BEHIND: "its log no longer has these entries",
    DAMAGED: "its copy is also corrupt",
}


class RecordsUnavailableError(Exception):
    """No member supplied the records for a gap. `answers` holds each member's reason as a short phrase."""

    def __init__(self, hole: Hole, answers: Mapping[Address, str]) -> None:
        reasons = "; ".join(why if str(address) in why else f"{address}: {why}" for address, why in answers.items())
        super().__init__(
            f"no member could supply {entries(hole.first_seq, hole.last_seq)}: {reasons}. Retry with other members, "
            "or start the node, which asks all members and reports an error if none has the entries."
        )


class Source:
    """A member to fetch records from. A lost connection is retried for up to PATIENCE_S."""

    def __init__(self, address: Address, whose: Identity, tls: ssl.SSLContext | None = None) -> None:
        """Connect under the identity of the node that is being repaired. Raises RecordsError."""
        self.address = address
        self._whose = whose
        self._tls = tls
        self._client: RecordsClient | None = self._dial()

    def _dial(self) -> RecordsClient:
        return RecordsClient(self.address, self._whose.cluster_id, self._whose.node_id, tls=self._tls)

    def fetch(self, after_seq: int, after_checksum: int) -> Fetched:
        """Fetch the records that follow (after_seq, after_checksum), reconnecting if needed. Raises RecordsError."""
        patience_ends = time.monotonic() + PATIENCE_S
        while True:
            try:
                if self._client is None:
                    self._client = self._dial()
                return self._client.fetch(after_seq, after_checksum, FETCH_BYTES_MAX)
            except RecordsError as error:
                self.close()
                if not isinstance(error, Unreachable) or time.monotonic() >= patience_ends:
                    raise
                time.sleep(PAUSE_S)

    def close(self) -> None:
        if self._client is not None:
            self._client.close()
            self._client = None


class Repair:
    """Fills the gaps of a corrupt log from `sources`, which are tried in order.

    `closed` lists the repaired gaps, and `given` counts the entries in them that each member supplied. `bytes` is the
    total size of the fetched records, and is passed to `progress` whenever it grows.
    """

    def __init__(self, log: DamagedLog, sources: Sequence[Source], progress: Callable[[int], None]) -> None:
        self.closed: list[Hole] = []
        self.given: Counter[Address] = Counter()
        self.bytes = 0
        self._log = log
        self._sources = sources
        self._progress = progress

    def run(self) -> None:
        """Fill all gaps in order. Raises `RecordsUnavailableError` or LogError; filled gaps stay repaired."""
        while self._log.holes:
            hole = self._log.holes[0]
            self._close(hole)
            self.closed.append(hole)

    def _close(self, hole: Hole) -> None:
        if hole.first_seq > hole.last_seq:
            self._log.repair([], is_first=True)  # No entries are missing: only stray bytes or a header are corrupt.
            return
        answers: dict[Address, str] = {}
        # The first source may supply uncommitted records from a diverged log. If the gap cannot be completed, start
        # again without that source.
        for first in range(len(self._sources)):
            if self._fill(hole, self._sources[first:], answers):
                return
        raise RecordsUnavailableError(hole, answers)

    def _fill(self, hole: Hole, sources: Sequence[Source], answers: dict[Address, str]) -> bool:
        """Fill the gap from its start, moving to the next source whenever one fails. Return whether it succeeded."""
        at = hole.before
        given: Counter[Address] = Counter()
        queue = deque(sources)
        failed_sources = 0
        while at.seq < hole.last_seq:
            source = queue[0]
            try:
                answer = source.fetch(at.seq, at.checksum)
                if not answer.records:
                    raise RecordsError(_WHY.get(answer.why, f"unexpected reply {answer.why!r:.40}"))
                records, end = select_missing_records(hole, at, answer.records)
                self._log.repair(records, is_first=at == hole.before)
            except (RecordsError, DoesNotFit) as error:
                answers[source.address] = str(error)
                queue.rotate(-1)
                failed_sources += 1
                if failed_sources == len(queue):
                    return False
                continue
            failed_sources = 0
            self.bytes += sum(record.size for record in records)
            given[source.address] += end.seq - at.seq
            at = end
            self._progress(self.bytes)
        self.given += given
        return True
