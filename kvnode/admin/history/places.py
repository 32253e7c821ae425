"""How the tools read a point in the past. A *place* keeps past data, and is what the help calls SOURCE.

1. `open_place` turns the operator's argument into a Place. Without one, the tool creates a RunningCluster.
2. `Place.read` turns a Point (point.py) into a History (history.py): a state, the records after it, and `until_seq`.
   A time becomes the last seq that was logged by then (restore_point.py).
3. `History.state_at(history.until_seq)` replays those records, for all keys or for some.

    Place           The argument is                     The history starts at
    Archive         a URL, or a directory with objects  the last checkpoint before the point
    DataDirectory   any other directory                 the last checkpoint before the point
    BackupFile      anything else                       the file's checkpoint
    RunningCluster  missing                             the oldest state that a member retains, unless the point is now

`kvnode verify` and `inspect-log` must show corrupt parts too, so they go on to a place's `path` or `reader`.
"""

from __future__ import annotations

import os
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from kvclient.cluster.node_info import NodeInfo
from kvclient.cluster.view import Answer, ClusterView
from kvclient.identity import IDENTITY_VARIABLE
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.directory_info import require_data_directory
from kvnode.admin.errors import Failure, NoAnswer, Refusal
from kvnode.admin.history.archive.catalog import MissingRange
from kvnode.admin.history.archive.histories import split_history
from kvnode.admin.history.archive.names import ANY_VERSION, CHECKPOINTS, LOG
from kvnode.admin.history.archive.reader import ArchiveReader, download_directory, find_folder
from kvnode.admin.history.archive.stores.opening import is_url, open_store
from kvnode.admin.history.archive.stores.patient import PatientStore
from kvnode.admin.history.backup_file import VerifiedBackup
from kvnode.admin.history.choose_node import BackupPlan, choose_among, info_after_read
from kvnode.admin.history.data_dir import DirectoryScan, NoStateError, scan_directory
from kvnode.admin.history.download import download
from kvnode.admin.history.history import History, IndexedRecords, end_of
from kvnode.admin.history.member_log import MemberLog
from kvnode.admin.history.point import NEWEST, Point
from kvnode.admin.history.relation import Outline
from kvnode.admin.history.restore_point import seq_at, seq_in_archive
from kvnode.admin.paths import path_of
from kvnode.admin.reporter import Reporter
from kvnode.admin.system import System
from kvnode.config.members import parse_address
from kvnode.log.backup_format import is_backup
from kvnode.log.files import REAL, read_piece
from kvnode.log.mark import RecordEnd
from kvnode.log.record import SEQ_MAX, BadRecord, Record

RECENT_MS = 24 * 3600 * 1000
"""How much of an archive counts as recent, at least."""
NO_LEADER = "the cluster has lost its leader; repeat the command"
PACKED = {0: (b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"\xfd7zXZ", b"BZh", b"PK\x03\x04"), 257: (b"ustar",)}
"""The magic numbers of tar, zip and compressed files, by offset."""


@contextmanager
def open_place(
    text: str, reporter: Reporter, system: System, as_path: Callable[[str], Path] = path_of
) -> Iterator[LocalPlace | Archive]:
    """Yield the place that an argument names. An archive's downloads are deleted afterwards. Raises Failure."""
    if not text:
        raise Refusal("the path or location is empty; if it comes from a variable, set that first")
    location, history = split_history(text)
    if not is_url(location) and not _seems_archive(location):
        path = as_path(text)
        yield (DataDirectory if os.path.isdir(path) else BackupFile)(path, reporter)  # noqa: PTH112 - It never raises.
        return
    store = open_store(location if is_url(location) else str(path_of(location)))
    if is_url(store.location):
        store = PatientStore(store, reporter.note, system)
    if (folder := find_folder(store, reporter.note, os.environ.get(IDENTITY_VARIABLE), system)) is None:
        raise Refusal(f"{store.location} has no archive; give the location that `kvnode archive` was started with")
    with ExitStack() as stack:
        try:
            work = stack.enter_context(download_directory())
        except OSError as error:
            raise Refusal(f"cannot create a temporary directory: {error.strerror}; set TMPDIR") from None
        yield Archive(ArchiveReader(folder, work, reporter, history), reporter)


