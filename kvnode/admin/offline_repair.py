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

from collections import Counter, deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from operator import methodcaller
from pathlib import Path

from kvnode.admin.cluster.connector import Connector
from kvnode.admin.directory_info import find_holder, require_data_directory
from kvnode.admin.errors import Denied, Failure, NoAnswer, Refusal
from kvnode.admin.fetching.errors import (
    ClientPort,
    FetchError,
    TlsRefused,
)
from kvnode.admin.fetching.fetcher import LogFetcher
from kvnode.admin.fetching.peer_port import PeerPortTransport
from kvnode.admin.reporter import Progress, Reporter
from kvnode.config.config import PEER_PORT_OFFSET
from kvnode.config.members import Address
from kvnode.log.damage import Gap, entries
from kvnode.log.directory import LOCK, check_file_types, owners, read_identity, segment_paths
from kvnode.log.errors import DoesNotFit, LogError
from kvnode.log.files import REAL
from kvnode.log.identity import Identity
from kvnode.log.record import BadRecord
from kvnode.log.repair.damaged import DamagedLog
from kvnode.log.repair.filler import select_missing_records
from kvnode.node.disk_ops import BEHIND, DAMAGED, DIFFERS, ENDS

INFO_S = 2.0
_WHY = {
    ENDS: "its log ends before these entries",
    DIFFERS: "its log has diverged",
    BEHIND: "its log no longer has these entries",
    DAMAGED: "its copy is also corrupt",
}
Supplier = LogFetcher[PeerPortTransport]
"""A fetcher for a single member, because the repair must know who has supplied each record."""


class RecordsUnavailableError(Exception):
    """No member supplied the records for a gap. `answers` holds each member's reason as a short phrase."""

    def __init__(self, gap: Gap, answers: Mapping[Address, str]) -> None:
        reasons = "; ".join(why if str(address) in why else f"{address}: {why}" for address, why in answers.items())
        super().__init__(
            f"no member could supply {entries(gap.first_seq, gap.last_seq)}: {reasons}. Retry with other members, "
            "or start the node, which asks all members and reports an error if none has the entries."
        )


class Repair:
    """Fills the gaps of a corrupt log from `sources`, which are tried in order.

    `gaps` lists the gaps at the start and `closed` the repaired ones. `given` counts the entries in them that each
    member supplied. `bytes` is the total size of the fetched records, and `bytes_expected` estimates its final value
    from the average size of the readable entries.
    """

    def __init__(self, log: DamagedLog, sources: Sequence[Supplier], node_id: str, log_bytes: int) -> None:
        self.node_id = node_id
        self.gaps = tuple(log.gaps)
        missing = sum(len(range(gap.first_seq, gap.last_seq + 1)) for gap in self.gaps)
        self.bytes_expected = log_bytes * missing // max(log.last_seq - missing, 1)
        self.closed: list[Gap] = []
        self.given: Counter[Address] = Counter()
        self.bytes = 0
        self._log = log
        self._sources = sources

    def run(self, progress: Progress) -> None:
        """Fill all gaps in order. Raises `RecordsUnavailableError` or Failure; filled gaps stay repaired."""
        while self._log.gaps:
            gap = self._log.gaps[0]
            try:
                self._close(gap, progress)
            except LogError as error:
                raise Failure(str(error)) from None
            self.closed.append(gap)

    def _close(self, gap: Gap, progress: Progress) -> None:
        if gap.first_seq > gap.last_seq:
            self._log.repair([], is_first=True)  # No entries are missing: only stray bytes or a header are corrupt.
            return
        answers: dict[Address, str] = {}
        # The first source may supply uncommitted records from a diverged log. If the gap cannot be completed, start
        # again without that source.
        for first in range(len(self._sources)):
            if self._fill(gap, self._sources[first:], answers, progress):
                return
        raise RecordsUnavailableError(gap, answers)

    def _fill(self, gap: Gap, sources: Sequence[Supplier], answers: dict[Address, str], progress: Progress) -> bool:
        """Fill the gap from its start, moving to the next source whenever one fails. Return whether it succeeded."""
        at = gap.before
        given: Counter[Address] = Counter()
        queue = deque(sources)
        failed_sources = 0
        while at.seq < gap.last_seq:
            source = queue[0]
            try:
                answer = source.ask(methodcaller("fetch", at.seq, at.checksum))
                if not answer.records:
                    raise FetchError(_WHY.get(answer.why, f"unexpected reply {answer.why!r:.40}"))
                records, end = select_missing_records(gap, at, answer.records)
                self._log.repair(records, is_first=at == gap.before)
            except (FetchError, DoesNotFit) as error:
                answers[source.addresses[0]] = str(error)
                queue.rotate(-1)
                failed_sources += 1
                if failed_sources == len(queue):
                    return False
                continue
            failed_sources = 0
            self.bytes += sum(record.size for record in records)
            given[source.addresses[0]] += end.seq - at.seq
            at = end
            progress.of(self.bytes, self.bytes_expected)
        self.given += given
        return True


