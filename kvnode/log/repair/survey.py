"""What is good in a data directory and what is not, read past every damage, and what a start will do about it.

`kvnode.log.recovery` carries that out, `kvnode verify` tells it. Writes nothing, needs no lock, for a stopped log or a
live one. All segments are read into runs (runs.py); which of them are the log, and where it is broken: layout.py.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Final, TypeVar

from kvnode.log import hard_state as hard_states
from kvnode.log import identity as identities
from kvnode.log import mark as marks
from kvnode.log.damage import FAILURE, WARNING, Damage, Hole
from kvnode.log.directory import (
    owners,
    read_hard_state,
    read_identity,
    read_mark,
    refuse_strange_kinds,
    segment_paths,
)
from kvnode.log.errors import LogError
from kvnode.log.files import REAL, Files, file_size
from kvnode.log.hard_state import HardState
from kvnode.log.identity import Identity, refuse_foreign
from kvnode.log.mark import RecordEnd
from kvnode.log.record import SEQ_MAX, BadRecord, Record
from kvnode.log.repair.layout import LogLayout, resolve
from kvnode.log.repair.origin import Origin, find_origin
from kvnode.log.repair.runs import Run, SegmentRuns, read_runs

T = TypeVar("T")
ALL_MISSING: Final = "all segments of the log are missing"
_UNKNOWN: Final = {
    hard_states.NAME: ", so it is not known whom this node voted for",
    marks.NAME: ", so it is not known how much of the log was durable",
}


class Outcome(StrEnum):
    """What a start does with a directory that is this node's."""

    STARTS = "starts"
    CUTS = "cuts"
    """A torn write at the end goes, as after any crash."""
    HEALS = "heals"
    """Other members have what is missing before good records."""
    REJOINS = "rejoins"
    """It may have forgotten something: no vote until a leader has brought it up to date."""
    REFUSES = "refuses"


@dataclass(slots=True)
class Survey:
    """See the module. `identity`, `ballot` and `mark` are None when they cannot be read.

    `findings`: all that is not right, `tail` among them: what is bad after the last good record.
    """

    directory: Path
    identity: Identity | None
    hard_state: HardState | None
    mark: RecordEnd | None
    origin: Origin
    segments: list[SegmentRuns]
    picture: LogLayout
    tail: Damage | None
    findings: list[Damage]

    @property
    def holes(self) -> list[Hole]:
        return [each.hole for each in self.picture.breaks]

    @property
    def end(self) -> RecordEnd:
        """Of the last good record."""
        return self.picture.end

    @property
    def last_seq(self) -> int:
        return self.picture.end.seq

    @property
    def torn(self) -> Damage | None:
        """A torn write at the end: nothing durable is missing."""
        return self.tail if self.picture.is_torn else None

    @property
    def tail_damage(self) -> Damage | None:
        return None if self.picture.is_torn else self.tail

    @property
    def forgotten(self) -> list[Damage]:
        """What may have been lost without a trace, so that it takes a leader, or nobody's help, to mend it."""
        notes = (identities.NAME, hard_states.NAME, marks.NAME)
        lost = [each for each in self.findings if each.severity == FAILURE and each.check in notes]
        return lost if self.tail_damage is None else [*lost, self.tail_damage]

    def outcome(self, members: int) -> Outcome:
        """`members`: how many the cluster has. A single one has nobody to heal it; nor can anybody else have had its
        vote."""
        is_alone = members == 1
        if is_alone and (self.holes or any(each.check != hard_states.NAME for each in self.forgotten)):
            return Outcome.REFUSES
        if self.holes:
            return Outcome.HEALS
        if self.forgotten and not is_alone:
            return Outcome.REJOINS
        return Outcome.STARTS if self.torn is None else Outcome.CUTS


def survey(
    directory: Path | str,
    *,
    cluster_id: str | None = None,
    node_id: str | None = None,
    members: Iterable[str] | None = None,
    files: Files = REAL,
    progress: Callable[[int, int], None] | None = None,
) -> Survey:
    """Look at a whole data directory. What is not given is taken from the directory itself.

    progress is called with (bytes read, bytes in all). Raises LogError when it is not a log of that node, or when it
    cannot be read for a reason that is not damage.
    """
    directory = Path(directory)
    try:
        if files.kind(directory) not in ("directory", "link"):
            raise LogError(f"{directory} is not a directory.")
        refuse_strange_kinds(files, directory)
        # The mark first: what it says to be durable was there before what is read after it.
        notes = Notes(files, directory)
        whose = notes.whose(cluster_id, node_id)
        if notes.identity is not None:
            wanted = notes.identity.members if members is None else tuple(sorted(members))
            refuse_foreign(directory, notes.identity, Identity(*whose, wanted, may_vote=False))
        origin = find_origin(files, directory, whose)
        return judge(notes, origin, read_segments(files, directory, whose, origin, progress))
    except OSError as error:
        raise LogError(f"can not read {error.filename or directory}: {error.strerror or error}.") from error


