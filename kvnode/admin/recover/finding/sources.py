"""Finds the history that a recovery reads: SOURCE, the cluster's log, or a log that an earlier run has saved."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import chain
from pathlib import Path

from kvclient.migration.servers.server import Server
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.cluster.survey import survey
from kvnode.admin.errors import OtherCluster, Refusal
from kvnode.admin.formatting import moment
from kvnode.admin.history.choose_node import REQUEST_TIMEOUT_S
from kvnode.admin.history.data_dir import NoStateError
from kvnode.admin.history.history import identity_of
from kvnode.admin.history.places import RECENT_MS, Archive, BackupFile, Place, RunningCluster
from kvnode.admin.recover.feed import flushed_since, runs_since
from kvnode.admin.recover.finding.clones import refuse_clone
from kvnode.admin.recover.finding.point import Later, RecoveryPoint, Wanted, find_point
from kvnode.admin.recover.finding.selection import Scope
from kvnode.admin.recover.folder import Folder, Job
from kvnode.admin.recover.frames import read_frames, writing_frames
from kvnode.admin.recover.markers import Markers
from kvnode.admin.reporter import Reporter
from kvnode.config.members import Address
from kvnode.log.record import SEQ_MAX, Record, decode_at
from kvnode.node.cache.rules import CacheRules

NAMED_LOGS_MAX = 3


class Sources:
    """The histories that one run of `kvnode recover` can read. A `place` is SOURCE, or None for the cluster's log."""

    def __init__(
        self, connector: Connector, addresses: Sequence[Address], server: Server, folder: Folder, reporter: Reporter
    ) -> None:
        self._connector, self._addresses, self._server, self._reporter = connector, addresses, server, reporter
        self._folder = folder
        self._newest: BackupFile | None = None

    def find(self, place: Place | None, wanted: Wanted, scope: Scope, *, other_cluster: bool) -> RecoveryPoint:
        """Return the requested point. Raises OtherCluster if its history is not this cluster's."""
        self._newest = None
        wanted = replace(wanted, time_ms=wanted.dated(self._server.now_ms()).time_ms, age_ms=None)
        point = find_point(place, wanted, scope, self._reporter) if place else self._find_in_logs(wanted, scope)
        identity = identity_of(point.source)
        # Safety: A mistyped path must not mix another cluster's keys into this one.
        if identity != self._connector.cluster_identity and not other_cluster:
            raise OtherCluster(
                f"{point.source.path} comes from another cluster, or from before a restore: its identity is "
                f"{identity or 'unknown'}, not {self._connector.cluster_identity}. To use it, pass --other-cluster"
            )
        is_just_saved = self._newest is not None and self._newest.path == point.source.path
        if not (other_cluster or is_just_saved):
            refuse_clone(point, place, self._cluster().outline(), self._reporter)
        if place and identity == self._connector.cluster_identity:
            self._check_lag(point, wanted, scope)
        return point

    def _cluster(self) -> RunningCluster:
        self._server.ask(0, b"DBSIZE")  # This waits for a leader.
        view = survey(self._connector, map(str, self._addresses), REQUEST_TIMEOUT_S)
        return RunningCluster(self._connector, view, self._folder.work / "log", self._reporter)

    def save_log(self, *, in_use: str = "") -> BackupFile:
        """Save the cluster's log. Safety: The recovery's own writes can compact it, so this precedes them."""
        fetched = self._cluster().save()
        path = self._folder.keep_log(fetched.path, fetched.read(), in_use=in_use)
        self._reporter.note(f"the log is saved as {path}. It has all data, so delete it when you are done")
        for earlier in [each for each in self._folder.logs() if each != path][:NAMED_LOGS_MAX]:
            self._reporter.note(f"to search an earlier log, run: kvnode recover {shlex.quote(str(earlier))}")
        return fetched.moved_to(path)

    def later(self, point: RecoveryPoint, place: Place | None, job: Job, *, again: bool) -> Later:
        """Return what followed the point, from an archive for a day. The cluster's log follows if saved or needed."""
        own: Later = partial(point.source.records_after, point.seq)
        seq = point.source.end.seq
        if isinstance(place, Archive):  # Each pass would download the records again.
            with writing_frames(path := self._folder.work / "archived") as append:
                for record in chain(own(), _next_day(place, point)):
                    append(record.raw)
                    seq = record.last_seq
            own = partial(_records_in, path)
        if place and not again and job.identity == self._connector.cluster_identity:
            # Safety: Only the cluster's log shows what clients deleted and colleagues recovered since the source ends.
            is_needed = (point.undone and seq < job.seq) or self._has_other_runs(job, seq)
            self._newest = self.save_log(in_use=place.absolute) if is_needed else None
        if (newest := self._newest) and newest.path != point.source.path:
            return lambda: chain(own(), newest.read_recent().records_after(seq))
        return own

    def _has_other_runs(self, job: Job, after_seq: int) -> bool:
        own = {path.stem for path in self._folder.ledgers()} | {each.run for each in self._folder.unsettled()}
        return bool(runs_since(self._server, after_seq, Markers(self._server, job).prefixes) - own)

    def _find_in_logs(self, wanted: Wanted, scope: Scope) -> RecoveryPoint:
        """Find the point in the cluster's log, or else in one that an earlier run has saved."""
        newest = self._newest = self.save_log()
        try:
            return find_point(newest, wanted, scope, self._reporter)
        except NoStateError as error:
            problem = f"{error} For an earlier point, give an archive, a backup or an earlier log as SOURCE"
        for path, (first_seq, last_seq) in self._folder.logs().items():
            seq = wanted.undone.last_seq if wanted.undone else wanted.seq or first_seq
            if path != newest.path and not wanted.is_last_flush and first_seq <= seq <= last_seq:
                with suppress(NoStateError):
                    point = find_point(BackupFile(path, self._reporter), wanted, scope, self._reporter)
                    # Safety: A log that ends before the time lacks the writes up to it.
                    if wanted.time_ms is None or point.seq < last_seq:
                        return point
        raise Refusal(problem)

    def _check_lag(self, point: RecoveryPoint, wanted: Wanted, scope: Scope) -> None:
        source = point.source
        ends = f"{source.path} ends at seq {source.end.seq} ({moment(source.end_ms)})"
        # Safety: The keys from before an older flush are outdated, and would keep the right ones from being written.
        if wanted.is_last_flush and self._may_be_flushed(source.end.seq, scope):
            raise Refusal(
                f"{ends}, and the cluster may have been flushed since. Run `kvnode recover --undo flush` without "
                f"SOURCE, or pass {point.option} for the last flush in the source"
            )
        if (wanted.time_ms or 0) > source.end_ms and point.seq == source.end.seq:
            self._reporter.warn(f"{ends}, before that time, and lacks any later writes; omit SOURCE to include them")

    def _may_be_flushed(self, after_seq: int, scope: Scope) -> bool:
        """Return whether the cluster may have had a flush that removed more than the keys of a cache."""
        flushed = flushed_since(self._server, after_seq)
        cache = CacheRules({} if scope.includes_cache else self._server.info)
        return flushed is None or any(scope.db in (None, db) and not cache.covers_all(db) for db in flushed)


def _next_day(archive: Archive, point: RecoveryPoint) -> Iterator[Record]:
    """Yield the records that follow the point's history."""
    seq = point.source.end.seq
    with suppress(Refusal):  # The archive has a gap.
        for record in archive.read_range(point.seq, SEQ_MAX).records_after(seq):
            if record.time_ms > point.source.end_ms + RECENT_MS:
                return
            if record.first_seq > seq:
                yield record


def _records_in(path: Path) -> Iterator[Record]:
    return (decode_at(raw, 0) for raw in read_frames(path))