def _seems_archive(text: str) -> bool:
    try:
        path = path_of(text)
        patterns = (above + kind for kind in (CHECKPOINTS, LOG) for above in ("", "[0-9a-f]" * 32 + "/"))
        return path.is_dir() and any(_has_objects(folder) for pattern in patterns for folder in path.glob(pattern))
    except (OSError, Refusal):
        return False  # The command reports what is wrong with the path.


def _has_objects(folder: Path) -> bool:
    """Whether a folder has an archive's objects. `Path.glob` would hold all names of the folder in memory."""
    with suppress(OSError), os.scandir(folder) as entries:
        return any(ANY_VERSION.fullmatch(entry.name) for entry in entries)
    return False


class Place(ABC):
    """Somewhere that past data is kept. Its methods raise Failure, LogError, BadRecord or OSError.

    Safety: A place is only read. `str` gives its name for messages."""

    def __init__(self, reporter: Reporter) -> None:
        self._reporter = reporter

    @property
    def absolute(self) -> str:
        """A name that does not depend on the working directory."""
        return str(self)

    @abstractmethod
    def read(self, point: Point = NEWEST) -> History:
        """Return a history for a point, whose seq is its `until_seq`. Raises NoStateError if all states are later."""

    def read_exactly(self, point: Point) -> History:
        """Read a point that the place must have, so that `until_seq` is its seq. Warns if it may be incomplete."""
        history = self.read(point)
        seq = history.end.seq if history.until_seq == SEQ_MAX else history.until_seq
        self.require(history, seq, seq, f"--until-seq {seq}")
        if isinstance(history, DirectoryScan):
            if history.why and seq == history.end.seq:
                self._reporter.warn(f"{self} ends at seq {seq} because it has a gap: {history.why}")
            if seq > (commit_seq := history.commit_seq):
                self._reporter.warn(f"{self} does not show whether its writes after seq {commit_seq} were acknowledged")
        return replace(history, until_seq=seq)

    def require(self, history: History, first_seq: int, last_seq: int, option: str) -> None:
        """Raise NoStateError or Refusal unless a history of this place has the states that `option` asks for."""
        if first_seq < history.begin.seq:
            raise NoStateError(f"{option} is too early for {self}, which covers {history.extent}.")
        if last_seq > history.end.seq:
            why = history.why if isinstance(history, DirectoryScan) else ""
            gap = why and f" and then has a gap: {why}. Use another member's log"
            raise Refusal(f"{option} is too late for {self}, which covers {history.extent}{gap}")

    def read_range(self, first_seq: int, last_seq: int) -> History:
        """Read every state from `first_seq` to `last_seq`, as far as the place has them."""
        return replace(self.read(Point(first_seq)), until_seq=last_seq)

    def read_recent(self) -> History:
        """Return the log in which to look for a mistake: all of it, or the last day of an archive."""
        return self.read()

    def read_newest(self) -> History:
        """Return the newest state that can be read, even if a later one is lost. A restore takes its users from it."""
        return self.read()


class LocalPlace(Place):
    """A file or a directory on this machine."""

    def __init__(self, path: Path, reporter: Reporter) -> None:
        super().__init__(reporter)
        self.path = path

    def __str__(self) -> str:
        return str(self.path)

    @property
    def absolute(self) -> str:
        return str(self.path.resolve())

    def _seq_at(self, point: Point) -> int:
        seq = point.until_seq
        return seq if point.time_ms is None else seq_at(self.path, point.time_ms, seq, self._reporter)


class BackupFile(LocalPlace):
    """A file of `kvnode backup`, or a checkpoint. The first `read` verifies all of it, unless it is `verified`.

    Each later use of a source still checks what it reads."""

    def __init__(self, path: Path, reporter: Reporter, verified: VerifiedBackup | None = None) -> None:
        super().__init__(path, reporter)
        self._verified = verified

    def read(self, point: Point = NEWEST) -> History:
        if self._verified is None:
            self._refuse_other_files()
            try:
                self._verified = VerifiedBackup(REAL, self.path)
            except BadRecord as bad:
                raise Refusal(f"{self} is corrupt: {bad}. Copy the file again or use another backup") from None
        return replace(self._verified.source(self.path), until_seq=self._seq_at(point))

    def moved_to(self, path: Path) -> BackupFile:
        """Return this file under its new name, without verifying it again."""
        return BackupFile(path, self._reporter, self._verified)

    def _refuse_other_files(self) -> None:
        """Raise Refusal unless the file is a backup, even a corrupt one."""
        if is_backup(REAL, self.path):
            return
        head = read_piece(REAL, self.path, 0, 512)
        if any(head[at:].startswith(signs) for at, signs in PACKED.items()):
            raise Refusal(f"{self} is a tar, zip or compressed file; unpack it first")
        raise Refusal(f"{self} is not a backup, or its header is corrupt")


