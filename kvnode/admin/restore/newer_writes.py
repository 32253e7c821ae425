"""Finds the writes that a restore leaves out, although a member, a data directory or the archive has them.

Within one cluster, an entry is newer than the restored state if its term and seq are higher, as in an election. A
cluster that has replaced the source's shares at most the entries from before that restore.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from itertools import chain
from pathlib import Path

from kvclient.cluster.node_info import NodeInfo
from kvnode.admin.archive.upstream import read_claims
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.cluster.routes import Routes
from kvnode.admin.errors import Failure
from kvnode.admin.fetching.client_port import ClientPortTransport
from kvnode.admin.formatting import count
from kvnode.admin.history.archive.catalog import MissingRange
from kvnode.admin.history.archive.contents import checkpoint_header
from kvnode.admin.history.archive.reader import ArchiveReader
from kvnode.admin.history.conflicts import checksum_at
from kvnode.admin.history.data_dir import DirectoryScan, scan_directory
from kvnode.admin.history.history import History, identity_of, settings_in, split_preamble
from kvnode.config.members import parse_address
from kvnode.log.errors import LogError
from kvnode.log.files import REAL
from kvnode.log.identity import restored_end, restored_seq
from kvnode.log.mark import RecordEnd
from kvnode.log.record import BadRecord, Record, split
from kvnode.node.disk_ops import DIFFERS
from kvnode.store.effects import Entry
from kvnode.store.keyspace import MARKERS
from kvnode.store.setting_names import CLAIMS, is_foreign_claim, parse_claims

COUNTED_BYTES_MAX = 64 * 2**20
"""Beyond this much log, the number of entries stands in for that of the writes."""


@dataclass(frozen=True, slots=True)
class NewerWrites:
    """Writes that a restore leaves out. If the count is not exact, it may include entries that change no data."""

    where: str
    first_seq: int
    last_seq: int
    count: int
    is_exact: bool
    continues_source: bool
    """Whether they follow the source's history, so that one restore can have both."""

    def __str__(self) -> str:
        writes = f"{'' if self.is_exact else 'up to '}{count(self.count, 'newer write')}"
        where = self.where if self.continues_source else f"{self.where}, whose history differs from the source's,"
        return f"{where} has {writes} (seq {self.first_seq} to {self.last_seq}), which this restore leaves out"


@dataclass(frozen=True, slots=True)
class Restored:
    """The point in a cluster's history that a restore returns to."""

    cluster_id: str
    identity: str
    end: RecordEnd
    claims: Callable[[], Mapping[int, int]]
    """Reads the archivers' claims of this history. They are needed only if the other log is compacted."""
    time_ms: int = 0
    """Only the comparison with an archive needs this."""
    samples: Sequence[RecordEnd] = ()
    """Some of its earlier records, with which a server compares a log that ends before `end`."""

    def is_of(self, cluster_id: str, identity: str) -> bool:
        """Members that have all lost their disks found a cluster with the same id. "" stands for an unknown value."""
        return cluster_id in ("", self.cluster_id) and (not self.identity or identity in ("", self.identity))

    def has_foreign_claim(self, own: Mapping[int, int]) -> bool:
        """Whether it includes a clone's term, as seen from a later state with the claims `own`."""
        claims = self.claims().items()
        return any(is_foreign_claim(term, checksum, own) for term, checksum in claims if term <= self.end.term)


def claims_of(source: History) -> dict[int, int]:
    """Return the archivers' claims at the end of a source. Raises BadRecord or OSError."""
    preamble, _ = split_preamble(chain.from_iterable(source.state.blocks() if source.state else ()))
    logged = (entry for record in source.records() for entry in record.entries)
    return parse_claims(settings_in(chain(preamble, logged)).get(CLAIMS, b""))


def between(where: str, after_seq: int, last_seq: int) -> NewerWrites | None:
    """Describe a range of another history's entries without reading them."""
    number = last_seq - after_seq
    return NewerWrites(where, after_seq + 1, last_seq, number, False, False) if number > 0 else None


def shared_seq(restored: Restored, origin: str, lineage: Collection[str]) -> int:
    """Return a seq up to which the restored state has the entries of the other cluster with this origin.

    `lineage` has cluster ids. After several restores, nothing shows which of those descends from which."""
    return min(restored_seq(origin), restored.end.seq) if restored.cluster_id in lineage and len(lineage) == 2 else 0


def contradicts_origin(source: History, origin: str) -> bool:
    """Whether a cluster was restored from another history than the source's, as it is if the source is a clone's."""
    start = restored_end(origin)
    return source.begin.seq <= start.seq <= source.end.seq and checksum_at(source, start.seq) != start.checksum


def _among(where: str, records: Iterable[Record], end: RecordEnd, last_seq: int) -> NewerWrites | None:
    """Count the writes that are newer than `end`. The entries up to `last_seq` that `records` lacks count too."""
    first = last = number = size = 0
    seen_seq = end.seq
    for record in records:
        if (record.term, record.last_seq) > (end.term, end.seq):
            if size > COUNTED_BYTES_MAX or record.first_seq > seen_seq + 1:
                break
            size += record.size
            for seq, entry in enumerate(record.entries, record.first_seq):
                if (record.term, seq) > (end.term, end.seq) and _is_write(entry):
                    first, last, number = first or seq, seq, number + 1
        seen_seq = max(seen_seq, record.last_seq)
    if seen_seq < last_seq:
        return NewerWrites(where, first or seen_seq + 1, last_seq, number + last_seq - seen_seq, False, True)
    return NewerWrites(where, first, last, number, True, True) if number else None


