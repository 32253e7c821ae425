"""Reads an archive, also while archivers merge and prune it."""

from __future__ import annotations

import heapq
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.formatting import count, moment
from kvnode.admin.history.archive.catalog import Catalog, MissingRange
from kvnode.admin.history.archive.folder import Folder, UnusableError, identities_in, is_cluster_folder
from kvnode.admin.history.archive.histories import OVERLAPS_MAX, Histories, SeveralHistoriesError, location_of
from kvnode.admin.history.archive.names import Base, Point
from kvnode.admin.history.archive.stores.store import Store
from kvnode.admin.history.backup_file import BackupWriter, read_backup
from kvnode.admin.history.history import History
from kvnode.admin.reporter import Reporter
from kvnode.admin.system import System
from kvnode.log.directory import LOCK
from kvnode.log.files import REAL
from kvnode.log.mark import RecordEnd
from kvnode.log.record import SEQ_MAX, BadRecord, Record, decode_at, why_not_after, why_not_next
from kvnode.log.viewing.reader import Found

_TEMPORARY = "kvnode-download-"


def find_folder(store: Store, warn: Callable[[str], None], pinned: str | None, system: System) -> Folder | None:
    """Return the one cluster in a store, or None if it has none. Raises Failure."""
    folders = [Folder(store, each, warn, system) for each in [""] * is_cluster_folder(store) + identities_in(store)]
    # Safety: The newest cluster may be an empty one that replaced the lost site, so only the operator can choose.
    if len(folders) > 1:
        choices = "".join(text for _, text in sorted(_describe(each, pinned) for each in folders))
        raise Refusal(
            f"{store.location} has the archives of {len(folders)} clusters, oldest first. Give one of these:{choices}"
        )
    return folders[0] if folders else None


def _describe(folder: Folder, pinned: str | None) -> tuple[int, str]:
    """Return the time of a folder's last write, and its lines in a list."""
    found = folder.catalog()
    spans = found.spans()
    whole = replace(spans[-1], first_seq=spans[0].first_seq, first_ms=spans[0].first_ms) if spans else None
    mark = "; this shell pins it as the current cluster" if pinned and folder.identity == pinned else ""
    about = f"{whole or 'nothing can be restored'}, {count(found.size(), 'byte')}{mark}"
    return whole.last_ms if whole else 0, f"\n  {folder.location}\n    {about}"


@contextmanager
def download_directory() -> Iterator[Path]:
    """Yield a locked temporary directory, and delete those that killed readers have left. Raises OSError."""
    with TemporaryDirectory(prefix=_TEMPORARY) as name:
        work = Path(name)
        fd = REAL.lock(work / LOCK)
        try:
            for other in work.parent.glob(f"{_TEMPORARY}*"):
                with suppress(OSError):
                    is_own = other.lstat().st_uid == os.geteuid() and other != work
                    if is_own and (other / LOCK).exists() and any(other.glob("*.backup")):
                        REAL.unlock(REAL.lock(other / LOCK))
                        shutil.rmtree(other)
            yield work
        finally:
            REAL.unlock(fd)