class DataDirectory(LocalPlace):
    """A node's data directory, or a copy of one. The node may be running."""

    def read(self, point: Point = NEWEST) -> History:
        require_data_directory(self.path)
        scan = self._scan(seq := self._seq_at(point))
        # If the log has a gap before the requested time, it is restored up to the gap, which is reported.
        return replace(scan, until_seq=seq if seq == point.until_seq else min(seq, scan.end.seq))

    def read_recent(self) -> History:
        require_data_directory(self.path)
        scan = self._scan(SEQ_MAX, from_oldest=True)
        for why in filter(None, (scan.why_no_older, scan.why)):
            self._reporter.warn(f"only a part of {self} is searched, because it has a gap: {why}")
        return scan

    def _scan(self, until_seq: int, *, from_oldest: bool = False) -> DirectoryScan:
        with self._reporter.progress(f"reading {self}") as progress:
            return scan_directory(REAL, self.path, until_seq, progress.of, from_oldest=from_oldest)


class Archive(Place):
    """One cluster's folder at a location of `kvnode archive`. Reading it downloads only the objects that are needed."""

    def __init__(self, reader: ArchiveReader, reporter: Reporter) -> None:
        super().__init__(reporter)
        self.reader = reader

    def __str__(self) -> str:
        return self.reader.location

    def read(self, point: Point = NEWEST) -> History:
        seq = point.until_seq if point.time_ms is None else seq_in_archive(self.reader, point.time_ms, point.until_seq)
        return replace(self.reader.source(seq), until_seq=seq)

    def read_range(self, first_seq: int, last_seq: int) -> History:
        """Read a range of states. The records after `first_seq` are streamed."""
        archive = self.reader
        start = archive.source(first_seq)
        until_seq, last_seq = last_seq, min(last_seq, archive.catalog.last_seq)

        def seek(seq: int) -> Iterator[Record]:
            yield from start.records_after(seq)
            for item in archive.items(max(start.end.seq, seq) + 1, last_seq):
                if isinstance(item, MissingRange):  # Safety: The later states would lack the writes in that range.
                    raise archive.refusal(f"seq {last_seq}", str(item))
                yield item.record

        runs = archive.catalog.runs_after(start.end.seq).starting_by(last_seq)
        size, end_ms = start.size + runs.size(), runs[-1].latest_ms if runs else start.end_ms
        source = replace(start, end=RecordEnd(last_seq), end_ms=end_ms, size=size, records=IndexedRecords(seek))
        return replace(source, until_seq=until_seq)

    def read_recent(self) -> History:
        catalog = self.reader.catalog
        if not (spans := catalog.spans()):
            return self.read()
        span = spans[-1]
        old_enough = [base.seq for base in catalog.bases if base.time_ms <= span.last_ms - RECENT_MS]
        first_seq = max([span.first_seq, *old_enough])
        for missing in catalog.missing_ranges():
            if missing.last_seq >= first_seq:
                self._reporter.warn(f"{self}: {missing}")
        return self.read_range(first_seq, span.last_seq)

    def last_position(self) -> RecordEnd | None:
        """Return the end of the last record, which a history of an earlier point does not reach."""
        found = (item for item in self.reader.items(self.reader.catalog.last_seq) if not isinstance(item, MissingRange))
        return next((end_of(item.record) for item in found), None)

    def read_newest(self) -> History:
        last_seq, source = self.reader.catalog.last_seq, self.reader.newest_readable()
        if source.end.seq < last_seq:
            self._reporter.warn(f"{self} cannot be read after seq {source.end.seq}; repeat any later changes of users")
        return source