@contextmanager
def open_repair(connector: Connector, data: Path, addresses: Sequence[Address], reporter: Reporter) -> Iterator[Repair]:
    """Connect to the members and read the log, which stays locked until the block ends. Raises Refusal."""
    with ExitStack() as stack:
        try:
            require_data_directory(data)
            check_file_types(REAL, data)
            whose = _read_owner(data)
            if (holder := find_holder(data / LOCK)) is not None:  # `DamagedLog.open` takes the lock later.
                raise Refusal(
                    f"{data} is in use by process {holder}: node {whose.node_id} is running. A node repairs its log "
                    "automatically; to repair it manually, stop the node first."
                )
            sources = _reach(connector, addresses, whose, reporter)
            for source in sources:
                stack.callback(source.close)
            size = sum(path.stat().st_size for _, path in segment_paths(REAL, data))
            with reporter.progress("reading", size) as progress:
                log = DamagedLog.open(
                    data,
                    cluster_id=whose.cluster_id,
                    node_id=whose.node_id,
                    members=whose.members,
                    has_joined=whose.has_joined,
                    progress=progress.of,
                )
        except LogError as error:
            raise Refusal(str(error)) from None
        except OSError as error:
            raise Refusal(f"cannot read {error.filename or data}: {error.strerror}.") from None
        stack.callback(log.close)
        yield Repair(log, sources, whose.node_id, size)


def _read_owner(data: Path) -> Identity:
    """Return the node metadata. If `identity` is unreadable, use the segment headers. Raises Refusal or LogError."""
    try:
        return read_identity(REAL, data)
    except BadRecord as bad:
        found = set(owners(REAL, data))
        if len(found) != 1:
            raise Refusal(
                f"{data}: the identity file cannot be read ({bad.reason}), and the segments do not identify one node."
            ) from None
        return Identity(*found.pop(), members=(), may_vote=False)


def _reach(connector: Connector, addresses: Sequence[Address], whose: Identity, reporter: Reporter) -> list[Supplier]:
    """Connect to the members and report those that are unreachable. Raises Refusal if all are."""
    tls = connector.peer_context(reporter)
    dial = partial(
        PeerPortTransport, cluster_id=whose.cluster_id, node_id=whose.node_id, tls=tls, system=connector.system
    )

    def connect(address: Address) -> Supplier:
        supplier = LogFetcher(connector.system, [address], dial)
        supplier.switch_to(address)
        return supplier

    sources = []
    problems = []
    for address in addresses:
        try:
            try:
                sources.append(connect(address))
            except ClientPort:
                peer = Address(address.host, _peer_port(connector, address, reporter))
                reporter.note(f"{address} is a client port; using the peer port {peer} instead")
                sources.append(connect(peer))
        except TlsRefused as error:
            advice = connector.certificate_advice(f"the certificate of member {whose.node_id}")
            problems.append(f"{error}. {advice}")
        except FetchError as error:
            problems.append(str(error))
    if not sources:
        raise Refusal("; ".join(problems))
    for problem in problems:
        reporter.note(problem)
    return sources


def _peer_port(connector: Connector, address: Address, reporter: Reporter) -> int:
    """Return the peer port of the node with this client address, or the default if the node does not report it."""
    port = 0
    try:
        port = connector.info(str(address), "server raft", INFO_S).peer_port
    except Denied as error:
        reporter.note(f"cannot ask for the peer port of {error}")
    except NoAnswer:
        pass
    return port or address.port + PEER_PORT_OFFSET
