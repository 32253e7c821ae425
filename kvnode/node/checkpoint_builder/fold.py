"""Builds a checkpoint by folding (merging) the previous checkpoint with the log that follows it.

The result is the shortest sequence of entries that recreates the state. Folding reads only files, so a separate process
can do it while the node serves requests.

Safety: the bytes of a checkpoint depend only on the log up to its seq, not on the previous checkpoint or on the member
that built it. Members rely on this to compare digests and to resume a transfer from any peer.

Memory use is bounded by an external merge sort. Changes (changes.py) are collected until they take RUN_BYTES of memory,
and then stored in key order as a run (runs.py). The runs are merged, and the keys are replayed one at a time.
The databases share that memory, and are merged one after the other.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

from kvnode.log.checkpoint import (
    DIRECTORY,
    Checkpoint,
    StoredState,
    checkpoint_path,
    checkpoint_seqs,
    read_checkpoint,
    verify_checkpoint,
    write_checkpoint,
    write_state,
)
from kvnode.log.errors import LogError
from kvnode.log.files import Files, make_directories, sync_and_evict
from kvnode.log.history import start_of_segment
from kvnode.log.mark import RecordEnd
from kvnode.log.record import BadRecord
from kvnode.log.trash import delete_some
from kvnode.log.viewing.large_record import LargeEntries
from kvnode.log.viewing.listing import Listing, list_log
from kvnode.log.viewing.reader import Found, Reader
from kvnode.node.checkpoint_builder.changes import LogChanges, Preamble, Run, fold, merge_runs
from kvnode.node.checkpoint_builder.renames import Renames
from kvnode.node.checkpoint_builder.runs import Extent, Spool, read_run, write_run
from kvnode.store.database import DATABASES
from kvnode.store.effects import Entry, wrap

RUN_BYTES = 64 * 1024 * 1024
"""The memory that changes may take before they are stored as a run."""
MERGED_RUNS_MAX = 128
"""The number of runs that are read at the same time. More runs are merged in several passes."""

Rest = Callable[[], None]
StoredRun = dict[int, Extent]
"""The part of a run for each database that has changes in it, in the order in which the parts were written."""


class FoldError(LogError):
    """The checkpoint cannot be built now, because one of its inputs is unreadable.

    If that input is the log, `unreadable_after_seq` is the end of the last record that was read."""

    def __init__(self, message: str, unreadable_after_seq: int | None) -> None:
        super().__init__(message)
        self.unreadable_after_seq = unreadable_after_seq


class _UnreadableLogError(Exception):
    def __init__(self, reason: str, after_seq: int) -> None:
        super().__init__(reason)
        self.after_seq = after_seq


def read_from_disk(files: Files, path: Path, rest: Rest) -> Checkpoint:
    """Read a checkpoint from the disk itself, bypassing the page cache."""
    sync_and_evict(files, path)
    return read_checkpoint(files, path, lambda _: rest())


def make_checkpoint(files: Files, directory: Path, to_seq: int, rest: Rest = lambda: None) -> Checkpoint:
    """Build the checkpoint at `to_seq`, which must be the last seq of a durable, committed record.

    `rest` is called regularly so that the caller can throttle the work. Raises FoldError or OSError. A failure never
    leaves a partly written file that could be taken for a checkpoint."""
    return _from_newest_intact(files, directory, to_seq, rest, is_dry_run=False)


def measure_checkpoint(files: Files, directory: Path, to_seq: int, rest: Rest) -> int:
    """Return the size of the checkpoint at `to_seq` without writing it. Raises as `make_checkpoint` does."""
    return _from_newest_intact(files, directory, to_seq, rest, is_dry_run=True).size


def _from_newest_intact(files: Files, directory: Path, to_seq: int, rest: Rest, *, is_dry_run: bool) -> Checkpoint:
    make_directories(files, directory / DIRECTORY)
    reason = ""
    after_seq: int | None = None
    for seq in [*reversed([seq for seq in checkpoint_seqs(files, directory) if seq < to_seq]), 0]:
        try:
            return _Fold(files, directory, to_seq, rest).run(seq, is_dry_run=is_dry_run)
        except BadRecord as bad:  # An older checkpoint may still work.
            reason = reason or str(bad)
        except _UnreadableLogError as error:
            reason = reason or str(error)
            after_seq = error.after_seq if after_seq is None else after_seq
    raise FoldError(f"The checkpoint at seq {to_seq} cannot be built: {reason}.", after_seq)


class _Fold:
    """The build of one checkpoint."""

    def __init__(self, files: Files, directory: Path, to_seq: int, rest: Rest) -> None:
        self._files = files
        self._directory = directory
        self._to_seq = to_seq
        self._rest = rest

    def run(self, from_seq: int, *, is_dry_run: bool) -> Checkpoint:
        """Fold from the checkpoint at `from_seq`, or from an empty state if it is 0.

        Raises BadRecord or _UnreadableLogError."""
        files, path = self._files, checkpoint_path(self._directory, self._to_seq)
        folding = Folding(files, path, self._rest)
        try:
            log = list_log(self._directory, files)
            end, time_ms = self._read_log(log, from_seq, folding)
            before = StoredState(files, checkpoint_path(self._directory, from_seq)) if from_seq else None
            entries = folding.entries(before, lambda _: self._rest())
            if is_dry_run:
                return write_state(files, path, None, log.whose[0], end, time_ms, entries)
            made = write_checkpoint(files, self._directory, log.whose[0], end, time_ms, entries)
        finally:
            for name in files.listdir(self._directory / DIRECTORY):
                while name.endswith(".tmp") and delete_some(files, self._directory / DIRECTORY / name):
                    self._rest()
        # The log before this checkpoint will be deleted, so verify that it is intact on disk.
        if verify_checkpoint(files, made.path, self._rest) != made.digest:
            raise BadRecord("the checkpoint read back from disk differs from what was written")
        return made

    def _read_log(self, log: Listing, from_seq: int, folding: Folding) -> tuple[RecordEnd, int]:
        """Add the records after `from_seq` to `folding`. Return the end and the timestamp of the last one."""
        reader = Reader(log, from_seq + 1, self._to_seq, files=self._files, streams=True)
        time_ms, read_seq = 0, from_seq
        for item in reader.read(lambda _: self._rest()):
            if not isinstance(item, Found):
                raise _UnreadableLogError(f"{item}", read_seq)
            entries = item.record.entries
            if isinstance(entries, LargeEntries):
                for batch, size in entries.batches():
                    folding.add(batch, size)
                    self._rest()
            else:
                folding.add(entries, item.record.size)
            time_ms, read_seq = item.record.time_ms, item.record.last_seq
        if reader.end.seq != self._to_seq or log.segments[0].first_seq > from_seq + 1:
            raise BadRecord(f"the log is missing entries between seq {from_seq + 1} and {self._to_seq}")
        # Safety: A segment from another history has valid checksums, so only the log that follows can expose it.
        start = start_of_segment(self._files, self._directory, log.whose, self._to_seq + 1)
        if start is not None and start != reader.end:
            raise BadRecord(f"the log after seq {self._to_seq} does not continue the log before it")
        return reader.end, time_ms


class Folding:
    """Reduces a log to the shortest sequence of entries that produces the same state."""

    def __init__(self, files: Files, place: Path, rest: Rest = lambda: None) -> None:
        """Temporary files are named `<place>.<number>.run.tmp`. The caller must delete them."""
        self._files = files
        self._place = place
        self._rest = rest
        self._spools = 0
        self._spool = self._new_spool()
        self._runs: list[StoredRun] = []
        self._preamble = Preamble()
        self._changes = LogChanges(self._preamble)
        self._size = 0
        self._flushed: set[int] = set()
        self._has_entries = self._has_renamed = False

    def add(self, entries: Sequence[Entry], size: int) -> None:
        """Add the next entries, which take `size` bytes in the log."""
        changes = self._changes
        changes.add(entries)
        self._has_entries = True
        self._size += size
        if changes.flushed:
            self._drop(changes.flushed)
            changes.flushed.clear()
        if self._size + changes.overhead_bytes >= RUN_BYTES:
            self._end_run()

    def _drop(self, numbers: set[int]) -> None:
        """Forget what precedes the current changes in the databases that were flushed."""
        self._flushed |= numbers
        for run in self._runs:
            for number in numbers:
                run.pop(number, None)
        if self._runs and not any(self._runs):
            self._replace_runs(self._new_spool(), [])

    def entries(self, before: StoredState | None, on_block: Callable[[Sequence[Entry]], None]) -> Iterator[Entry]:
        """Return the folded entries. Call this once, after the last `add`.

        `before` is the state that precedes the added entries, and `on_block` is called with each of its blocks."""
        preamble, keys = self._preamble.fold(chain.from_iterable(_blocks_of(before, on_block)))
        if not self._has_entries:
            return chain(preamble, keys)
        if len(self._flushed) == DATABASES:
            keys = iter(())
        renames: dict[int, Renames] = {}
        if self._has_renamed or any(changes.has_renamed for changes in self._changes.databases.values()):
            renames = self._resolve_renames()
        while len(self._runs) > MERGED_RUNS_MAX:
            self._merge_groups()
        return chain(preamble, chain.from_iterable(self._fold_each(before, _Sections(keys), renames)))

    def _fold_each(
        self, before: StoredState | None, sections: _Sections, renames: dict[int, Renames]
    ) -> Iterator[Iterator[Entry]]:
        """Start each database only after the previous one. mypyc would evaluate a generator expression at once."""
        for number in range(DATABASES):
            yield self._fold(number, before, sections, renames.get(number))

    def _fold(
        self, number: int, before: StoredState | None, sections: _Sections, renames: Renames | None
    ) -> Iterator[Entry]:
        """Return the entries of one database."""
        keys = sections.take(number)
        if number in self._flushed:
            for _ in keys:
                pass
            before = None  # Safety: A flush discards the earlier values of renamed keys too.
        runs: list[Run] = [] if renames is None else [renames.first_run(before, self._rest)]
        runs += [read_run(run[number]) for run in self._runs if number in run]
        if number in self._changes.databases:
            runs.append(self._changes.databases[number].in_order())
        entries = fold(keys, runs, self._rest) if runs else keys
        return map(partial(wrap, number), entries) if number else entries

    def _end_run(self) -> None:
        run: StoredRun = {}
        for number, changes in self._changes.databases.items():
            if extent := write_run(self._spool, changes.in_order()):
                run[number] = extent
            self._has_renamed = self._has_renamed or changes.has_renamed
        self._runs.append(run)
        self._changes, self._size = LogChanges(self._preamble), 0

    def _resolve_renames(self) -> dict[int, Renames]:
        self._end_run()
        renames, spool = {number: Renames(number) for run in self._runs for number in run}, self._new_spool()
        resolved: list[StoredRun] = []
        for run in reversed(self._runs):
            resolved.append({})
            for number in reversed(list(run)):
                resolved[-1][number] = write_run(spool, renames[number].resolve(read_run(run[number])))
                self._spool.release(run[number].start)
        self._replace_runs(spool, resolved[::-1])
        return renames

    def _merge_groups(self) -> None:
        """Replace each MERGED_RUNS_MAX consecutive runs by one, in which a key may have several changes."""
        self._end_run()
        spool = self._new_spool()
        merged: list[StoredRun] = []
        for start in range(0, len(self._runs), MERGED_RUNS_MAX):
            group = self._runs[start : start + MERGED_RUNS_MAX]
            merged.append({})
            for number in sorted({number for run in group for number in run}):
                merged[-1][number] = write_run(spool, _merged([run[number] for run in group if number in run]))
        self._replace_runs(spool, merged)

    def _new_spool(self) -> Spool:
        self._spools += 1
        return Spool(self._files, self._place.with_name(f"{self._place.name}.{self._spools}.run.tmp"), self._rest)

    def _replace_runs(self, spool: Spool, runs: list[StoredRun]) -> None:
        """Two spools exist only before the checkpoint is written, so the second one can use its disk space."""
        self._spool.delete()
        self._spool, self._runs = spool, runs


class _Sections:
    """Divides the key entries of a checkpoint by database."""

    def __init__(self, entries: Iterator[Entry]) -> None:
        self._entries = entries
        self._next: Entry | None = next(entries, None)

    def take(self, number: int) -> Iterator[Entry]:
        """Yield the entries of a database without their number. Those of all lower databases must have been taken."""
        entry = self._next
        while entry is not None and _database_of(entry) == number:
            yield entry[2] if number else entry
            entry = next(self._entries, None)
        self._next = entry


def _database_of(entry: Entry) -> int:
    verb: str = entry[0]
    number: int = entry[1] if verb == "IN" else 0
    return number


def _merged(runs: list[Extent]) -> Iterator[tuple[bytes, Any]]:
    for key, changes in merge_runs([read_run(run) for run in runs]):
        for change in changes:
            yield key, change


def _blocks_of(state: StoredState | None, on_block: Callable[[Sequence[Entry]], None]) -> Iterator[Sequence[Entry]]:
    if state is not None:
        for block in state.blocks():
            on_block(block)
            yield block