class Notes:
    """The small files beside the log, and what is wrong with them."""

    def __init__(self, files: Files, directory: Path) -> None:
        self.files = files
        self.directory = directory
        self.findings: list[Damage] = []
        self.mark = self._read(marks.NAME, read_mark)
        self.identity = self._read(identities.NAME, read_identity)
        hard_state = self._read(hard_states.NAME, read_hard_state)
        self.hard_state: HardState | None = None if hard_state is None else hard_state[0]
        self.hard_state_is_whole = hard_state is None or hard_state[1]
        if not self.hard_state_is_whole:
            self.find("ballot", "one of its two copies can not be read", severity=WARNING)

    def _read(self, name: str, read: Callable[[Files, Path], T]) -> T | None:
        try:
            return read(self.files, self.directory)
        except BadRecord as bad:
            self.find(name, bad.reason + _UNKNOWN.get(name, ""))
            return None

    def find(self, name: str, reason: str, severity: str = FAILURE) -> None:
        self.findings.append(Damage(name, severity, self.directory / name, None, None, None, reason))

    def whose(self, cluster_id: str | None, node_id: str | None) -> tuple[str, str]:
        """What the caller says; else what the identity says; else the first header that can be read."""
        found = (self.identity.cluster_id, self.identity.node_id) if self.identity is not None else None
        if found is None:
            found = next(iter(owners(self.files, self.directory)), ("?", "?"))
        return cluster_id or found[0], node_id or found[1]


def judge(notes: Notes, origin: Origin, segments: list[SegmentRuns]) -> Survey:
    """What all of it amounts to."""
    directory, mark, hard_state = notes.directory, notes.mark, notes.hard_state
    picture = resolve(segments, mark, origin.base)
    tail = _judge_tail(directory, segments, picture, mark)
    if mark is not None and _is_another(mark, picture.kept):
        notes.find(marks.NAME, f"the mark speaks of another record at seq {mark.seq} than the log has there")
    if (
        hard_state is not None and picture.end.term > hard_state.term
    ):  # a term reaches the ballot before its records the log
        text = f"the ballot ends at term {hard_state.term}, the log at term {picture.end.term}: the ballot is older"
        notes.find(hard_states.NAME, text + _UNKNOWN[hard_states.NAME])
    holes = [each.hole for each in picture.breaks]
    findings = [*notes.findings, *origin.findings, *holes, *([] if tail is None else [tail])]
    return Survey(directory, notes.identity, hard_state, mark, origin, segments, picture, tail, findings)


def _judge_tail(
    directory: Path, segments: Sequence[SegmentRuns], picture: LogLayout, mark: RecordEnd | None
) -> Damage | None:
    next_seq = picture.end.seq + 1
    durable_seq = mark.seq if mark is not None and mark.seq >= next_seq else None
    if picture.tail is not None:
        path, offset, problem = picture.tail
        if not picture.is_torn:
            return Damage(problem.check, FAILURE, path, offset, next_seq, durable_seq, problem.reason)
        runs = next(segment.runs for segment in segments if segment.path == path)
        more = ", and valid records follow" if any(run.begin > offset for run in runs) else ""
        return Damage("tail", WARNING, path, offset, next_seq, None, f"the log ends {problem.kind}{more}")
    if not segments:
        return Damage("segments", FAILURE, directory, None, next_seq, None, ALL_MISSING)
    if durable_seq is not None:
        reason = f"the log ends here, though it was durable up to seq {durable_seq}"
        return Damage("tail", FAILURE, segments[-1].path, segments[-1].end, next_seq, durable_seq, reason)
    return None


def read_segments(
    files: Files,
    directory: Path,
    whose: tuple[str, str],
    origin: Origin,
    progress: Callable[[int, int], None] | None = None,
    *,
    known: Iterable[SegmentRuns] = (),
    on_record: Callable[[Record], None] | None = None,
) -> list[SegmentRuns]:
    """All segments from the origin on, in the order of their names; those that are `known` need not be read.

    `on_record` is given each record, in order, up to the first place where anything is wrong.
    """
    there = {segment.path: segment for segment in known}
    found = [named for named in segment_paths(files, directory) if named[0] > origin.base.seq]
    report = None
    if progress is not None:
        done, total = 0, sum(file_size(files, path) for _, path in found)

        def report(count: int) -> None:
            nonlocal done
            done += count
            progress(done, total)

    segments: list[SegmentRuns] = []
    end: RecordEnd | None = origin.base  # as long as all is good
    high_seqs = [first_seq - 1 for first_seq, _ in found[1:]] + [SEQ_MAX]
    for (first_seq, path), high_seq in zip(found, high_seqs, strict=False):
        segment = there.get(path)
        if segment is None:
            segment = read_runs(files, path, first_seq, high_seq, whose, report, end, on_record)
        end = None if end is None else segment.end_after(end)
        segments.append(segment)
    return segments


def _is_another(mark: RecordEnd, kept: Sequence[Run]) -> bool:
    """Whether another record is there than the one that the mark speaks of. It may also be missing."""
    position = bisect_right(kept, mark.seq, key=lambda run: run.first_seq) - 1
    if position < 0 or mark.seq > kept[position].last_seq:
        return False
    return kept[position].checksum_at(mark.seq) != mark.checksum
