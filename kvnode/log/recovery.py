"""Opening a data directory: check whose it is, take the lock, read and verify everything, mend what can be mended.

Nothing is written before it is certain that the directory is this node's; a new directory is made so that `identity`
comes last, and is thus new again when a crash interrupts that.

Order: identity compared; lock; everything fsynced and dropped from the page cache (a failed fsync may have left pages
that look written and are not); identity, ballot and mark read; segments read and verified record by record. Then

    torn          the first bad record is above the mark, where a crash may have left it, and no later record shows that
                  it was good: it and all that follows is moved to discarded/ and reported
    holes         bad, missing or misplaced records with good ones after them: DamageError, nothing changed. Its
                  `holes` are closed with what other members have (damaged.py), and then the directory is opened again
    a leader is   bad or missing records at or below the mark with nothing good after them, no segment, a bad mark or
    needed        one of another log, a bad ballot or one older than the log, a bad identity: the node is set aside,
                  mended so that it can be opened, and may vote again when a leader has brought it up to date
    refused       DamageError or another LogError, nothing changed

One bad copy of the ballot is mended from the other; anything under a temporary name is removed. A cluster of one member
has nobody to heal it: there a bad ballot is made anew (nobody else can have had its vote), all other damage refused.

Safety: Holes are raised before anything is mended, and closing one changes nothing but the hole: so an interrupted
start finds the same damage, or less. All mending begins with taking the right to vote away, and what says that
something is missing (the mark) is lowered before anything is cut: so it either happens again or is done, and no start
in between lets the node vote.
"""

from __future__ import annotations

import errno
from array import array
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Literal

from kvnode.log import hard_state as hard_states
from kvnode.log import identity as identities
from kvnode.log import mark as marks
from kvnode.log.checkpoint import Checkpoint
from kvnode.log.damage import Damage
from kvnode.log.directory import (
    identify,
    locking,
    owners,
    remove_temporary,
    settle,
)
from kvnode.log.discard import Cut, discarded
from kvnode.log.errors import DamageError, LogError
from kvnode.log.files import REAL, Files, replace_durably
from kvnode.log.hard_state import HardState, encode_hard_state
from kvnode.log.identity import Identity, encode_identity, refuse_foreign
from kvnode.log.installing import install_received
from kvnode.log.mark import BEGINNING, RecordEnd, encode_mark
from kvnode.log.record import Record, encode_header
from kvnode.log.repair.layout import resolve
from kvnode.log.repair.mend import cut_off, save_mark, take_right_away
from kvnode.log.repair.origin import BeginState, find_origin
from kvnode.log.repair.survey import Notes, Outcome, Survey, judge, read_segments
from kvnode.log.reserve import Reserve
from kvnode.log.retention import RestorePoint, restore_points
from kvnode.log.segment import Segment, header_after, segment_name
from kvnode.log.wal import LogOptions, WriteAheadLog

NO_ROOM: Final = {errno.ENOSPC, errno.EDQUOT}
HEALING: Final = (
    "Nothing was changed. A started node is set aside until the other members have given it these entries; `kvnode "
    "repair` fetches them while it is stopped."
)
ALONE: Final = (
    "Nothing was changed. The cluster has no other member that could have what is missing: `kvnode restore` makes a "
    "new directory of a backup, or of what can be read of this one."
)


@dataclass(slots=True)
class Recovered:
    """What is in a data directory. Positions are 0 when there is no record.

    is_new: there was no identity. is_empty: no record and no ballot, and it never had any: such a node has
    promised nothing to anybody.
    commit_seq: the highest that a record speaks of, at most last_seq. time_ms: that of the newest record.
    base: what stands before the first record. checkpoint: with what is in it the state began.
    last_seqs, checksums, sizes: one element for each record, sizes in bytes with the frame. terms: (first seq, term)
    wherever there may be another. entries, bytes: how many, in the whole log. cut: what was cut off the end.
    findings: what was wrong and what was done about it, the cut included: sentences for the operator. is_damaged:
    there was more than what a crash may leave behind.
    """

    log: WriteAheadLog
    identity: Identity
    hard_state: HardState
    is_new: bool
    is_empty: bool
    commit_seq: int
    time_ms: int
    last_seq: int
    last_term: int
    last_checksum: int
    base: RecordEnd
    checkpoint: Checkpoint | None
    last_seqs: array[int]
    checksums: array[int]
    sizes: array[int]
    terms: list[tuple[int, int]]
    cut: Cut | None
    entries: int
    bytes: int
    findings: list[str] = field(default_factory=list)
    is_damaged: bool = False
    restore_points: list[RestorePoint] = field(default_factory=list)


