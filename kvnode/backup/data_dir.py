"""A data directory as a source: of a stopped node or a running one, or a copy that was made file by file meanwhile.

In such a copy each file is of another moment: the mark may speak of records that were written after their segment was
copied, and a segment may end long before the next one begins. Up to the first gap the log is nevertheless that of the
node. So ballot and mark are not asked, and what stands behind a gap tells only that there was more.

It has all that was in the log when the copying began, unless that took so long that the node removed files before their
turn came. The copy itself does not tell.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from kvnode.backup.source import Source
from kvnode.log.checkpoint import RECEIVED, WHOLE, Checkpoint, blocks, checkpoint_path, checkpoint_seqs, read_checkpoint
from kvnode.log.damage import entries
from kvnode.log.errors import LogError
from kvnode.log.files import Files, read_piece
from kvnode.log.mark import BEGINNING, RecordEnd
from kvnode.log.record import SEQ_MAX, BadRecord, Record, decode
from kvnode.log.repair.origin import Origin
from kvnode.log.repair.runs import Link, Run, SegmentRuns
from kvnode.log.repair.survey import Notes, Survey, judge, read_segments
from kvnode.log.segment import segment_name
from kvnode.log.window import Window

Progress = Callable[[int, int], None]


class NoStateError(LogError):
    """A directory has nothing to begin with."""


@dataclass(frozen=True, slots=True)
class Copy:
    """`source`: up to the first gap; `why`: why it ends there, a phrase, "" where the log does. `known_seq`: there were
    entries up to here, by whatever else stands in the directory. `commit_seq`: what was committed up to here is known.

    `node_id`, `members`: as far as it says them. `may_vote`: whether the node had the right to, and so lacked nothing.
    """

    source: Source
    why: str
    known_seq: int
    commit_seq: int
    node_id: str
    members: tuple[str, ...]
    may_vote: bool
    restored_from: str
    """The origin in its identity, or "" if none is recorded."""


def read_copy(
    files: Files,
    directory: Path,
    until_seq: int = SEQ_MAX,
    progress: Progress | None = None,
    *,
    from_oldest: bool = False,
) -> Copy:
    """Look at all of it. It begins with the newest state up to `until_seq`; `from_oldest`: with the oldest that has a
    log up to the same end. Raises LogError where there is none, OSError."""
    notes = Notes(files, directory)
    whose = notes.whose(None, None)
    origins = list(_origins(files, directory, whose[0]))
    chosen = [each for each in origins if each.base.seq <= until_seq]
    if not chosen:
        what = "an earlier state" if origins else "a state that its log continues"
        raise NoStateError(f"{directory} does not hold {what}{_since(origins)}.")
    known: list[SegmentRuns] = []

    def look(origin: Origin) -> tuple[Survey, list[Run]]:
        segments = read_segments(files, directory, whose, origin, progress, known=known)
        known[:] = {segment.path: segment for segment in [*known, *segments]}.values()
        found = judge(notes, origin, segments)
        return found, _up_to_the_gap(found)

    origin = chosen[0]
    found, runs = look(origin)
    for older in reversed(chosen[1:] if from_oldest else []):
        more, longer = look(older)
        if _end(older, longer) == _end(origin, runs):
            origin, found, runs = older, more, longer
            break
    end = _end(origin, runs)
    begin_ms = origin.checkpoint.time_ms if origin.checkpoint else 0
    return Copy(
        Source(
            directory,
            whose[0],
            origin.base,
            begin_ms,
            end,
            _last_time_ms(files, runs, begin_ms),
            sum(run.end - run.start for run in runs) + (origin.checkpoint.size if origin.checkpoint else 0),
            has_log=True,
            blocks=lambda: iter(()) if origin.checkpoint is None else blocks(files, origin.checkpoint.path),
            records=lambda: _records(files, runs),
        ),
        _why(found, end),
        max(end.seq, found.last_seq, found.picture.commit_seq, notes.mark.seq if notes.mark else 0),
        min(end.seq, max(origin.base.seq, found.picture.commit_seq)),
        whose[1],
        notes.identity.members if notes.identity else (),
        notes.identity is not None and notes.identity.may_vote,
        notes.identity.origin if notes.identity else "",
    )


def _origins(files: Files, directory: Path, cluster_id: str) -> Iterator[Origin]:
    """Where its log can begin, the latest first."""
    places = [(seq, suffix) for suffix in (WHOLE, RECEIVED) for seq in checkpoint_seqs(files, directory, suffix)]
    for seq, suffix in sorted(places, reverse=True):
        found = _whole(files, checkpoint_path(directory, seq, suffix))
        if found is not None and (found.cluster_id, found.end.seq) == (cluster_id, seq):
            yield Origin(found, found.end, ())
    if files.kind(directory / segment_name(1)) is not None:
        yield Origin(None, BEGINNING, ())


def _whole(files: Files, path: Path) -> Checkpoint | None:
    try:
        return read_checkpoint(files, path)
    except BadRecord:
        return None


def _since(origins: Sequence[Origin]) -> str:
    if not origins:
        return ": its checkpoints are missing or damaged, and its log does not begin with the first entry"
    return f": the oldest is that at seq {origins[-1].base.seq}"


def _up_to_the_gap(found: Survey) -> list[Run]:
    runs: list[Run] = []
    end = found.picture.base
    for run in found.picture.kept:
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
    for hole in found.holes:
        if hole.last_seq >= hole.first_seq > end.seq:
            return f"{entries(hole.first_seq, hole.last_seq)} can not be read ({hole.path.name}: {hole.reason})"
    is_well = found.tail is None or found.torn is not None or not found.segments  # a checkpoint alone is whole, too
    return "" if is_well or found.tail is None else found.tail.reason


def _records(files: Files, runs: Sequence[Run]) -> Iterator[Record]:
    for run in runs:
        fd = files.open_read(run.path)
        try:
            window, offset, checksum = Window(files, fd, run.end), run.start, run.prev_checksum
            while offset < run.end:
                record = window.record_at(offset)
                yield record
                offset, checksum = offset + record.size, record.checksum
            if checksum != run.last_checksum:
                raise BadRecord(f"{run.path} has changed while it was read")
        finally:
            files.close(fd)
