"""Recovery: opening a data directory, verifying its contents, and fixing the problems that need no peer.

Nothing is written until the directory is known to belong to this node. In a new directory the `identity` file is
created last, so the directory still counts as new if a crash interrupts its creation.

The steps run in this order:

    1. Check the node metadata and take the lock.
    2. Fsync the files and evict them from the page cache. After a failed fsync, the cache may hold pages that are
       marked clean but were never written.
    3. Install a checkpoint that was received from a peer, if there is one.
    4. Read the metadata files and the newest valid checkpoint, then verify each record after that checkpoint.

The result depends on what was found:

- Torn write: the first invalid record is above the durable marker, a crash could have caused it, and no later record
  shows that it was once intact. The log is truncated there, with a copy kept in `discarded/`.
- Gaps: corrupt, missing or misplaced records are followed by valid ones. DamageError is raised and nothing is changed.
  The caller fills its `gaps` from peers (repair/damaged.py) and opens the directory again.
- Possible data loss: records at or below the marker are corrupt or missing with no valid record after them, all
  segments are missing, a metadata file is corrupt or missing, the marker belongs to another log, or the hard state is
  older than the log. The directory is fixed so that it can be opened, and the node is a non-voter until a leader has
  brought it up to date.
- Any other problem: DamageError or another LogError is raised and nothing is changed.

A single corrupt copy of the hard state is restored from the other copy, and temporary files are deleted. A single-node
cluster has no peer to repair from. It recreates a corrupt `ballot` file, because it cannot have voted for another node,
and refuses to start after any other corruption. If the `identity` file is lost, a change of members in the log shows
that a sole founder is no longer alone.

Safety: gaps are reported before anything is fixed, and filling a gap changes nothing else. After an interrupted
startup, the next one therefore finds the same corruption or less.

Safety: the node is demoted to a non-voter before any other fix, and the marker, which is the evidence that data is
missing, is lowered before the log is truncated. After a crash, a fix is either complete or repeated, and no startup in
between lets the node vote.
"""

from __future__ import annotations

import errno
from array import array
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain, takewhile
from pathlib import Path
from typing import Final, Literal

from kvnode.log import hard_state as hard_states
from kvnode.log import identity as identities
from kvnode.log import mark as marks
from kvnode.log.checkpoint import PREAMBLE, Checkpoint, StoredState
from kvnode.log.damage import Damage
from kvnode.log.directory import identify, locking, owners, remove_temporary, sync_and_evict_directory
from kvnode.log.discard import Cut, discarded
from kvnode.log.errors import DamageError, LogError
from kvnode.log.files import REAL, Files, replace_durably
from kvnode.log.hard_state import HardState, encode_hard_state
from kvnode.log.identity import Identity, encode_identity, refuse_foreign
from kvnode.log.installing import install_received
from kvnode.log.mark import BEGINNING, RecordEnd, encode_mark
from kvnode.log.record import BadRecord, Record, encode_header
from kvnode.log.repair.demote import revoke_vote, save_mark, truncate_log
from kvnode.log.repair.layout import resolve
from kvnode.log.repair.origin import BeginState, find_origin
from kvnode.log.repair.runs import read_records
from kvnode.log.repair.survey import MetadataFiles, Outcome, Survey, build_survey, read_segments
from kvnode.log.reserve import Reserve
from kvnode.log.retention import RestorePoint, restore_points
from kvnode.log.segment import Segment, header_after, segment_name
from kvnode.log.wal import LogOptions, WriteAheadLog
from kvnode.membership import VERB as MEMBERS

NO_ROOM: Final = {errno.ENOSPC, errno.EDQUOT}
REPAIR_ADVICE: Final = (
    "Nothing was changed. When started, the node stays in repair mode until it has fetched these entries from the "
    "other nodes. To fetch them while it is stopped, run `kvnode repair`."
)
SINGLE_NODE_ADVICE: Final = (
    "Nothing was changed. This is a single-node cluster, so there is no other node to repair from. Run "
    "`kvnode restore` to create a new data directory from a backup or from the readable part of this one."
)


