"""A log with gaps, opened for repair from peers. The node does not take part in Raft while its log is in this state.

Safety: Fetched records are accepted only if their checksums chain to the valid records on both sides of the gap. As far
as checksums can tell, they are then identical to the lost records, so the node can remain a voter.

filler.py writes the records to the segment files. A repair changes nothing else in the directory, so any other
corruption is detected and handled the next time the log is opened.

If a gap cannot be filled, `truncate_at_gap` makes the node a non-voter and then truncates the log at the gap.
"""

from __future__ import annotations

import threading
from bisect import bisect_right
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from kvnode.log.damage import Gap
from kvnode.log.directory import identify, locking, read_mark, remove_temporary, sync_and_evict_directory
from kvnode.log.discard import Cut
from kvnode.log.errors import DoesNotFit, LogError, NoSpaceError
from kvnode.log.files import REAL, Files, read_piece
from kvnode.log.identity import Identity
from kvnode.log.mark import BEGINNING, RecordEnd
from kvnode.log.operations import Operations
from kvnode.log.record import BadRecord, Record
from kvnode.log.repair.demote import revoke_vote, truncate_log
from kvnode.log.repair.filler import GapFiller
from kvnode.log.repair.layout import LogLayout, resolve
from kvnode.log.repair.origin import Origin, find_origin
from kvnode.log.repair.runs import Run, SegmentRuns
from kvnode.log.repair.survey import read_segments
from kvnode.log.segment import LogOptions
from kvnode.log.timed_files import Counters, TimedFiles