def _is_write(entry: Entry) -> bool:
    return entry[0] not in MARKERS and tuple(entry[:2]) != ("SETTING", CLAIMS)


def in_directory(directory: Path, restored: Restored, lineage: Collection[str]) -> NewerWrites | None:
    """A restore must not depend on the old data, so a directory that cannot be read has no writes."""
    with suppress(LogError, BadRecord, OSError):
        scan, where = scan_directory(REAL, directory), str(directory)
        if restored.is_of(scan.cluster_id, identity_of(scan)):
            if _has_committed_others(scan, restored):
                return between(where, restored_seq(scan.restored_from), scan.known_seq)
            return _among(where, scan.records(), restored.end, scan.known_seq)
        since_seq = shared_seq(restored, scan.restored_from, lineage)
        if since_seq and restored_seq(scan.restored_from) > restored.end.seq and _has_committed_others(scan, restored):
            since_seq = 0
        return between(where, since_seq, scan.known_seq)
    return None


def _has_committed_others(scan: DirectoryScan, restored: Restored) -> bool:
    """Whether a directory contradicts the restored state, as it does if the source is a clone's."""
    log = scan
    end = next((each for each in (restored.end, *reversed(restored.samples)) if each.seq <= scan.commit_seq), None)
    if end is None:
        return False
    if log.begin.seq > end.seq:
        return log.begin.term < end.term or (end == restored.end and restored.has_foreign_claim(claims_of(log)))
    return checksum_at(log, end.seq) != end.checksum


def in_archive(archive: ArchiveReader, restored: Restored, commit_seq: int) -> NewerWrites | None:
    """The archive is of the same cluster. It may differ from the source after that one's `commit_seq`."""
    items = archive.items(min(commit_seq, restored.end.seq) + 1)
    records = (item.record for item in items if not isinstance(item, MissingRange))
    return _among(f"the archive {archive.location}", records, restored.end, archive.catalog.last_seq)


def on_member(
    connector: Connector, address: str, node: NodeInfo, source: History, restored: Restored, commit_seq: int
) -> NewerWrites | None:
    """The node is of the source's cluster. Its log may differ from the source after that one's `commit_seq`."""
    where, seq = f"member {node.node}", max(min(commit_seq, node.applied_seq), source.begin.seq)
    if node.durable_seq < source.begin.seq:
        return None
    start, end = RecordEnd(seq, 0, checksum_at(source, seq)), restored.end

    def records() -> Iterator[Record]:
        if seq > end.seq:
            yield from (record for record in source.records() if record.last_seq <= seq)
        yield from records_after(connector, address, node, start)

    try:
        writes = _among(where, records(), end, node.durable_seq)
        if writes is None or writes.is_exact or not _has_compacted_others(connector, address, node, restored):
            return writes
    except Differs:
        if node.applied_seq < seq:  # What it has there was never committed.
            return None
    return between(where, restored_seq(node.origin), node.durable_seq)


def _has_compacted_others(connector: Connector, address: str, node: NodeInfo, restored: Restored) -> bool:
    """A compacted log has no checksum to compare. But a clone begins a new term, and terms never fall in one log.

    If the member has reached that term too, the claims tell the two apart."""
    with suppress(Failure, BadRecord), closing(_connect(connector, address, node)) as member:
        newest = checkpoint_header(bytes(member.fetch_checkpoint(0, 0).records)).end
        if newest.seq >= restored.end.seq:
            return newest.term < restored.end.term or restored.has_foreign_claim(read_claims(member))
    return False


class Differs(Exception):
    """A member has another record at the requested seq."""


def records_after(connector: Connector, address: str, node: NodeInfo, after: RecordEnd) -> Iterator[Record]:
    """Yield as many of a member's records as it gives. Raises Differs."""
    seq, checksum = after.seq, after.checksum
    if node.applied_seq == seq and node.log_checksum not in ("", f"{checksum:08x}"):  # At its end, it compares nothing.
        raise Differs
    with suppress(Failure, BadRecord), closing(_connect(connector, address, node)) as member:
        while True:
            answer = member.fetch(seq, checksum)
            if answer.why == DIFFERS:
                raise Differs
            for record in split(bytes(answer.records)):
                seq, checksum = record.last_seq, record.checksum
                yield record
            if not answer.records or seq >= node.durable_seq:
                return


def _connect(connector: Connector, address: str, node: NodeInfo) -> ClientPortTransport:
    """During a restore, the connector's routes may be those of the other cluster."""
    if address not in connector.routes.ids or connector.routes.why_foreign(node):
        connector = replace(connector, routes=Routes())
        connector.routes.ids[address] = node.node
    return ClientPortTransport.open(connector, parse_address(address))
