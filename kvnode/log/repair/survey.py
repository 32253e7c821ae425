"""Scans a data directory, reports all corruption in it, and determines what startup will do about it.

`kvnode.log.recovery` acts on the result and `kvnode verify` prints it. The scan continues past corrupt data. It writes
nothing and takes no lock, so it also works on the directory of a running node. runs.py reads the segments, and
layout.py selects the runs that form the log and finds the gaps.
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
from kvnode.log.damage import FAILURE, WARNING, Damage, Gap
from kvnode.log.directory import check_file_types, owners, read_hard_state, read_identity, read_mark, segment_paths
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
    hard_states.NAME: ", so this node's last vote is unknown",
    marks.NAME: ", so the last durable seq is unknown",
}


class Outcome(StrEnum):
    """The action that startup takes on the node's data directory."""

    STARTS = "starts"
    CUTS = "cuts"
    """Truncate a torn write at the end of the log. This is normal after a crash."""
    HEALS = "heals"
    """Enter repair mode and fetch the records that are missing in the middle of the log from peers."""
    REJOINS = "rejoins"
    """Start as a non-voter and resync from a leader, because the node may have lost durable state."""
    REFUSES = "refuses"


@dataclass(slots=True)
class Survey:
    """The result of scanning a data directory.

    `identity`, `hard_state` and `mark` are None if their files cannot be read. `tail` is the problem after the last
    valid record, if any. `findings` lists all problems, including `tail`.
    """

    directory: Path
    identity: Identity | None
    hard_state: HardState | None
    mark: RecordEnd | None
    origin: Origin
    segments: list[SegmentRuns]
    layout: LogLayout
    tail: Damage | None
    findings: list[Damage]

    @property
    def gaps(self) -> list[Gap]:
        return [each.gap for each in self.layout.breaks]

    @property
    def end(self) -> RecordEnd:
        """The end of the last valid record."""
        return self.layout.end

    @property
    def last_seq(self) -> int:
        return self.layout.end.seq

    @property
    def torn(self) -> Damage | None:
        """The torn write at the end of the log, if any. A torn write loses no durable records."""
        return self.tail if self.layout.is_torn else None

    @property
    def tail_damage(self) -> Damage | None:
        return None if self.layout.is_torn else self.tail

    @property
    def forgotten(self) -> list[Damage]:
        """Findings that mean the node may have lost state that it cannot fetch from peers and verify.

        These are failures in the metadata files and corruption at the end of the log.
        """
        notes = (identities.NAME, hard_states.NAME, marks.NAME)
        lost = [each for each in self.findings if each.severity == FAILURE and each.check in notes]
        return lost if self.tail_damage is None else [*lost, self.tail_damage]

    def outcome(self, *, is_alone: bool) -> Outcome:
        """Return the action that startup takes.

        A single node has no peer to repair from. It can safely lose its hard state, though, because it cannot have
        voted for another node.
        """
        if is_alone and (self.gaps or any(each.check != hard_states.NAME for each in self.forgotten)):
            return Outcome.REFUSES
        if self.gaps:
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
    """Scan a data directory. Ids and members that are not given are read from the directory.

    `progress` is called with (bytes read, total bytes). Raises LogError if the directory does not belong to the given
    node, or cannot be read for a reason other than corruption.
    """
    directory = Path(directory)
    try:
        if files.kind(directory) not in ("directory", "link"):
            raise LogError(f"{directory} is not a directory.")
        check_file_types(files, directory)
        # Read the durable marker before the segments, so that on a running node it cannot be ahead of them.
        notes = MetadataFiles(files, directory)
        whose = notes.whose(cluster_id, node_id)
        if notes.identity is not None:
            wanted = notes.identity.members if members is None else tuple(sorted(members))
            refuse_foreign(directory, notes.identity, Identity(*whose, wanted, may_vote=False))
        origin = find_origin(files, directory, whose)
        return build_survey(notes, origin, read_segments(files, directory, whose, origin, progress))
    except OSError as error:
        raise LogError(f"cannot read {error.filename or directory}: {error.strerror or error}.") from error