@dataclass(slots=True)
class Recovered:
    """The open log and the state that was recovered from a data directory. Positions are 0 if there is no record.

    - `is_new`: the directory has just been created.
    - `is_empty`: the node has never stored a record or a term, so it has acknowledged nothing and cast no vote.
    - `commit_seq`: the highest commit index known from the records or the checkpoint. It is at most `last_seq`.
    - `time_ms`: the cluster time of the newest record.
    - `base`: the position just before the first record.
    - `checkpoint`: the checkpoint from which the state was loaded, if any.
    - `last_seqs`, `checksums`, `sizes`: one element per record. Sizes are in bytes and include the frame header.
    - `terms`: (first seq, term) for each point at which the term may change.
    - `cut`: the records that were truncated from the end of the log, if any.
    - `entries`, `bytes`: the size of the log after `base`.
    - `findings`: messages for the operator about each problem and its fix, including a truncation.
    - `is_damaged`: recovery found corruption that a crash does not explain.
    - `corrupt_checkpoints`: the number of checkpoints that recovery had to skip.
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
    corrupt_checkpoints: int = 0
    restore_points: list[RestorePoint] = field(default_factory=list)


def open_log(
    directory: Path | str,
    *,
    cluster_id: str,
    node_id: str,
    members: Iterable[str],
    has_joined: bool = False,
    options: LogOptions | None = None,
    files: Files = REAL,
    on_record: Callable[[Record], None] | None = None,
    progress: Callable[[int, int], None] | None = None,
    begin_state: BeginState | None = None,
) -> Recovered:
    """Open or create a node's data directory, and read its newest checkpoint and the log after it.

    - `begin_state` is called with a checkpoint's seq and returns a function that receives the checkpoint's entries. It
      is called again if that checkpoint turns out to be corrupt.
    - `on_record` is called with each record in order. The first records may already be covered by the checkpoint, and
      recovery can still fail after the call.
    - `progress` is called with (bytes read, total bytes).

    Raises LogError. In that case the lock is released, and nothing was changed unless the disk failed.
    """
    directory = Path(directory)
    wanted = Identity(cluster_id, node_id, tuple(sorted(members)), may_vote=False, has_joined=has_joined)
    with locking(files, directory, wanted, may_be_new=True) as lock_fd:
        opening = _Opening(files, directory, wanted)
        return opening.run(lock_fd, options or LogOptions(), on_record, progress, begin_state)


class _Opening:
    """One recovery of a locked directory. It reads everything first and only then applies fixes."""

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
        # Check the owner again, because another process may have initialized the directory before it was locked.
        is_new = identify(files, directory, wanted) is None
        if is_new:
            self._create()
        sync_and_evict_directory(files, directory)
        if (installed := install_received(files, directory, wanted)) is not None:
            self.findings.append(installed)
        notes = MetadataFiles(files, directory)
        whose = wanted.cluster_id, wanted.node_id
        origin = find_origin(files, directory, whose, begin_state)
        segments = read_segments(files, directory, whose, origin, progress, on_record=on_record)
        found = build_survey(notes, origin, segments)
        self._confirm_corruption(found)
        if found.identity is None and wanted.is_alone and _has_changed_members(files, found):
            self.wanted = replace(wanted, has_joined=True)
        self._refuse(found)
        identity, hard_state, cut = self._apply_fixes_using_reserve(found, notes)
        self.findings += [f"{damage} Skipped this corrupt checkpoint." for damage in origin.findings]
        end, runs, checkpoint = found.end, found.layout.kept, origin.checkpoint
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
                base=found.layout.base,
                files=files,
                options=options,
                lock_fd=lock_fd,
            ),
            identity=identity,
            hard_state=hard_state,
            is_new=is_new,
            is_empty=end.seq == 0 and hard_state.term == 0 and not identity.set_aside,
            commit_seq=max(found.layout.commit_seq, covered_seq),
            time_ms=next(
                (run.time_ms for run in reversed(runs) if run.time_ms), 0 if checkpoint is None else checkpoint.time_ms
            ),
            last_seq=end.seq,
            last_term=end.term,
            last_checksum=end.checksum,
            base=found.layout.base,
            checkpoint=checkpoint,
            last_seqs=_joined("Q", [run.last_seqs for run in runs]),
            checksums=_joined("I", [run.checksums for run in runs]),
            sizes=array("I", [size for run in runs for size in run.sizes()]),
            terms=[row for run in runs for row in run.terms],
            cut=cut,
            entries=end.seq - found.layout.base.seq,
            bytes=sum(run.end - run.start for run in runs),
            findings=self.findings,
            is_damaged=bool(found.forgotten),
            corrupt_checkpoints=len(origin.findings),
            restore_points=restore_points(files, directory, covered_seq),
        )

    def _create(self) -> None:
        """Create the files of a new data directory. The `identity` file comes last and marks it as complete."""
        files, directory, wanted = self.files, self.directory, self.wanted
        discarded(files, directory)
        replace_durably(files, directory / marks.NAME, encode_mark(BEGINNING))
        replace_durably(files, directory / hard_states.NAME, encode_hard_state(HardState()))
        replace_durably(files, directory / segment_name(1), encode_header(header_after(BEGINNING, wanted)))
        replace_durably(files, directory / identities.NAME, encode_identity(wanted))

    def _confirm_corruption(self, found: Survey) -> None:
        """Reread the corrupt segments and raise LogError if the result differs.

        This prevents a transient read error from causing data to be discarded.
        """
        first: Damage | None = found.gaps[0] if found.gaps else found.tail_damage
        good = [segment for segment in found.segments if not segment.problems]
        if first is None or len(good) == len(found.segments):
            return
        whose = self.wanted.cluster_id, self.wanted.node_id
        segments = read_segments(self.files, self.directory, whose, found.origin, known=good)
        again = resolve(segments, found.mark, found.origin.base)
        if (again.end, len(again.breaks)) != (found.end, len(found.gaps)):
            raise LogError(
                f"{first.path} could not be read at offset {first.offset} ({first.reason}), but a second read gave a "
                "different result. Nothing was changed. Check the disk and restart the node."
            )

    def _refuse(self, found: Survey) -> None:
        """Raise LogError if the directory has a problem that cannot be fixed locally."""
        if not found.layout.kept:
            self._refuse_foreign_log()
        advice = SINGLE_NODE_ADVICE
        if found.identity is None:  # Its changes of members may be corrupt too.
            advice += f" Only if the cluster has gained members, start the node with --join {self.wanted.cluster_id}."
        match found.outcome(is_alone=self.wanted.is_alone):
            case Outcome.HEALS:
                gaps = tuple(found.gaps)
                raise DamageError(gaps[0], more=len(gaps) - 1, gaps=gaps, advice=REPAIR_ADVICE)
            case Outcome.REFUSES if found.gaps:
                raise DamageError(found.gaps[0], more=len(found.gaps) - 1, advice=advice)
            case Outcome.REFUSES:
                first = next(each for each in found.forgotten if each.check != hard_states.NAME)
                raise DamageError(first, advice=advice)

    def _refuse_foreign_log(self) -> None:
        """Raise ForeignLogError if every readable segment header belongs to another node.

        One foreign segment among this node's own is corruption, but a wholly foreign log is an operator's mistake.
        """
        wanted = self.wanted
        found = set(owners(self.files, self.directory))
        if found and (wanted.cluster_id, wanted.node_id) not in found:
            cluster_id, node_id = min(found)
            refuse_foreign(self.directory, Identity(cluster_id, node_id, wanted.members, may_vote=False), wanted)

    # Local fixes

    def _apply_fixes_using_reserve(self, found: Survey, notes: MetadataFiles) -> tuple[Identity, HardState, Cut | None]:
        """Apply the fixes. If the disk is full, which may be why the node last exited, free the reserve and retry."""
        earlier = len(self.findings)
        try:
            return self._apply_fixes(found, notes)
        except OSError as error:
            if error.errno not in NO_ROOM or not Reserve(self.files, self.directory, 0).release():
                raise
        del self.findings[earlier:]  # The retry reports its findings again.
        return self._apply_fixes(found, notes)

    def _apply_fixes(self, found: Survey, notes: MetadataFiles) -> tuple[Identity, HardState, Cut | None]:
        """Apply the fixes after everything has been read. The directory can be reopened after a crash at any step."""
        files, directory = self.files, self.directory
        discarded(files, directory)
        remove_temporary(files, directory)
        identity = self._demote_if_data_lost(found)
        hard_state = self._repair_hard_state(found, notes)
        cut = self._cut(found, identity)
        if found.end != found.mark:
            # The segments were fsynced before they were read, so the whole log is durable.
            save_mark(files, directory, found.end)
        return identity, hard_state, cut

    def _demote_if_data_lost(self, found: Survey) -> Identity:
        identity, forgotten = found.identity or self.wanted, found.forgotten
        self.findings += [str(finding) for finding in forgotten]
        if not forgotten or self.wanted.is_alone:
            return identity
        reason = "; ".join(f"{finding.path.name}: {finding.reason}" for finding in forgotten)
        identity = revoke_vote(self.files, self.directory, identity, reason)
        self.findings.append("This node is a non-voter until a leader has brought it up to date.")
        return identity

    def _repair_hard_state(self, found: Survey, notes: MetadataFiles) -> HardState:
        path = self.directory / hard_states.NAME
        bad = {finding.check for finding in found.forgotten}
        hard_state = found.hard_state
        if hard_state is None or hard_states.NAME in bad:
            known = RecordEnd() if found.mark is None or marks.NAME in bad else found.mark
            hard_state = HardState(max(found.end.term, known.term), None)
            self.findings.append(f"{path} was recreated with term {hard_state.term} and no vote.")
        elif notes.hard_state_is_whole:
            return hard_state
        else:
            self.findings.append(f"{path}: one copy of the hard state was corrupt and was restored from the other.")
        replace_durably(self.files, path, encode_hard_state(hard_state))
        return hard_state

    def _cut(self, found: Survey, identity: Identity) -> Cut | None:
        """Truncate the log after its last valid record, if anything invalid or missing follows it."""
        if found.tail is None:
            return None
        last = found.layout.kept[-1] if found.layout.kept else None
        cut = truncate_log(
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


def _has_changed_members(files: Files, found: Survey) -> bool:
    """Whether the checkpoint or any valid record, even after a gap, has a change of members."""
    checkpoint = found.origin.checkpoint
    stored = chain.from_iterable(StoredState(files, checkpoint.path).blocks() if checkpoint else ())
    preamble = takewhile(lambda entry: entry[0] in PREAMBLE, stored)
    logged = (record.entries[0] for record in read_records(files, found.layout.kept))
    try:
        return any(entry[0] == MEMBERS for entry in chain(preamble, logged))
    except BadRecord:  # The disk no longer returns what it has just returned.
        return False


def _joined(kind: Literal["Q", "I"], columns: Sequence[array[int]]) -> array[int]:
    whole = array(kind)
    for column in columns:
        whole += column
    return whole
