"""Reads a data directory as a history. The node may be stopped or running, or the directory may be a copy.

If a directory is copied while its node is running, each file is captured at a different moment. The durable marker may
be ahead of the segments, and a segment may end well before the next one starts. The log is still valid up to its first
gap. The hard state and the durable marker are therefore not used to validate it, and data after a gap only shows that
more entries existed.

Such a copy contains every entry that was in the log when copying started, unless the node deleted files before they
were copied. The copy itself does not show whether that happened.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from kvnode.admin.history.history import History, IndexedRecords, membership_after
from kvnode.log.checkpoint import (
    RECEIVED,
    WHOLE,
    Checkpoint,
    StoredState,
    checkpoint_path,
    checkpoint_seqs,
    read_checkpoint,
)
from kvnode.log.damage import entries
from kvnode.log.errors import LogError
from kvnode.log.files import Files, read_piece
from kvnode.log.mark import BEGINNING, RecordEnd
from kvnode.log.record import SEQ_MAX, BadRecord, decode
from kvnode.log.repair.origin import Origin
from kvnode.log.repair.runs import Link, Run, SegmentRuns, read_records
from kvnode.log.repair.survey import MetadataFiles, Survey, build_survey, read_segments
from kvnode.log.segment import segment_name
from kvnode.membership import VERB, Membership

Progress = Callable[[int, int], None]
SEARCH_BYTES = 1024 * 1024


class NoStateError(LogError):
    """The source has no usable state to start from."""


@dataclass(frozen=True, slots=True)
class DirectoryScan(History):
    """The history in a data directory, and what else the directory shows.

    The history ends at the first gap. `why` is a phrase that describes the gap, or "" if the log ends normally.
    `known_seq` is the highest seq that any file shows to have existed. Entries up to `commit_seq` are known to be
    committed.

    `node_id` and `membership` are filled in as far as the directory records them. `may_vote` is whether the node had
    the right to vote, which implies that it had not lost any data. A learner or a removed member may have it too.
    """

    why: str
    known_seq: int
    commit_seq: int
    node_id: str
    membership: Membership
    may_vote: bool
    restored_from: str
    """The origin in the node metadata, or "" if none is recorded."""
    why_no_older: str
    """The gap that keeps the history from starting earlier although that was requested, or ""."""


def scan_directory(
    files: Files,
    directory: Path,
    until_seq: int = SEQ_MAX,
    progress: Progress | None = None,
    *,
    from_oldest: bool = False,
) -> DirectoryScan:
    """Scan a data directory and return its usable contents.

    The history starts at the newest checkpoint at or before `until_seq`. With `from_oldest`, it starts at the oldest
    point from which the log reaches the same end. Raises NoStateError if there is no starting point, or OSError.
    """
    notes = MetadataFiles(files, directory)
    whose = notes.whose(None, None)
    origins = list(_origins(files, directory, whose[0]))
    chosen = [each for each in origins if each.base.seq <= until_seq]
    if not chosen:
        what = "checkpoint that is old enough" if origins else "usable checkpoint"
        raise NoStateError(f"{directory} has no {what}{_since(origins)}.")
    known: list[SegmentRuns] = []

    def look(origin: Origin) -> tuple[Survey, list[Run]]:
        segments = read_segments(files, directory, whose, origin, progress, known=known)
        known[:] = {segment.path: segment for segment in [*known, *segments]}.values()
        found = build_survey(notes, origin, segments)
        return found, _up_to_the_gap(found)

    origin = chosen[0]
    found, runs = look(origin)
    why_no_older = ""
    for older in reversed(chosen[1:] if from_oldest else []):
        more, longer = look(older)
        if _end(older, longer) == _end(origin, runs):
            origin, found, runs = older, more, longer
            break
        why_no_older = _why(more, _end(older, longer))
    end = _end(origin, runs)
    begin_ms = origin.checkpoint.time_ms if origin.checkpoint else 0
    return DirectoryScan(
        directory,
        whose[0],
        origin.base,
        begin_ms,
        end,
        _last_time_ms(files, runs, begin_ms),
        sum(run.end - run.start for run in runs) + (origin.checkpoint.size if origin.checkpoint else 0),
        has_log=True,
        state=None if origin.checkpoint is None else StoredState(files, origin.checkpoint.path),
        records=IndexedRecords(lambda seq: read_records(files, runs, seq)),
        why=_why(found, end),
        known_seq=max(end.seq, found.last_seq, found.layout.commit_seq, notes.mark.seq if notes.mark else 0),
        commit_seq=min(end.seq, max(origin.base.seq, found.layout.commit_seq)),
        node_id=whose[1],
        membership=read_membership(files, found, runs),
        may_vote=notes.identity is not None and notes.identity.may_vote,
        restored_from=notes.identity.origin if notes.identity else "",
        why_no_older=why_no_older,
    )


def read_membership(files: Files, found: Survey, runs: Sequence[Run]) -> Membership:
    """Return the members at the end of `runs`. They are the founders, if known, unless an entry has changed them.

    Raises BadRecord or OSError.
    """
    checkpoint = found.origin.checkpoint
    state = None if checkpoint is None else StoredState(files, checkpoint.path)
    records = read_records(files, [run for run in runs if _contains(files, run, VERB.encode())])
    return membership_after(state, records) or Membership(found.identity.members if found.identity else ())


def _contains(files: Files, run: Run, text: bytes) -> bool:
    """Search the raw bytes, which is much faster than decoding the records."""
    starts = range(run.start, run.end, SEARCH_BYTES)
    return any(text in read_piece(files, run.path, at, min(SEARCH_BYTES + len(text), run.end - at)) for at in starts)


def _origins(files: Files, directory: Path, cluster_id: str) -> Iterator[Origin]:
    """Yield the points from which the log can be replayed, newest first."""
    places = [(seq, suffix) for suffix in (WHOLE, RECEIVED) for seq in checkpoint_seqs(files, directory, suffix)]
    for seq, suffix in sorted(places, reverse=True):
        found = _read_if_intact(files, checkpoint_path(directory, seq, suffix))
        if found is not None and (found.cluster_id, found.end.seq) == (cluster_id, seq):
            yield Origin(found, found.end, ())
    if files.kind(directory / segment_name(1)) is not None:
        yield Origin(None, BEGINNING, ())


def _read_if_intact(files: Files, path: Path) -> Checkpoint | None:
    try:
        return read_checkpoint(files, path)
    except BadRecord:
        return None


def _since(origins: Sequence[Origin]) -> str:
    if not origins:
        return ": its checkpoints are missing or corrupt, and its log does not start at seq 1"
    return f": the oldest is at seq {origins[-1].base.seq}"


def _up_to_the_gap(found: Survey) -> list[Run]:
    runs: list[Run] = []
    end = found.layout.base
    for run in found.layout.kept:
        if run.link(end) is not Link.CONTINUES:
            break
        runs.append(run)
        end = run.mark
    return runs


def _end(origin: Origin, runs: Sequence[Run]) -> RecordEnd:
    return runs[-1].mark if runs else origin.base


def _last_time_ms(files: Files, runs: Sequence[Run], default: int) -> int:
    """Return the time of the last record, which may be lower than that of earlier records."""
    for run in reversed(runs):
        if run.ends:
            start = run.ends[-2] if len(run.ends) > 1 else run.start
            return decode(read_piece(files, run.path, start, run.end - start)).time_ms
    return default


def _why(found: Survey, end: RecordEnd) -> str:
    for gap in found.gaps:
        if gap.last_seq >= gap.first_seq > end.seq:
            return f"{entries(gap.first_seq, gap.last_seq)} cannot be read ({gap.path.name}: {gap.reason})"
    is_well = found.tail is None or found.torn is not None or not found.segments  # A lone checkpoint is valid too.
    return "" if is_well or found.tail is None else found.tail.reason
