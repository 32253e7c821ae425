"""Closing the holes of a stopped node's log with records of running members: the healing of node/repair/repair_mode.py,
without a node. For `kvnode repair`.

Safety: As there, nothing is taken on trust: records count when they continue the good one before the hole, and the good
one after it continues them. What no member has stays as it is. Only a node that runs may decide that it was never
committed, for it also sees to it that a leader brings it up to date before it votes again.

A connection that breaks is made again, for a while; then the next member goes on where that was. What is closed stays
closed; a hole that was not, when the process ends, is begun again by the next run.
"""

from __future__ import annotations

import time
from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence

from kvnode.log.damage import Hole, entries
from kvnode.log.errors import DoesNotFit
from kvnode.log.identity import Identity
from kvnode.log.repair.damaged import DamagedLog
from kvnode.log.repair.filler import take_missing
from kvnode.members import Address
from kvnode.node.disk_ops import BEHIND, DAMAGED, DIFFERS, ENDS
from kvnode.node.repair.record_fetcher import FETCH_BYTES_MAX
from kvnode.node.wire import Fetched
from kvnode.runtime.records_client import RecordsClient, RecordsError, Unreachable

PATIENCE_S = 10.0
"""So long a member that was reached once, and cannot be now, is waited for."""
PAUSE_S = 0.2
_WHY = {
    ENDS: "its log ends before them",
    DIFFERS: "it has another history there",
    BEHIND: "its log begins later",
    DAMAGED: "its own log is damaged there",
}


class NotGivenError(Exception):
    """Nobody gave the records of this hole. `answers`: why each member did not, a phrase each."""

    def __init__(self, hole: Hole, answers: Mapping[Address, str]) -> None:
        told = "; ".join(f"{address}: {why}" for address, why in answers.items())
        super().__init__(
            f"no member gave {entries(hole.first_seq, hole.last_seq)}: {told}. Try it with other members, or start the "
            "node: it asks all of them until one has it, and says so when none can."
        )


class Source:
    """A member that was reached once. When the connection breaks it is dialed again, for a while."""

    def __init__(self, address: Address, whose: Identity) -> None:
        """Dials, as the node whose log is healed. Raises RecordsError."""
        self.address = address
        self._whose = whose
        self._client: RecordsClient | None = self._dial()

    def _dial(self) -> RecordsClient:
        return RecordsClient(self.address, self._whose.cluster_id, self._whose.node_id)

    def fetch(self, after_seq: int, after_checksum: int) -> Fetched:
        """Raises RecordsError."""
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
    """`sources` are asked in this order. `closed`: the holes that are. `given`: how many of their entries came from
    each member. `bytes`: all that was fetched; `progress` is called with that."""

    def __init__(self, log: DamagedLog, sources: Sequence[Source], progress: Callable[[int], None]) -> None:
        self.closed: list[Hole] = []
        self.given: Counter[Address] = Counter()
        self.bytes = 0
        self._log = log
        self._sources = sources
        self._progress = progress

    def run(self) -> None:
        """Close all holes, from the first on. Raises NotGivenError, LogError; what is closed then stays closed."""
        while self._log.holes:
            hole = self._log.holes[0]
            self._close(hole)
            self.closed.append(hole)

    def _close(self, hole: Hole) -> None:
        if hole.first_seq > hole.last_seq:
            self._log.heal([], is_first=True)  # bytes between good records, or a segment's header alone
            return
        answers: dict[Address, str] = {}
        # What the first one gives may lead astray, if it has a history that never came to be: then without it.
        for first in range(len(self._sources)):
            if self._fill(hole, self._sources[first:], answers):
                return
        raise NotGivenError(hole, answers)

    def _fill(self, hole: Hole, sources: Sequence[Source], answers: dict[Address, str]) -> bool:
        """Fill the hole from its beginning; where one cannot go on, the next one may."""
        at = hole.before
        given: Counter[Address] = Counter()
        queue = deque(sources)
        helpless = 0
        while at.seq < hole.last_seq:
            source = queue[0]
            try:
                answer = source.fetch(at.seq, at.checksum)
                if not answer.records:
                    raise RecordsError(_WHY.get(answer.why, f"it answers {answer.why!r:.40}"))
                records, end = take_missing(hole, at, answer.records)
                self._log.heal(records, is_first=at == hole.before)
            except (RecordsError, DoesNotFit) as error:
                answers[source.address] = str(error)
                queue.rotate(-1)
                helpless += 1
                if helpless == len(queue):
                    return False
                continue
            helpless = 0
            self.bytes += sum(record.size for record in records)
            given[source.address] += end.seq - at.seq
            at = end
            self._progress(self.bytes)
        self.given += given
        return True
