"""Catch-up with an archive as the follower: asks the cluster for the records after the last archived seq."""

from __future__ import annotations

from math import inf

from kvnode.admin.archive import catalog
from kvnode.admin.archive.catalog import SkipMarker
from kvnode.admin.archive.contents import Header
from kvnode.admin.archive.folder import Folder
from kvnode.admin.archive.upstream import CompactedError, Download, Upstream
from kvnode.admin.errors import Failure
from kvnode.admin.formatting import moment
from kvnode.admin.reporter import Reporter
from kvnode.log.mark import BEGINNING
from kvnode.log.record import BadRecord

LOOK_S = 10.0
"""How often a busy archiver looks for runs of another one. Once it finds any, it looks before each upload."""


class Archiver:
    """Decides what to upload to one cluster's folder, and uploads it.

    `end` and `end_ms` are the newest state that the archive can restore. The methods raise Failure."""

    def __init__(self, folder: Folder, reporter: Reporter) -> None:
        self.folder = folder
        self.end, self.end_ms = BEGINNING, 0
        self._reporter = reporter
        self._must_resume = True  # whether `end` must first be read from the folder
        # Another archiver may share the folder, so this one lists it from time to time (LOOK_S).
        self._looked_seq = 0  # `end` at the last listing, where the next one starts
        self._looked_s = -inf  # the time of that listing, or -inf to list before the next upload
        self._met_other_s = -inf  # when a listing last showed runs of another archiver

    def upload_run(self, upstream: Upstream, now_s: float) -> bool:
        """Upload the records that have been committed since the last call. Return whether more may be waiting."""
        if self._must_resume:
            self._resume(upstream)
        try:
            batch = upstream.committed_after(self.end)
        except CompactedError:
            self._skip_gap(upstream)
            return True
        if not batch.size:
            return False
        if self._continue_after_others(now_s):
            return True
        run, looked_s = batch.run(), self._looked_s
        self._looked_s = -inf  # An upload that fails may still have arrived.
        self.folder.create(run.name, batch.data())
        self.end, self.end_ms, self._looked_s = batch.end, run.latest_ms, looked_s
        return batch.size >= catalog.OBJECT_BYTES

    def _continue_after_others(self, now_s: float) -> bool:
        if self._met_other_s + LOOK_S < now_s < self._looked_s + LOOK_S:
            return False
        runs = self.folder.catalog_from(self._looked_seq).runs_after(self.end.seq)
        self._looked_seq, self._looked_s = self.end.seq, now_s
        if runs:
            self.end, self.end_ms, self._met_other_s = self.folder.read_run(runs[-1]).end, runs[-1].latest_ms, now_s
        return bool(runs)

    def _resume(self, upstream: Upstream) -> None:
        """Continue after the newest restorable state, so that objects which are missing after it are uploaded again."""
        found = self.folder.catalog()
        if not found.bases:
            self.end, self.end_ms = BEGINNING, 0
            self._start_from(upstream, upstream.newest_checkpoint())
        elif runs := found.runs_after(found.bases[-1].seq):
            self.end, self.end_ms = self.folder.read_run(runs[-1]).end, runs[-1].latest_ms
        else:
            _, self.end, self.end_ms = self.folder.read_base(found.bases[-1])[0]
        self._must_resume, self._looked_seq, self._looked_s = False, self.end.seq, -inf

    def _skip_gap(self, upstream: Upstream) -> None:
        end, end_ms = self.end, self.end_ms
        self._resume(upstream)  # Another archiver may have the records.
        if self.end == end:
            self._start_from(upstream, upstream.newest_checkpoint(end.seq))
            if end.seq:
                self._reporter.warn(
                    f"the cluster compacted its log after seq {end.seq} before it was archived, so the times between "
                    f"{moment(end_ms)} and {moment(self.end_ms)} cannot be restored. The archive continues from the "
                    f"checkpoint at seq {self.end.seq}"
                )

    def _start_from(self, upstream: Upstream, download: Download | None) -> None:
        if download is None:
            raise Failure(f"no member has the log after seq {self.end.seq}, or a later checkpoint")
        if download.seq:
            self.folder.create(SkipMarker(self.end.seq + 1, download.seq).name, b"")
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

    def review(self, upstream: Upstream) -> None:
        """Notice lost objects, and upload a checkpoint if the log since the last one outweighs it.

        This may run in a second thread, so that it never delays the log."""
        end = self.end
        found = self.folder.catalog()
        if not found.bases or found.end_of_log_after(found.bases[-1].seq) < end.seq:
            self._reporter.warn(f"{self.folder.location} has lost objects before seq {end.seq}; uploading them again")
            self._must_resume = True
            return
        base = found.bases[-1]
        runs, size = found.runs_after(base.seq), found.size_of(base)
        if sum(run.size for run in runs) < size or (download := upstream.newest_checkpoint(base.seq)) is None:
            return
        # Safety: A checkpoint beyond the archived log would make a restarted archiver skip the records before it.
        if download.seq <= self.end.seq and sum(run.size for run in runs if run.first_seq <= download.seq) >= size:
            self._upload_base(upstream, download)