class RunningCluster(Place):
    """A cluster that answers. Reading it downloads a log to `file`, from a member that has the point.

    `view` must come from a survey of all members. They compact their logs at different times, and one with a new disk
    has no log from before it was resynced. All that can confirm a read have the same committed records, so the longest
    of their logs has every point that any has. Without a quorum the logs may differ, and are tried from the newest."""

    def __init__(self, connector: Connector, view: ClusterView, file: Path, reporter: Reporter) -> None:
        super().__init__(reporter)
        if not view.up:
            raise Refusal("; ".join(f"{each.address}: {each.problem}" for each in view.answers))
        self._connector, self._file = connector, file
        self._members = sorted(view.up, key=lambda each: _rank(each.info, view), reverse=True)

    def __str__(self) -> str:
        return "the cluster's log"

    def save(self) -> BackupFile:
        """Download all of the retained log. Safety: It has only committed records, so this needs a quorum."""
        plan = self._choose(self._members)
        if not plan.is_committed:
            raise Failure(NO_LEADER)
        return self._download(plan, from_oldest=True)

    def read(self, point: Point = NEWEST) -> History:
        members = self._members
        while True:
            plan = self._choose(members)
            try:
                history = self._read_from(self._download(plan, from_oldest=point != NEWEST), point)
                break
            except NoStateError:
                members = [each for each in members[1:] if _first_seq(each.info) < _first_seq(members[0].info)]
                if plan.is_committed or not members:
                    raise
        if not plan.is_committed and min(history.until_seq, history.end.seq) >= members[0].info.commit_seq:
            self._reporter.warn(
                "no quorum has confirmed this log, so the branch may lack acknowledged writes, or have unacknowledged "
                "ones"
            )
        return history

    def read_recent(self) -> History:
        return self.save().read()

    def outline(self) -> Outline:
        """Outline the committed history for `relate`, without a download. Only a user with +backup sees its log."""
        for member in self._members:
            with suppress(NoAnswer):
                info, warning = info_after_read(self._connector, member.address)
                if warning:
                    continue  # Safety: Only a member that confirms a read has applied all that is committed.
                log = MemberLog(self._connector, member.address, info)
                outline = log.outline()
                end = replace(outline.end, term=info.term)
                if not info.backup_allowed:
                    return Outline(end, outline.cluster_id, outline.identity)
                oldest = log.checkpoint_outline(is_oldest=True)
                earlier = [oldest.end] if oldest and oldest.end.seq < end.seq else []
                return replace(outline, end=end, earlier=earlier, claims=log.claims)
        raise Failure(NO_LEADER)

    def _read_from(self, file: BackupFile, point: Point) -> History:
        """Read a download. The messages name the cluster, because the file is temporary."""
        try:
            history = file.read(point)
        except (NoStateError, Refusal) as error:
            raise type(error)(str(error).replace(str(file), str(self))) from None
        if (seq := history.until_seq) < history.begin.seq:  # Another member may have it.
            self.require(history, seq, seq, f"--until-seq {seq}")
        return history

    def _choose(self, members: Sequence[Answer]) -> BackupPlan:
        return choose_among(self._connector, [parse_address(each.address) for each in members], self._reporter)

    def _download(self, plan: BackupPlan, *, from_oldest: bool) -> BackupFile:
        state = download(plan, self._file, self._reporter, from_oldest=from_oldest)
        starts = {each.id: _first_seq(each.info) for each in self._members}
        longest = min(starts, key=starts.__getitem__)
        if from_oldest and plan.is_committed and starts[longest] < starts.get(plan.node_id, 0):
            self._reporter.warn(
                f"{longest} retains an older log than {plan.node_id}, from seq {starts[longest]}, but is no up-to-date "
                "voter within reach. For an earlier point, give its data directory as SOURCE"
            )
        return BackupFile(self._file, self._reporter, VerifiedBackup(REAL, self._file, state))


def _rank(info: NodeInfo, view: ClusterView) -> tuple[bool, bool, bool, int, int, int]:
    """Return a key that is greatest for the best member to read from. A log cannot be relayed."""
    commit_seq, durable_seq = (0, 0) if info.leader else (info.commit_seq, info.durable_seq)
    return not info.via, info.node in view.roster.voters, bool(info.leader), commit_seq, durable_seq, -_first_seq(info)


def _first_seq(info: NodeInfo) -> int:
    """Return the seq of a member's oldest state. Early releases report only where their log starts."""
    return info.earliest_restorable_seq or info.oldest_seq - 1