class DamagedLog:
    """A locked data directory whose log may have gaps.

    `read` and `checksum_at` may be called from any thread. All other methods must be called from a single thread.
    `identity` is the stored node metadata, or is reconstructed if the `identity` file is unreadable.
    """

    def __init__(
        self,
        directory: Path,
        identity: Identity,
        files: Files,
        lock_fd: int,
        options: LogOptions,
        progress: Callable[[int, int], None] | None = None,
    ) -> None:
        """The caller must hold the directory lock, `lock_fd`."""
        self.directory = directory
        self.identity = identity
        self.files = TimedFiles(files, Counters(), options.fsync_warn_ms)
        self._lock_fd: int | None = lock_fd
        self._segment_bytes = options.segment_bytes
        self._filler: GapFiller | None = None
        self.operations = Operations(directory)
        # Protects `_layout` and `_generation`, which is incremented on every change. A reader in another thread
        # retries if the generation changed during its read, because the files may have been replaced.
        self._guard = threading.Lock()
        self._generation = 0
        self._layout = LogLayout(BEGINNING)
        self._segments: list[SegmentRuns] = []
        self.origin: Origin = find_origin(files, directory, self.whose)
        self._rescan(progress=progress)

    @classmethod
    def open(
        cls,
        directory: Path | str,
        *,
        cluster_id: str,
        node_id: str,
        members: Iterable[str],
        has_joined: bool = False,
        files: Files = REAL,
        options: LogOptions | None = None,
        progress: Callable[[int, int], None] | None = None,
    ) -> DamagedLog:
        """Lock the directory and read the log. `progress` is called with (bytes read, total bytes).

        Raises LogError, in which case the log is unchanged and the lock is released.
        """
        directory = Path(directory)
        wanted = Identity(cluster_id, node_id, tuple(sorted(members)), may_vote=False, has_joined=has_joined)
        with locking(files, directory, wanted, may_be_new=False) as lock_fd:
            sync_and_evict_directory(files, directory)
            remove_temporary(files, directory)
            identity = identify(files, directory, wanted) or wanted
            return cls(directory, identity, files, lock_fd, options or LogOptions(), progress)

    def __repr__(self) -> str:
        return f"damaged log of {self.identity.node_id} last={self.last_seq} gaps={len(self._layout.breaks)}"

    @property
    def whose(self) -> tuple[str, str]:
        """The cluster id and the node id."""
        return self.identity.cluster_id, self.identity.node_id

    @property
    def checkpoint_seq(self) -> int:
        """The seq of the newest checkpoint that was intact when the log was opened, or 0."""
        return self.origin.checkpoint.end.seq if self.origin.checkpoint else 0

    @property
    def base(self) -> RecordEnd:
        """The position just before the first record that the log should contain."""
        return self._layout.base

    @property
    def gaps(self) -> list[Gap]:
        """The remaining gaps, in seq order."""
        return [each.gap for each in self._layout.breaks]

    @property
    def last_seq(self) -> int:
        """The last seq of the last valid record, regardless of any gaps before it."""
        return self._layout.end.seq

    @property
    def commit_seq(self) -> int:
        """The highest commit index stored in a valid record, capped at `last_seq`."""
        return self._layout.commit_seq

    def extend_back(self, base: RecordEnd, progress: Callable[[int, int], None]) -> None:
        """Read the retained log from `base` on too, so that its gaps can be repaired."""
        with self._change("read the log"):
            self.origin = replace(self.origin, base=base)
            self._rescan((), progress)

    def repair(self, records: Sequence[Record], *, is_first: bool, position: int = 0) -> bool:
        """Write the next records of `gaps[position]`. Return True once the gap is durably filled.

        The records must have been validated by `select_missing_records`, and may be spread over any number of calls.
        `is_first` starts or restarts the repair of the gap. A gap with no missing entries is repaired with an empty
        `records`.

        After DoesNotFit or NoSpaceError, the repair of the gap must be restarted. After any other DiskError, this
        object is unusable.
        """
        with self._change("repair the log"):
            if is_first:
                self._drop_filler()
            elif self._filler is None:
                raise DoesNotFit("before", "the repair of this gap must be restarted")
            if self._filler is None:
                place = self._layout.breaks[position]
                self._filler = GapFiller(self.files, self.identity, self._segments, place, self._segment_bytes)
                self._filler.begin()
            filler = self._filler
            filler.take(records)
            if not filler.is_complete:
                return False
            filler.finish()
            filler.publish()
            self._filler = None
            self._rescan({draft.path for draft in filler.drafts})
            if (later := self.gaps[position:]) and later[0].before.seq < filler.gap.next_seq:
                raise DoesNotFit("after", f"more corruption was found during the repair: {later[0]}")
        return True

    def truncate_at_gap(self, reason: str) -> Cut:
        """Durably make the node a non-voter, then truncate the log at the first gap. `reason` is for the operator."""
        with self._change("truncate the log"):
            self._drop_filler()
            first = self._layout.breaks[0]
            end, left = first.gap.before, first.left
            self.identity = revoke_vote(self.files, self.directory, self.identity, reason)
            mark = self._read_mark()
            cut = truncate_log(
                self.files,
                self.directory,
                self.identity,
                None if left is None else (left.path, left.end),
                [segment.path for segment in self._segments if left is None or segment.path > left.path],
                end,
                reason,
                lowers_mark=mark is None or mark.seq > end.seq,
            )
            self._rescan()
        if cut is None:
            raise LogError(f"{first.gap} There was nothing to truncate.")
        return cut

    def read(self, after_seq: int, after_checksum: int, bytes_max: int) -> tuple[bytes, int]:
        """Return (data, last seq) for the valid records after the one that ends at `after_seq` with `after_checksum`.

        The data exceeds `bytes_max` only if it is a single record. Return (b"", after_seq) if no valid record follows.
        """
        while True:
            with self._guard:
                generation = self._generation
                run = self._run_after(after_seq, after_checksum)
                if run is None:
                    return b"", after_seq
                offset, size, last_seq = run.piece_after(after_seq, bytes_max)
            data = b""  # The read can fail if the file was just replaced or has become unreadable.
            with suppress(OSError):
                data = read_piece(self.files, run.path, offset, size)
            with self._guard:
                if generation == self._generation:
                    return (data, last_seq) if len(data) == size else (b"", after_seq)

    def checksum_at(self, seq: int) -> int | None:
        """Return the checksum of the valid record (or the log's base) that ends at `seq`, or None."""
        with self._guard:
            kept = self._layout.kept
            if seq == self._layout.base.seq:
                return self._layout.base.checksum
            position = bisect_right(kept, seq, key=lambda run: run.first_seq) - 1
            return kept[position].checksum_at(seq) if position >= 0 else None

    def close(self) -> None:
        """Discard any unfinished repair and release the lock. Calling this again has no effect."""
        if self._lock_fd is not None:
            lock_fd, self._lock_fd = self._lock_fd, None
            self.operations.is_closed = True
            try:
                self._drop_filler()
            finally:
                self.files.unlock(lock_fd)

    def _rescan(
        self, changed: Container[Path] | None = None, progress: Callable[[int, int], None] | None = None
    ) -> None:
        """Read all segments, or only those in `changed`, and recompute the layout."""
        known = [] if changed is None else [segment for segment in self._segments if segment.path not in changed]
        segments = read_segments(self.files, self.directory, self.whose, self.origin, progress, known=known)
        layout = resolve(segments, self._read_mark(), self.origin.base)
        with self._guard:
            self._segments = segments
            self._layout = layout
            self._generation += 1

    def _read_mark(self) -> RecordEnd | None:
        try:
            return read_mark(self.files, self.directory)
        except BadRecord:
            return None

    def _run_after(self, after_seq: int, after_checksum: int) -> Run | None:
        """Return the run that contains the successor of the given record, or None."""
        kept = self._layout.kept
        position = bisect_right(kept, after_seq + 1, key=lambda run: run.first_seq) - 1
        if position < 0 or after_seq >= kept[position].last_seq:
            return None
        run = kept[position]
        checksum = run.prev_checksum if after_seq == run.first_seq - 1 else run.checksum_at(after_seq)
        return run if checksum == after_checksum else None

    def _drop_filler(self) -> None:
        if self._filler is not None:
            filler, self._filler = self._filler, None
            filler.discard()

    @contextmanager
    def _change(self, what: str) -> Iterator[None]:
        """Run an operation that modifies the log. Discard the unfinished repair on DoesNotFit or NoSpaceError."""
        with self.operations(what):
            try:
                yield
            except (DoesNotFit, NoSpaceError) as error:
                self._drop_filler()
                if isinstance(error, NoSpaceError):
                    self._rescan()  # Some files may have been replaced before the disk filled up.
                raise