class MetadataFiles:
    """The contents of the metadata files, and any problems found in them."""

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
            self.find("ballot", "one of the two copies of the hard state is corrupt", severity=WARNING)

    def _read(self, name: str, read: Callable[[Files, Path], T]) -> T | None:
        try:
            return read(self.files, self.directory)
        except BadRecord as bad:
            self.find(name, bad.reason + _UNKNOWN.get(name, ""))
            return None

    def find(self, name: str, reason: str, severity: str = FAILURE) -> None:
        self.findings.append(Damage(name, severity, self.directory / name, None, None, None, reason))

    def whose(self, cluster_id: str | None, node_id: str | None) -> tuple[str, str]:
        """Return (cluster id, node id) from the arguments, else the node metadata, else the first readable header."""
        found = (self.identity.cluster_id, self.identity.node_id) if self.identity is not None else None
        if found is None:
            found = next(iter(owners(self.files, self.directory)), ("?", "?"))
        return cluster_id or found[0], node_id or found[1]


def build_survey(notes: MetadataFiles, origin: Origin, segments: list[SegmentRuns]) -> Survey:
    """Check the metadata files and the segments against each other, and combine all findings into a Survey."""
    directory, mark, hard_state = notes.directory, notes.mark, notes.hard_state
    layout = resolve(segments, mark, origin.base)
    tail = _check_tail(directory, segments, layout, mark)
    if mark is not None and _contradicts_marker(mark, layout.kept):
        notes.find(marks.NAME, f"the durable marker does not match the log's record at seq {mark.seq}")
    # A term is saved in the hard state before any record of that term is appended to the log.
    if hard_state is not None and layout.end.term > hard_state.term:
        text = f"the hard state (term {hard_state.term}) is older than the log (term {layout.end.term})"
        notes.find(hard_states.NAME, text + _UNKNOWN[hard_states.NAME])
    gaps = [each.gap for each in layout.breaks]
    findings = [*notes.findings, *origin.findings, *gaps, *([] if tail is None else [tail])]
    return Survey(directory, notes.identity, hard_state, mark, origin, segments, layout, tail, findings)


def _check_tail(
    directory: Path, segments: Sequence[SegmentRuns], layout: LogLayout, mark: RecordEnd | None
) -> Damage | None:
    next_seq = layout.end.seq + 1
    durable_seq = mark.seq if mark is not None and mark.seq >= next_seq else None
    if layout.tail is not None:
        path, offset, problem = layout.tail
        if not layout.is_torn:
            return Damage(problem.check, FAILURE, path, offset, next_seq, durable_seq, problem.reason)
        runs = next(segment.runs for segment in segments if segment.path == path)
        more = ", and valid records follow" if any(run.begin > offset for run in runs) else ""
        return Damage("tail", WARNING, path, offset, next_seq, None, f"the log ends {problem.kind}{more}")
    if not segments:
        return Damage("segments", FAILURE, directory, None, next_seq, None, ALL_MISSING)
    if durable_seq is not None:
        reason = f"the log ends here, but it was durable up to seq {durable_seq}"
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
    """Read all segments after `origin` in seq order, reusing the results in `known`.

    `on_record` is called for each record in order, up to the first problem.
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
    end: RecordEnd | None = origin.base  # None after the first problem
    high_seqs = [first_seq - 1 for first_seq, _ in found[1:]] + [SEQ_MAX]
    for (first_seq, path), high_seq in zip(found, high_seqs, strict=False):
        segment = there.get(path)
        if segment is None:
            segment = read_runs(files, path, first_seq, high_seq, whose, report, end, on_record)
        end = None if end is None else segment.end_after(end)
        segments.append(segment)
    return segments


def _contradicts_marker(mark: RecordEnd, kept: Sequence[Run]) -> bool:
    """Whether the log covers the seq of the durable marker but has no record with the marker's checksum there."""
    position = bisect_right(kept, mark.seq, key=lambda run: run.first_seq) - 1
    if position < 0 or mark.seq > kept[position].last_seq:
        return False
    return kept[position].checksum_at(mark.seq) != mark.checksum
