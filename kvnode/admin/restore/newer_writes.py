"""Finds the writes that a restore leaves out, although a member, a data directory or the archive has them.

Within one cluster, an entry is newer than the restored state if its term and seq are higher, as in an election. A
cluster that has replaced the source's shares at most the entries from before that restore.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from kvnode.admin.formatting import count
from kvnode.admin.history.archive.catalog import MissingRange
from kvnode.admin.history.archive.reader import ArchiveReader
from kvnode.admin.history.data_dir import scan_directory
from kvnode.admin.history.history import History
from kvnode.admin.history.member_log import MemberLog
from kvnode.admin.history.relation import (
    Outline,
    Relation,
    may_be_one_cluster,
    outline_of,
    position_at,
    relate,
    source_has,
)
from kvnode.log.errors import LogError
from kvnode.log.files import REAL
from kvnode.log.identity import restored_end, restored_seq
from kvnode.log.mark import RecordEnd
from kvnode.log.record import BadRecord, Record
from kvnode.store.effects import Entry
from kvnode.store.keyspace import MARKERS
from kvnode.store.setting_names import CLAIMS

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


def between(where: str, after_seq: int, last_seq: int) -> NewerWrites | None:
    """Describe a range of another history's entries without reading them."""
    number = last_seq - after_seq
    return NewerWrites(where, after_seq + 1, last_seq, number, False, False) if number > 0 else None


def shared_seq(restored: Outline, origin: str, lineage: Collection[str]) -> int:
    """Return a seq up to which the restored state has the entries of the other cluster with this origin.

    `lineage` has cluster ids. After several restores, nothing shows which of those descends from which."""
    return min(restored_seq(origin), restored.end.seq) if restored.cluster_id in lineage and len(lineage) == 2 else 0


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


def in_directory(directory: Path, restored: Outline, lineage: Collection[str]) -> NewerWrites | None:
    """Return a directory's newer writes. One that cannot be read has none, as a restore must not depend on it."""
    with suppress(LogError, BadRecord, OSError):
        scan, where = scan_directory(REAL, directory), str(directory)
        committed, origin_seq = outline_of(scan, scan.commit_seq), restored_seq(scan.restored_from)
        # Beyond what the directory has committed, the source may have the records of a deposed leader.
        comparable = restored.until(scan.commit_seq)
        relation = relate(committed, comparable)
        if relation is Relation.DIVERGED:
            return between(where, origin_seq, scan.known_seq)
        if relation is not Relation.OTHER_CLUSTER:
            return _among(where, scan.records(), restored.end, scan.known_seq)
        since_seq = shared_seq(restored, scan.restored_from, lineage)
        inherited = replace(committed, cluster_id="", identity="")
        if since_seq and origin_seq > restored.end.seq and relate(inherited, comparable) is Relation.DIVERGED:
            since_seq = 0
        return between(where, since_seq, scan.known_seq)
    return None


def in_archive(archive: ArchiveReader, restored: Outline, commit_seq: int) -> NewerWrites | None:
    """Return an archive's newer writes.

    The archive is of the same cluster. It may differ from the source after that one's `commit_seq`."""
    items = archive.items(min(commit_seq, restored.end.seq) + 1)
    records = (item.record for item in items if not isinstance(item, MissingRange))
    return _among(f"the archive {archive.location}", records, restored.end, archive.catalog.last_seq)


def on_member(
    member: MemberLog, source: History, restored: Outline, commit_seq: int, lineage: Collection[str]
) -> NewerWrites | None:
    """Return a running member's newer writes. Its log may differ from the source after that one's `commit_seq`."""
    node, end = member.node, restored.end
    where, outline = f"member {node.node}", member.outline()
    if not may_be_one_cluster(outline, restored):
        since_seq = shared_seq(restored, node.origin, lineage)
        if since_seq and source_has(source, restored_end(node.origin)) is False:
            since_seq = 0
        return between(where, since_seq, node.durable_seq)
    if node.durable_seq < source.begin.seq:
        return None
    start = position_at(source, max(min(commit_seq, node.applied_seq), source.begin.seq))

    def records() -> Iterator[Record]:
        if start.seq > end.seq:
            yield from (record for record in source.records() if record.last_seq <= start.seq)
        yield from member.records_after(start)

    if outline.has(start) is not False:
        writes = _among(where, records(), end, node.durable_seq)
        if writes is None or writes.is_exact or not _has_compacted_others(member, restored):
            return writes
    elif node.applied_seq < start.seq:  # What it has there was never committed.
        return None
    return between(where, restored_seq(node.origin), node.durable_seq)


def _has_compacted_others(member: MemberLog, restored: Outline) -> bool:
    """Whether a member's newest checkpoint contradicts the restored state."""
    state = member.checkpoint_outline()
    return state is not None and state.end.seq >= restored.end.seq and relate(state, restored) is Relation.DIVERGED
