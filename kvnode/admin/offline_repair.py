"""Repairs the log of a stopped node with records from running members, for `kvnode repair`.

This is the offline counterpart of node/repair/repair_mode.py. A lost connection is retried for a limited time, and then
the next member continues from the same position. If the process is interrupted, repaired gaps stay repaired, and the
next run starts the unfinished gap again.

The log that a start needs comes first. Once that has no gaps, the history before the checkpoint follows, and then the
checkpoints (checkpoint_repair.py).

Safety: fetched records are accepted only if their checksums chain to the intact records before and after the gap.
Otherwise a member with a diverged log could supply the wrong entries.

Safety: a gap that no member can fill is left unchanged. Only a running node may decide that its entries were never
committed, because that node also stays a non-voter until a leader has brought it up to date.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from operator import methodcaller
from pathlib import Path
from typing import Any

from kvnode.admin.checkpoint_repair import corrupt_checkpoints, fetch_checkpoint, rebuild_checkpoint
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
from kvnode.admin.verify import OK
from kvnode.config.config import PEER_PORT_OFFSET
from kvnode.config.members import Address
from kvnode.log import hard_state
from kvnode.log.checkpoint import checkpoint_path
from kvnode.log.damage import Gap, entries
from kvnode.log.directory import LOCK, check_file_types, owners, read_hard_state, read_identity, segment_paths
from kvnode.log.errors import DoesNotFit, LogError
from kvnode.log.files import REAL, replace_durably
from kvnode.log.history import start_of_corrupt_history
from kvnode.log.identity import Identity
from kvnode.log.record import SEQ_MAX, BadRecord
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
_START_ADVICE = (
    "Retry with other members, or start the node, which asks all members and reports an error if none has the entries."
)
Supplier = LogFetcher[PeerPortTransport]
"""A fetcher for a single member, because the repair must know who has supplied each record."""


class RecordsUnavailableError(Exception):
    """No member supplied `what`. `answers` holds each member's reason as a short phrase."""

    def __init__(self, what: str, answers: Mapping[Address, str]) -> None:
        reasons = "; ".join(why if str(address) in why else f"{address}: {why}" for address, why in answers.items())
        super().__init__(f"no member could supply {what}: {reasons}.")


class Repair:
    """Fills the gaps of a corrupt log, up to `to_seq`, from `sources`, which are tried in order.

    `gaps` lists the gaps at the start and `closed` the repaired ones. `given` counts the entries in them that each
    member supplied. `bytes` is the total size of the fetched records, and `bytes_expected` estimates its final value
    from the average size of the readable entries. `problems` says what no member could supply.
    """

    def __init__(self, log: DamagedLog, sources: Sequence[Supplier], log_bytes: int, to_seq: int = SEQ_MAX) -> None:
        self._log, self._sources, self._log_bytes, self._to_seq = log, sources, log_bytes, to_seq
        self.node_id = log.identity.node_id
        self.gaps = self._open_gaps()
        self.problems: list[str] = []
        missing = sum(len(range(gap.first_seq, gap.last_seq + 1)) for gap in self.gaps)
        self.bytes_expected = log_bytes * missing // max(log.last_seq - missing, 1)
        self.closed: list[Gap] = []
        self.given: Counter[Address] = Counter()
        self.bytes = 0

    def run(self, progress: Progress) -> None:
        """Fill the gaps in order. Raises Failure; filled gaps stay repaired."""
        position = 0
        while gaps := self._open_gaps()[position:]:
            try:
                with _failing():
                    self._close(position, progress)
                self.closed.append(gaps[0])
            except RecordsUnavailableError as error:
                if gaps[0].last_seq > self._log.checkpoint_seq:
                    self.problems.append(f"{error} {_START_ADVICE}")
                    return
                self.problems.append(str(error))
                position += 1  # The history after this gap is of use without it.

    def of_history(self, reporter: Reporter) -> Repair:
        """Return the repair of the log before the checkpoint. The later log must have no gaps. Raises Failure."""
        log = self._log
        with _failing(), reporter.progress("reading", self._log_bytes) as progress:
            if start := start_of_corrupt_history(REAL, log.directory, log.whose, log.base):
                log.extend_back(start, progress.of)
        return Repair(log, self._sources, self._log_bytes, log.checkpoint_seq)

    def repair_files(self) -> list[str]:
        """Repair the checkpoints and a corrupt copy in the ballot, and return a line for each. Raises Failure."""
        log, lines = self._log, []
        with _failing():
            for seq in corrupt_checkpoints(log):
                try:
                    source = "this node's log" if rebuild_checkpoint(log, seq) else self._fetch_checkpoint(seq)
                    lines.append(f"repaired {checkpoint_path(log.directory, seq)} from {source}")
                except RecordsUnavailableError as error:
                    self.problems.append(str(error))
            with suppress(BadRecord):  # Without a valid copy, only a start can recover.
                state, is_whole = read_hard_state(REAL, log.directory)
                if not is_whole:
                    replace_durably(log.files, log.directory / hard_state.NAME, hard_state.encode_hard_state(state))
                    lines.append(f"repaired {log.directory / hard_state.NAME} from its other copy")
        return lines

    def _open_gaps(self) -> list[Gap]:
        return [gap for gap in self._log.gaps if gap.last_seq <= self._to_seq]

    def _fetch_checkpoint(self, seq: int) -> Address:
        answers = {}
        for source in self._sources:
            try:
                fetch_checkpoint(self._log, seq, source)
            except FetchError as error:
                answers[source.addresses[0]] = str(error)
            else:
                return source.addresses[0]
        raise RecordsUnavailableError(f"the checkpoint at seq {seq}", answers)

    def _close(self, position: int, progress: Progress) -> None:
        gap = self._log.gaps[position]
        if gap.first_seq > gap.last_seq:  # No entries are missing: only stray bytes or a header are corrupt.
            self._log.repair([], is_first=True, position=position)
            return
        answers: dict[Address, str] = {}
        # The first source may supply uncommitted records from a diverged log. If the gap cannot be completed, start
        # again without that source.
        for first in range(len(self._sources)):
            if self._fill(position, self._sources[first:], answers, progress):
                return
        raise RecordsUnavailableError(entries(gap.first_seq, gap.last_seq), answers)

    def _fill(
        self, position: int, sources: Sequence[Supplier], answers: dict[Address, str], progress: Progress
    ) -> bool:
        """Fill the gap from its start, moving to the next source whenever one fails. Return whether it succeeded."""
        gap = self._log.gaps[position]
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
                self._log.repair(records, is_first=at == gap.before, position=position)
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
        yield Repair(log, sources, size)


def has_corrupt_history(report: Mapping[str, Any]) -> bool:
    """Whether a report of `kvnode verify` warns of corruption that a start can do without."""
    return any(each["check"] in ("history", "checkpoint") and each["status"] != OK for each in report["checks"])


@contextmanager
def _failing() -> Iterator[None]:
    try:
        yield
    except LogError as error:
        raise Failure(str(error)) from None
    except OSError as error:
        raise Failure(f"cannot repair {error.filename or 'the data directory'}: {error.strerror}.") from None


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
