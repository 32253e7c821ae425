"""Catch-up with an archive as the follower: asks the cluster for the records after the last archived seq."""

from __future__ import annotations

from math import inf

from kvnode.admin.archive.guard import HistoryGuard, check_claims
from kvnode.admin.archive.patrol import Patrol
from kvnode.admin.archive.upstream import CompactedError, ContradictedError, Download, Upstream
from kvnode.admin.archive.writing import WritableFolder
from kvnode.admin.errors import Failure
from kvnode.admin.formatting import moment
from kvnode.admin.history.archive import catalog
from kvnode.admin.history.archive.catalog import Catalog
from kvnode.admin.history.archive.contents import Header
from kvnode.admin.history.archive.folder import UnusableError
from kvnode.admin.history.archive.names import Base, Run, SkipMarker
from kvnode.admin.reporter import Reporter
from kvnode.log.mark import BEGINNING, RecordEnd
from kvnode.log.record import BadRecord
from kvnode.node.protocol.reports import ARCHIVE_CONFLICT, ARCHIVE_LOST, ARCHIVE_OK

LOOK_S = 10.0
"""How often an archiver looks for objects of another one. Once it finds any, it looks before each upload."""


class Archiver:
    """Decides what to upload to one cluster's folder, and uploads it. The methods raise Failure.

    `end` and `end_ms` are the newest archived state. Safety: They come from the cluster, or it has confirmed them."""

    def __init__(self, folder: WritableFolder, reporter: Reporter) -> None:
        self.folder = folder
        self.guard = HistoryGuard(folder)
        self.end, self.end_ms = BEGINNING, 0
        self._reporter = reporter
        self._patrol = Patrol(folder)
        self._must_resume = True  # whether `end` must first be read from the folder
        self._lost_after: Run | Base | None = None  # the object before a loss that `review` has found
        self._reached_seq = 0  # how far the folder reached before it lost objects
        self._claimed_term = 0  # the last term whose claim this archiver has stored
        # Another archiver may share the folder, so this one lists it from time to time (LOOK_S).
        self._looked_seq = 0  # where the next listing starts
        self._looked_s = -inf  # the time of the last one, or -inf to list before the next upload
        self._met_other_s = -inf  # when a listing last showed runs of another archiver

    @property
    def state(self) -> str:
        if self.guard.is_disputed:
            return ARCHIVE_CONFLICT
        return ARCHIVE_LOST if self.end.seq < self._reached_seq or (self._must_resume and self.end.seq) else ARCHIVE_OK

    def upload_run(self, upstream: Upstream, now_s: float, *, may_wait: bool = False) -> bool:
        """Upload the records that have been committed since the last call. Return whether more may be waiting.

        With `may_wait`, it only watches the folder, unless a checkpoint lets the members delete those records."""
        try:
            return self._upload_run(upstream, now_s, may_wait)
        except ContradictedError as error:
            self.end, self._reached_seq, self._must_resume = BEGINNING, 0, True
            raise self.guard.record(upstream, error) from None

    def _upload_run(self, upstream: Upstream, now_s: float, may_wait: bool) -> bool:
        if self._must_resume:
            self._resume(upstream)
        try:
            if may_wait and self.state != ARCHIVE_LOST and upstream.checkpoint_seq() <= self.end.seq:
                self._continue_after_others(upstream, now_s)
                return False
            batch = upstream.committed_after(self.end)
        except CompactedError:
            self._resume(upstream)  # Another archiver may have the records.
            return True
        if self._continue_after_others(upstream, now_s):
            return True
        if not batch.size:
            return False
        if self._claim(upstream):
            return self._upload_run(upstream, now_s, may_wait)  # The run should include the claim's entry.
        run, looked_s = batch.run(), self._looked_s
        self._looked_s = -inf  # An upload that fails may still have arrived.
        self.folder.create(run.name, batch.data())
        self.end, self.end_ms, self._looked_s = batch.end, run.latest_ms, looked_s
        return batch.size >= catalog.OBJECT_BYTES

    def _claim(self, upstream: Upstream) -> bool:
        """Before a term's first upload, record in the folder whose it is. Return whether a claim was stored."""
        if claim := upstream.claim_after(self._claimed_term):
            self.folder.create(claim.name, b"")
            self._claimed_term = claim.term
        return claim is not None

    def _continue_after_others(self, upstream: Upstream, now_s: float) -> bool:
        if self._met_other_s + LOOK_S < now_s < self._looked_s + LOOK_S:
            return False
        found = self.folder.window(self._looked_seq)
        self.guard.check(upstream, found, self.end)
        runs = found.runs_after(self.end.seq)
        if runs and self._adopt(upstream, *self.folder.read_end(runs[-1])):
            self._looked_seq, self._looked_s, self._met_other_s = runs[-1].first_seq, now_s, now_s
            return True
        self._looked_seq, self._looked_s = self.end.seq, now_s
        return False

    def _adopt(self, upstream: Upstream, end: RecordEnd, end_ms: int) -> bool:
        """Continue after an archived object. Return False if the cluster can no longer confirm it."""
        if is_confirmed := upstream.confirm(end.seq, end.checksum):
            self.end, self.end_ms = end, end_ms
        return is_confirmed

    def _resume(self, upstream: Upstream) -> None:
        """Continue after the newest restorable state, so that objects which are missing after it are uploaded again."""
        self._claimed_term = 0  # The claim may be lost too.
        found = self.folder.newest(upstream.commit_seq)
        self.guard.check(upstream, found, self.end)
        self._reached_seq = max(self._reached_seq, self.end.seq, found.log[-1].last_seq if found.log else 0)
        if not found.bases:
            self._start_from(upstream, 0, upstream.newest_checkpoint())
        else:
            end, end_ms = self._read_start(found)
            if not self._adopt(upstream, end, end_ms):
                self._skip_gap(upstream, end.seq, end_ms)
        self._must_resume, self._lost_after, self._looked_seq, self._looked_s = False, None, self.end.seq, -inf

    def _read_start(self, found: Catalog) -> tuple[RecordEnd, int]:
        runs = found.runs_of_newest_state()
        try:
            return self.folder.read_end(self._lost_after or (runs[-1] if runs else found.bases[-1]))
        except UnusableError:
            self._lost_after = None
            raise

    def _skip_gap(self, upstream: Upstream, seq: int, time_ms: int) -> None:
        check_claims(self.folder, upstream)  # Safety: The objects that the cluster cannot confirm may be a clone's.
        self._start_from(upstream, seq, upstream.newest_checkpoint(seq))
        if seq:
            self._reporter.warn(
                f"the cluster compacted its log after seq {seq} before it was archived, so the times between "
                f"{moment(time_ms)} and {moment(self.end_ms)} cannot be restored. The archive continues from the "
                f"checkpoint at seq {self.end.seq}"
            )

    def _start_from(self, upstream: Upstream, after_seq: int, download: Download | None) -> None:
        # Safety: A checkpoint proves no ancestry, so this may be the cluster that has contradicted the folder.
        if self.guard.is_disputed:
            raise ContradictedError("the cluster no longer has the log that would show which history it continues")
        if download is None:
            raise Failure(f"no member has the log after seq {after_seq}, or a later checkpoint")
        if download.seq:
            self._claim(upstream)
            self.folder.create(SkipMarker(after_seq + 1, download.seq).name, b"")
        _, self.end, self.end_ms = self._upload_base(upstream, download)

    def _upload_base(self, upstream: Upstream, download: Download) -> Header:
        with self._reporter.progress("uploading a checkpoint", download.size) as progress:

            def counted(piece: bytes) -> bytes:
                progress.add(len(piece))
                return piece

            try:
                return self.folder.create_base(map(counted, download.pieces), download.size, download.digest)
            except BadRecord as bad:
                raise Failure(f"the checkpoint from {upstream.skip_member()} is corrupt: {bad.reason}") from None

    # These methods may run in a second thread, so that they never delay the log.

    def review(self, upstream: Upstream) -> list[Catalog]:
        """Notice other histories and lost objects. Return the windows that were listed, starting with the newest."""
        end = self.end
        newest = self.folder.newest(end.seq)
        windows = [newest, *self._patrol.next_windows(newest)]
        try:
            for found in windows:
                self.guard.check(upstream, found, end)
        except ContradictedError as error:
            self._must_resume = True
            raise self.guard.record(upstream, error) from None
        lost_after = self._patrol.last_before_loss(windows, end.seq) if newest.bases else None
        if lost_after or not newest.bases:
            self._reporter.warn(f"{self.folder.location} has lost objects before seq {end.seq}; uploading them again")
            self._lost_after, self._must_resume = lost_after, True
        return windows

    def upload_checkpoint(self, upstream: Upstream, newest: Catalog) -> None:
        """Upload a checkpoint if the log since the last one outweighs it."""
        if self._must_resume or not newest.bases:
            return
        base = newest.bases[-1]
        size = newest.size_of(base)
        if newest.log_bytes_until(self.end.seq) < size or (download := upstream.newest_checkpoint(base.seq)) is None:
            return
        # Safety: A checkpoint beyond the archived log would make a restarted archiver skip the records before it.
        if download.seq <= self.end.seq and newest.log_bytes_until(download.seq) >= size:
            self._upload_base(upstream, download)