class ArchiveReader:
    """Reads the log and past states from one cluster's folder.

    `work` is a directory for downloads, which the caller deletes. `history` is the end of the history that the
    operator has chosen, if any. `catalog` and the methods raise Failure."""

    def __init__(self, folder: Folder, work: Path, reporter: Reporter, history: Point | None = None) -> None:
        self.folder, self.history = folder, history
        self.location = location_of(folder, history) if history else folder.location
        self._catalog: Catalog | None = None
        self._work = work
        self._reporter = reporter
        self._downloads = 0

    def __str__(self) -> str:
        return self.location

    @property
    def catalog(self) -> Catalog:
        """The objects of the folder's only history, or of the chosen one."""
        return self._catalog or self.list_again()

    def list_again(self, overlaps_max: int | None = OVERLAPS_MAX) -> Catalog:
        self._catalog = None  # It may be large.
        # A listing during a merge may lack the last runs, which nothing shows. The next one has their replacement.
        last_seq = self.folder.newest().last_seq
        if (found := self.folder.catalog()).last_seq < last_seq:
            found = self.folder.catalog()
        histories = Histories(self.folder, found)
        if self.history:
            found = histories.ending_at(self.history)
            if found.last_object() is None:
                raise Refusal(f"{self.location} does not exist; `kvnode verify {self.folder.location}` lists what does")
        elif histories.are_several(overlaps_max):  # Safety: The longest or newest history may be a clone's.
            raise SeveralHistoriesError(self.folder, found)
        self._catalog = found
        return found

    def refusal(self, point: str, reason: str) -> Refusal:
        spans = "".join(f"\n  {span}" for span in self.catalog.spans())
        choices = f". These times can be restored, with --until-time or --until-seq:{spans}" if spans else ""
        return Refusal(f"{self.location} cannot be restored to {point}: {reason}{choices}")

    # The log

    def items(self, from_seq: int | None = None, to_seq: int | None = None) -> Iterator[Found | MissingRange]:
        """Yield the records that overlap a range, and its missing parts. The default is the whole log."""
        first_seq = self.catalog.first_seq if from_seq is None else from_seq
        seq, last_seq = first_seq - 1, min(self.catalog.last_seq, SEQ_MAX if to_seq is None else to_seq)
        previous = None
        while seq < last_seq:
            try:
                for found in self._read(seq, last_seq):
                    record = found.record
                    if record.first_seq > seq + 1:
                        yield self.catalog.missing_range(seq + 1, record.first_seq - 1)
                    elif previous and (reason := why_not_after(previous, record)):
                        raise Failure(f"{self.location}/{found.path} does not continue the log: {reason}")
                    yield found
                    seq, previous = record.last_seq, record
            except UnusableError:
                self._catalog = None
                continue
            if seq < last_seq:
                yield self.catalog.missing_range(seq + 1, last_seq)
            return

    def _read(self, seq: int, last_seq: int) -> Iterator[Found]:
        runs = self.catalog.log.starting_by(last_seq)[self.catalog.log.count_ending_by(seq) :]
        for run, batch in self.folder.read_runs(runs):
            data, path, offset = batch.data(), Path(run.name), 0
            while offset < len(data) and seq < last_seq:
                try:
                    record = decode_at(data, offset)
                except BadRecord as bad:
                    raise self.folder.mark_corrupt(run.name, str(bad)) from None
                if record.last_seq > seq:
                    yield Found(record, path, offset)
                    seq = record.last_seq
                offset += record.size

    def records(self, from_seq: int | None = None, to_seq: int | None = None) -> Iterator[Record]:
        """Like `items`, for a search. A missing range causes a warning."""
        for item in self.items(from_seq, to_seq):
            if isinstance(item, MissingRange):
                self._reporter.warn(f"{self.location}: {item}")
            else:
                yield item.record

    def timestamps(self, time_ms: int) -> Iterator[tuple[int, int, int]]:
        """Yield (first seq, last seq, time) in log order. Only the runs that cross `time_ms` are read in detail."""
        bases = [(base.seq, base.seq, base.time_ms) for base in self.catalog.bases if base.seq]
        # A checkpoint in the middle of a run is sorted after it, but must not count as the later entry.
        seq = 0
        for stamp in heapq.merge(bases, self._log_timestamps(time_ms)):
            if stamp[1] > seq:
                yield stamp
                seq = stamp[1]

    def _log_timestamps(self, time_ms: int) -> Iterator[tuple[int, int, int]]:
        seq = 0
        for run in self.catalog.log:
            first_seq, seq = max(seq + 1, run.first_seq), min(run.last_seq, self.catalog.last_seq)
            if run.earliest_ms <= time_ms < run.latest_ms:
                yield from ((each.first_seq, each.last_seq, each.time_ms) for each in self.records(first_seq, seq))
            else:
                yield first_seq, seq, run.latest_ms

    def require_time(self, time_ms: int, seq: int) -> None:
        """Raise Refusal unless `seq`, the last entry known to precede a time, gives the state at that time."""
        found = self.catalog
        if not seq or not found.base_for(seq):
            raise self.refusal(moment(time_ms), self._why_not(seq))
        # Safety: The entries in a missing range may precede the time too.
        for span in found.spans():
            if span.last_seq == seq < found.last_seq and time_ms > span.last_ms:
                raise self.refusal(moment(time_ms), self._why_not(seq + 1))

    # States

    def source(self, until_seq: int = SEQ_MAX) -> History:
        """Return a source that reaches `until_seq`, and has the following entry if the archive does."""
        return replace(read_backup(REAL, self.download(until_seq)), path=self.location)

    def newest_readable(self) -> History:
        """Return the newest state that missing or corrupt objects do not affect."""
        while True:
            seq = spans[-1].last_seq if (spans := self.catalog.spans()) else SEQ_MAX
            try:
                return self.source(seq)
            except Refusal:
                if not spans or self.catalog.base_for(seq):
                    raise

    def download(self, until_seq: int = SEQ_MAX) -> Path:
        """Like `source`, but return the path of a backup file."""
        self._downloads += 1
        path = self._work / f"{self._downloads}.backup"
        while True:
            # Safety: The newest state is the highest seq of any object. A missing range before it is an error.
            seq = self.catalog.last_seq if until_seq == SEQ_MAX else until_seq
            if seq > self.catalog.last_seq or (base := self.catalog.base_for(seq)) is None:
                raise self.refusal("its newest state" if until_seq == SEQ_MAX else f"seq {seq}", self._why_not(seq))
            try:
                if self._save(path, base, seq):
                    return path
            except UnusableError:
                self._catalog = None
            except OSError as error:
                raise Failure(f"cannot download to {path}: {error.strerror}; set TMPDIR to another directory") from None

    def _save(self, path: Path, base: Base, seq: int) -> bool:
        """Return whether the file reaches `seq`. If it does not, the catalog has changed."""
        log_bytes = self.catalog.runs_after(base.seq).starting_by(seq).size()
        fd = REAL.create(path)
        try:
            with self._reporter.progress("downloading", self.catalog.size_of(base) + log_bytes) as progress:
                writer = BackupWriter(REAL, path, fd)
                (_, end, _), frames = self.folder.read_base(base)
                for data in frames:
                    writer.add(data)
                    progress.add(len(data))
                for item in self.items(base.seq + 1, seq + 1):
                    if isinstance(item, MissingRange):
                        break
                    record = item.record
                    if reason := why_not_next(record, end.seq, end.term, end.checksum):
                        raise Failure(f"{self.location}/{item.path} does not continue its checkpoint: {reason}")
                    writer.add(record.raw)
                    progress.add(record.size)
                    end = RecordEnd(record.last_seq, record.term, record.checksum)
                writer.finish(end)
        finally:
            REAL.close(fd)
        return end.seq >= seq

    def _why_not(self, seq: int) -> str:
        found = self.catalog
        if not found.bases:
            return "it has no complete and intact checkpoint"
        if seq > found.last_seq:
            return f"it ends at seq {found.last_seq}"
        missing = next((missing for missing in reversed(found.missing_ranges()) if missing.first_seq <= seq), None)
        if missing is None:
            return "that is before its oldest intact checkpoint" if found.bases[0].seq else "its log starts later"
        if missing.was_skipped and seq > missing.last_seq:
            return f"the checkpoint at seq {missing.last_seq} is missing or corrupt"
        return str(missing)
