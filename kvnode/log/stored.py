"""The segment list of an open log. Any thread may read from it while the single writer (wal.py) modifies it."""

from __future__ import annotations

import threading
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path

from kvnode.log import checkpoint as checkpoints
from kvnode.log.directory import segment_paths
from kvnode.log.errors import DiskError, NoSpaceError
from kvnode.log.files import Files, file_size, read_piece
from kvnode.log.history import segments_before
from kvnode.log.identity import Identity
from kvnode.log.mark import RecordEnd
from kvnode.log.record import BadRecord, decode_at, decode_header
from kvnode.log.repair.runs import Run
from kvnode.log.repair.scrub import BadRange, Piece, find_bad
from kvnode.log.retention import plan_retention
from kvnode.log.segment import HEADER_BYTES_MAX, Segment, segment_after, segment_to_follow
from kvnode.log.space import Space, measure_space, segment_sizes
from kvnode.log.trash import Trash


class StoredLog:
    """Reads, scrubs and compacts the segments of an open log. `base` is the position before its first record."""

    def __init__(
        self, directory: Path, identity: Identity, files: Files, segments: list[Segment], base: RecordEnd
    ) -> None:
        """`segments` must not be empty, and the first segment must start right after `base`."""
        self.directory = directory
        self.identity = identity
        self.base = base
        self.files = files
        self.trash = Trash(files, directory)
        # Protects the segment indexes and `_generation`, which every truncation, compaction and repair increments.
        # A reader in another thread retries if the generation changed while it was reading.
        self._guard = threading.Lock()
        self._segments = segments
        self._generation = 0
        self._history = segments_before(files, directory, (identity.cluster_id, identity.node_id), base)

    def read(self, after_seq: int, bytes_max: int) -> tuple[bytes, int]:
        """Return (raw bytes, last seq) of the durable records after `after_seq`. Safe to call from any thread.

        The result has at least one record, and more only if they fit in `bytes_max` and are in the same segment. It is
        (b"", after_seq) if no record follows, or if `after_seq` is not a record boundary, which can happen after a
        concurrent truncation.
        """
        while True:
            with self._guard:
                generation = self._generation
                segment = segment_after(self._segments, after_seq)
                if segment is None:
                    return b"", after_seq
                offset, size, last_seq = segment.piece_after(after_seq, bytes_max)
            # Read without the lock, so that appends do not wait. A truncation increments the generation before it
            # changes a file, so the data matches the lookup if the generation is unchanged.
            try:
                data = read_piece(self.files, segment.path, offset, size)
            except OSError as error:
                if self._generation == generation:
                    raise DiskError(f"Cannot read {segment.path} at offset {offset}: {error.strerror}.") from error
                continue
            if self._generation == generation:
                if len(data) < size:
                    raise DiskError(
                        f"{segment.path} was unexpectedly truncated: {size} bytes at offset {offset} are missing."
                    )
                return data, last_seq

    def scrub(
        self, after_seq: int, after_checksum: int, expected: Sequence[tuple[int, int]]
    ) -> tuple[list[BadRange], int]:
        """Reread records from the disk and compare them with their expected checksums. Safe to call from any thread.

        `after_seq` and `after_checksum` identify the preceding record, and `expected` has (last seq, checksum) for each
        record to check. Returns the corrupt ranges as (after seq, last seq, reason), and the number of bytes read. A
        range with two equal seqs refers to the header of the segment that starts there.

        Records that were truncated concurrently are not reported. Records that replaced them are reported as corrupt,
        so the caller must check that `expected` is still current.
        """
        bad: list[BadRange] = []
        size = at = 0
        while at < len(expected):
            generation = self._generation
            piece = self._piece(after_seq, after_checksum, expected[at:])
            if piece is None:
                break
            try:
                found, count = find_bad(self.files, piece, self.identity)
            except OSError as error:
                if self._generation == generation:
                    raise DiskError(f"Cannot read {piece.path}: {error.strerror}.") from error
                continue
            if self._generation == generation:
                bad += found
                size += count
                at += len(piece.records)
                after_seq, after_checksum = expected[at - 1]
        return bad, size

    def _piece(self, after_seq: int, after_checksum: int, expected: Sequence[tuple[int, int]]) -> Piece | None:
        """Locate the records after `after_seq` in one segment, while their seqs match `expected`. None if none do."""
        records: list[tuple[int, int, int]] = []
        with self._guard:
            segment = segment_after(self._segments, after_seq)
            if segment is None:
                return None
            start = segment.offset_after(after_seq)
            first = bisect_right(segment.last_seqs, after_seq)
            for row, (last_seq, checksum) in zip(range(first, len(segment.ends)), expected, strict=False):
                if segment.last_seqs[row] != last_seq:
                    break
                records.append((last_seq, segment.ends[row], checksum))
        return Piece(segment.path, after_seq, after_checksum, start, records, first == 0) if records else None

    def _read_mark_at(self, seq: int) -> RecordEnd:
        if seq == self.base.seq:
            return self.base
        segment = self._segment_to_follow(seq - 1)
        row = bisect_left(segment.last_seqs, seq)
        start = segment.ends[row - 1] if row else segment.start
        try:
            record = decode_at(read_piece(self.files, segment.path, start, segment.ends[row] - start), 0)
        except BadRecord as bad:
            raise DiskError(f"Corrupt record in {self.directory}, ending at seq {seq}: {bad.reason}.") from bad
        return RecordEnd(record.last_seq, record.term, record.checksum)

    def _segment_to_follow(self, seq: int) -> Segment:
        with self._guard:  # `read_history` may prepend a segment from another thread.
            return segment_to_follow(self._segments, seq)

    @contextmanager
    def _hiding_truncated_records(self, kept: Segment, after_seq: int) -> Iterator[list[Segment]]:
        """Hide the records after `after_seq` from readers and yield the removed segments. Undo this on NoSpaceError."""
        with self._guard:
            position = self._segments.index(kept)
            removed = self._segments[position + 1 :]
            del self._segments[position + 1 :]
            last_seqs, ends = kept.truncate_index_after(after_seq)
            self._generation += 1
        try:
            yield removed
        except NoSpaceError:
            with self._guard:
                kept.last_seqs += last_seqs
                kept.ends += ends
                self._segments += removed
                self._generation += 1
            raise

    # Retention and compaction

    def space(self) -> Space:
        """Measure the disk. Segments that `read_history` has not reached yet are not counted."""
        with self._guard:
            sizes = [(segment.first_seq, segment.end) for segment in self._segments]
        return measure_space(self.files, self.directory, sizes)

    def read_history(self) -> Run | bool:
        """Index the next chunk of the retained log before `base` (history.py).

        Returns a segment's records once the segment is complete, and moves `base` to its start. Returns True if the
        caller should call again, and False if no segments remain. Raises BadRecord if a segment is corrupt or does not
        connect to `base`, which also ends the scan.

        Any thread may call this, but not concurrently with compaction.
        """
        found = next(self._history, False)
        if isinstance(found, bool):
            return False
        if found is None:
            return True
        run, before = found
        with self._guard:
            self._segments.insert(0, run.as_segment())
            self.base = before
        return run

    def _apply_retention(
        self, verified: Sequence[int], retain_bytes: int, bytes_to_free: int, pinned: Sequence[int]
    ) -> None:
        """Delete what retention.py does not keep. The `pinned` checkpoints and their log are kept too.

        Large files go to the `trash`, unless their space is needed now.

        Safety: data is deleted only if a checkpoint that has just been `verified` covers it. An unverified file could
        be corrupt, and the data would then be lost.

        Safety: whole segments are deleted, oldest first and each durably, so a crash never leaves a gap in the log.
        """
        files, directory = self.files, self.directory
        seqs = checkpoints.checkpoint_seqs(files, directory)
        sizes = {seq: file_size(files, checkpoints.checkpoint_path(directory, seq)) for seq in seqs if seq in verified}
        if not sizes:
            return
        kept, log_start = plan_retention(sizes, segment_sizes(files, directory), retain_bytes, bytes_to_free)
        delete = files.unlink if bytes_to_free else self.trash.take
        for seq in seqs:
            if seq < kept[-1] and seq not in kept and seq not in pinned:
                delete(checkpoints.checkpoint_path(directory, seq))
                files.fsync_dir(directory / checkpoints.DIRECTORY)
        oldest_seq = min([log_start, *pinned])
        paths = segment_paths(files, directory)
        covered = [path for (_, path), (next_seq, _) in pairwise(paths) if next_seq <= oldest_seq + 1]
        for path, (next_seq, next_path) in zip(covered, paths[1:], strict=False):
            end = self._end_before(next_seq, next_path)
            if path == self._segments[0].path:
                if end is None:
                    return  # The next segment's header must be repaired first.
                with self._guard:
                    del self._segments[0]
                    self._generation += 1
                    self.base = end
            delete(path)
            files.fsync_dir(directory)

    def _end_before(self, first_seq: int, path: Path) -> RecordEnd | None:
        """Return the position just before a segment according to its header, or None if the header is unreadable."""
        try:
            header, _ = decode_header(read_piece(self.files, path, 0, HEADER_BYTES_MAX))
        except (BadRecord, OSError):
            return None
        return RecordEnd(first_seq - 1, header.prev_term, header.prev_checksum)
