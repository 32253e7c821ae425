"""An archiver that runs the requests of `kvnode archive` at random nodes, including those that the tool would leave.

S35: An archiver takes only committed records and checkpoints, and no node reports more as archived than it has taken.
No node contradicts a committed record, or confirms a clone's.
"""

from __future__ import annotations

from typing import Any

from kvclient.request_base import Request
from kvnode import versions
from kvnode.admin.archive.upstream import CompactedError, ContradictedError, Upstream
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.errors import Failure
from kvnode.admin.fetching.client_port import ClientPortTransport
from kvnode.admin.history.archive.contents import checkpoint_header
from kvnode.log.mark import BEGINNING, RecordEnd
from kvnode.log.record import BadRecord, split
from kvnode.node.protocol.reports import ARCHIVE_STATES
from tests.simulation.checks import Checks
from tests.simulation.job_clients import TEMPORARY, SynchronousClient
from tests.simulation.world import Violation


class Unanswered(Exception):
    """A Replay has run out of replies. Its argument is the next request."""


class Replay:
    """A connection that repeats the replies so far. Blocking code runs in virtual time by starting again after each."""

    def __init__(self, replies: list[Any]) -> None:
        self._replies = list(replies)

    def execute(self, request: Request[Any], timeout: float) -> Any:
        if not self._replies:
            raise Unanswered(" ".join(word.decode() if isinstance(word, bytes) else str(word) for word in request.args))
        return request.decode(self._replies.pop(0))


class Archiver(SynchronousClient):
    expected_errors = (*TEMPORARY, "TRYAGAIN")
    version = versions.IDENTITIES

    def __init__(self, checks: Checks) -> None:
        super().__init__("archiver", checks, checks.world.options.safety_ms / 100)
        self._end = BEGINNING
        self._identity = ""

    def start(self) -> None:
        self.rest()

    def _act(self) -> None:
        self._identity = self._identity or self._host.node.compatibility.identity
        if (draw := self.random.random()) < 0.05:
            self._fail("moves on")
        elif draw < 0.25 and self._end.seq:
            self._confirm([], is_clones=draw < 0.15)
        else:
            self._fetch([])

    def _confirm(self, replies: list[Any], *, is_clones: bool) -> None:
        """Ask about the end of the archive as a restarted archiver does, or about a clone's record at that seq."""
        transport, end = ClientPortTransport(self._host.id, Replay(replies)), self._end
        try:
            self._upstream()._confirm(end.seq, end.checksum ^ is_clones, transport)
        except Unanswered as request:
            self._ask(str(request), lambda reply: self._confirm([*replies, reply], is_clones=is_clones))
        except Failure as error:
            self._require(is_clones or not isinstance(error, ContradictedError), f"is contradicted at {end}: {error}")
            self._fail(f"gets {error}")
        else:
            self._require(not is_clones, f"has a clone's record confirmed at seq {end.seq}")
            self.world.count("archive confirmations")
            self.rest()

    def _upstream(self) -> Upstream:
        return Upstream(Connector(cluster_identity=self._identity), [])

    def _fetch(self, replies: list[Any]) -> None:
        transport = ClientPortTransport(self._host.id, Replay(replies))
        try:
            batch = self._upstream()._fetch(self._end, transport)
        except Unanswered as request:
            self._ask(str(request), lambda reply: self._fetch([*replies, reply]))
        except CompactedError:
            self._ask("BACKUP CHECKPOINT 0 0", self._skip_gap)
        except Failure as error:
            self._require(not isinstance(error, ContradictedError), f"is contradicted at {self._end}: {error}")
            self._fail(f"gets {error}")
        else:
            self._check_records(batch.data())
            if self.random.random() < 0.7:  # Otherwise the upload fails.
                self._end = batch.end
            state, interval_ms = self.random.choice(ARCHIVE_STATES), self.random.choice((0, 5000))
            self._ask(f"BACKUP ARCHIVED {self._end.seq} 1 {state} {interval_ms}", self._check_reports)

    def _skip_gap(self, reply: list[Any]) -> None:
        try:
            end = checkpoint_header(reply[0]).end
        except BadRecord:
            self._fail("finds no intact checkpoint")
            return
        self._check_committed(end)
        self.world.count("archive gaps")
        self._end = end
        self.rest()

    def _check_records(self, data: bytes) -> None:
        for record in split(data):
            self._check_committed(RecordEnd(record.last_seq, record.term, record.checksum))
            self.world.count("archived records")

    def _check_committed(self, end: RecordEnd) -> None:
        self._require(self.checks.committed.get(end.seq) == end.checksum, f"takes {end}, which is not committed")

    def _check_reports(self, reply: object) -> None:
        reported = max(self._end.seq, self.checks.archived_by_fuzzers)
        for host in self.checks.hosts:
            seq = dict(host.node.status.archive.fields()).get("archive_seq", 0) if host.node else 0
            self._require(seq <= reported, f"is at {self._end}, but {host.id} reports seq {seq}")
        self.rest()

    def _require(self, condition: bool, text: str) -> None:
        if not condition and self.world.rolled_back_at is None:
            raise Violation(f"S35 the archiver {text} [{self._host!r}]")