def open_log(
    directory: Path | str,
    *,
    cluster_id: str,
    node_id: str,
    members: Iterable[str],
    options: LogOptions | None = None,
    files: Files = REAL,
    on_record: Callable[[Record], None] | None = None,
    progress: Callable[[int, int], None] | None = None,
    begin_state: BeginState | None = None,
) -> Recovered:
    """Open (or make) the data directory of a node, and read its newest checkpoint, and the log from there on.

    begin_state is given the seq of a checkpoint, and what it returns the entries of that; it is called again where the
    checkpoint is bad. on_record is called with each record, in order, while the log is read: some of the first may be
    in the checkpoint already, and an error may still follow. progress is called with (bytes read, bytes in all). Raises
    LogError; then the lock is free, and nothing was changed unless the disk failed.
    """
    directory = Path(directory)
    wanted = Identity(cluster_id, node_id, tuple(sorted(members)), may_vote=False)
    with locking(files, directory, wanted, may_be_new=True) as lock_fd:
        opening = _Opening(files, directory, wanted)
        return opening.run(lock_fd, options or LogOptions(), on_record, progress, begin_state)


class _Opening:
    """One opening of a directory whose lock is held. First everything is read, then what needs mending is mended."""

    def __init__(self, files: Files, directory: Path, wanted: Identity) -> None:
        self.files = files
        self.directory = directory
        self.wanted = wanted
        self.findings: list[str] = []

    def run(
        self,
        lock_fd: int,
        options: LogOptions,
        on_record: Callable[[Record], None] | None,
        progress: Callable[[int, int], None] | None,
        begin_state: BeginState | None,
    ) -> Recovered:
        files, directory, wanted = self.files, self.directory, self.wanted
        # Once more: before the lock was taken another process may have made the directory its own.
        is_new = identify(files, directory, wanted) is None
        if is_new:
            self._create()
        settle(files, directory)
        if (installed := install_received(files, directory, wanted)) is not None:
            self.findings.append(installed)
        notes = Notes(files, directory)
        whose = wanted.cluster_id, wanted.node_id
        origin = find_origin(files, directory, whose, begin_state)
        segments = read_segments(files, directory, whose, origin, progress, on_record=on_record)
        found = judge(notes, origin, segments)
        self._look_again(found)
        self._refuse(found)
        identity, hard_state, cut = self._mend_in_what_room_there_is(found, notes)
        self.findings += [f"{damage} It was passed over." for damage in origin.findings]
        end, runs, checkpoint = found.end, found.picture.kept, origin.checkpoint
        covered_seq = 0 if checkpoint is None else checkpoint.end.seq
        tables = [run.as_segment() for run in runs]
        if not tables:
            header = header_after(end, identity)
            path = directory / segment_name(header.first_seq)
            tables.append(Segment(path, header.first_seq, len(encode_header(header))))
        return Recovered(
            log=WriteAheadLog(
                directory,
                identity,
                hard_state,
                end,
                tables,
                base=found.picture.base,
                files=files,
                options=options,
                lock_fd=lock_fd,
            ),
            identity=identity,
            hard_state=hard_state,
            is_new=is_new,
            is_empty=end.seq == 0 and hard_state.term == 0 and not identity.set_aside,
            commit_seq=max(found.picture.commit_seq, covered_seq),
            time_ms=next(
                (run.time_ms for run in reversed(runs) if run.time_ms), 0 if checkpoint is None else checkpoint.time_ms
            ),
            last_seq=end.seq,
            last_term=end.term,
            last_checksum=end.checksum,
            base=found.picture.base,
            checkpoint=checkpoint,
            last_seqs=_joined("Q", [run.last_seqs for run in runs]),
            checksums=_joined("I", [run.checksums for run in runs]),
            sizes=array("I", [size for run in runs for size in run.sizes()]),
            terms=[row for run in runs for row in run.terms],
            cut=cut,
            entries=end.seq - found.picture.base.seq,
            bytes=sum(run.end - run.start for run in runs),
            findings=self.findings,
            is_damaged=bool(found.forgotten),
            restore_points=restore_points(files, directory, covered_seq),
        )

    def _create(self) -> None:
        """Make every file of a new directory; `identity` last, which makes it one."""
        files, directory, wanted = self.files, self.directory, self.wanted
        discarded(files, directory)
        replace_durably(files, directory / marks.NAME, encode_mark(BEGINNING))
        replace_durably(files, directory / hard_states.NAME, encode_hard_state(HardState()))
        replace_durably(files, directory / segment_name(1), encode_header(header_after(BEGINNING, wanted)))
        replace_durably(files, directory / identities.NAME, encode_identity(wanted))

    def _look_again(self, found: Survey) -> None:
        """Nothing is given up for what a disk did not give once. Raises LogError where it does now."""
        first: Damage | None = found.holes[0] if found.holes else found.tail_damage
        good = [segment for segment in found.segments if not segment.problems]
        if first is None or len(good) == len(found.segments):
            return
        whose = self.wanted.cluster_id, self.wanted.node_id
        segments = read_segments(self.files, self.directory, whose, found.origin, known=good)
        again = resolve(segments, found.mark, found.origin.base)
        if (again.end, len(again.breaks)) != (found.end, len(found.holes)):
            raise LogError(
                f"{first.path} could not be read at offset {first.offset} ({first.reason}), and could when it was read "
                "again. Nothing was changed. Start the node again, and look after its disk."
            )

    def _refuse(self, found: Survey) -> None:
        """Raises LogError where nothing can be mended here."""
        if not found.picture.kept:
            self._refuse_strange_log()
        members = len(self.wanted.members)
        match found.outcome(members):
            case Outcome.HEALS:
                holes = tuple(found.holes)
                raise DamageError(holes[0], more=len(holes) - 1, holes=holes, advice=HEALING)
            case Outcome.REFUSES if found.holes:
                raise DamageError(found.holes[0], more=len(found.holes) - 1, advice=ALONE)
            case Outcome.REFUSES:
                first = next(each for each in found.forgotten if each.check != hard_states.NAME)
                raise DamageError(first, advice=ALONE)

    def _refuse_strange_log(self) -> None:
        """A single segment of another node is damage; a log of nothing else was put here by mistake."""
        wanted = self.wanted
        found = set(owners(self.files, self.directory))
        if found and (wanted.cluster_id, wanted.node_id) not in found:
            cluster_id, node_id = min(found)
            refuse_foreign(self.directory, Identity(cluster_id, node_id, wanted.members, may_vote=False), wanted)

    # Mending

    def _mend_in_what_room_there_is(self, found: Survey, notes: Notes) -> tuple[Identity, HardState, Cut | None]:
        """A full disk may have been what ended the last incarnation of this node: there is a reserve for that."""
        try:
            return self._mend(found, notes)
        except OSError as error:
            if error.errno not in NO_ROOM or not Reserve(self.files, self.directory, 0).release():
                raise
        self.findings.clear()
        return self._mend(found, notes)

    def _mend(self, found: Survey, notes: Notes) -> tuple[Identity, HardState, Cut | None]:
        """Everything has been read. Each step leaves a directory that can be opened again."""
        files, directory = self.files, self.directory
        discarded(files, directory)
        remove_temporary(files, directory)
        identity = self._take_right_away(found)
        hard_state = self._mend_hard_state(found, notes)
        cut = self._cut(found, identity)
        if found.end != found.mark:
            # What was read had been fsynced before it was read: the log is durable up to its end.
            save_mark(files, directory, found.end)
        return identity, hard_state, cut

    def _take_right_away(self, found: Survey) -> Identity:
        identity, forgotten = found.identity or self.wanted, found.forgotten
        self.findings += [str(finding) for finding in forgotten]
        if not forgotten or len(self.wanted.members) == 1:
            return identity
        reason = "; ".join(f"{finding.path.name}: {finding.reason}" for finding in forgotten)
        identity = take_right_away(self.files, self.directory, identity, reason)
        self.findings.append("This node may not vote until a leader has brought it up to date.")
        return identity

    def _mend_hard_state(self, found: Survey, notes: Notes) -> HardState:
        path = self.directory / hard_states.NAME
        bad = {finding.check for finding in found.forgotten}
        hard_state = found.hard_state
        if hard_state is None or hard_states.NAME in bad:
            known = RecordEnd() if found.mark is None or marks.NAME in bad else found.mark
            hard_state = HardState(max(found.end.term, known.term), None)
            self.findings.append(f"{path} was made anew: term {hard_state.term}, no vote.")
        elif notes.hard_state_is_whole:
            return hard_state
        else:
            self.findings.append(f"{path}: one of its two copies could not be read; it was mended from the other.")
        replace_durably(self.files, path, encode_hard_state(hard_state))
        return hard_state

    def _cut(self, found: Survey, identity: Identity) -> Cut | None:
        """What is bad at the end, and all after it."""
        if found.tail is None:
            return None
        last = found.picture.kept[-1] if found.picture.kept else None
        cut = cut_off(
            self.files,
            self.directory,
            identity,
            None if last is None else (last.path, last.end),
            [segment.path for segment in found.segments if last is None or segment.path > last.path],
            found.end,
            found.tail.reason,
            lowers_mark=found.torn is None,
        )
        if cut is not None:
            self.findings.append(str(cut))
        return cut


def _joined(kind: Literal["Q", "I"], columns: Sequence[array[int]]) -> array[int]:
    whole = array(kind)
    for column in columns:
        whole += column
    return whole
