"""The steps of `kvnode recover`. `prepare` only reads the cluster, and `write` changes it."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from hashlib import sha256
from itertools import chain

from kvclient.migration.follow.other_writers import seq_of
from kvclient.migration.pieces import MigrationError, Report
from kvclient.migration.servers.checks import SKEW_MS_MAX, check_pause
from kvclient.migration.servers.connection import Endpoint
from kvclient.migration.servers.server import Rejected, Server
from kvclient.nodes import Node
from kvclient.replies import ErrorReply
from kvnode import versions
from kvnode.admin.archive.folder import IDENTITY
from kvnode.admin.backup.choose_node import REQUEST_TIMEOUT_S
from kvnode.admin.backup.create import fetch_committed_log
from kvnode.admin.backup.data_dir import NoStateError
from kvnode.admin.backup.source import identity_of
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.cluster.survey import ask_each, pinned_to_view
from kvnode.admin.errors import Failure, OtherCluster, Refusal
from kvnode.admin.formatting import moment
from kvnode.admin.recover.deletions import Name, Scope
from kvnode.admin.recover.folder import Folder, Job, open_folder
from kvnode.admin.recover.history import Point, Wanted, find_point
from kvnode.admin.recover.plan import Preview, write_plan
from kvnode.admin.recover.values import batches_in
from kvnode.admin.recover.writer import Markers, Outcome, Writer
from kvnode.admin.reporter import Reporter
from kvnode.admin.sources.places import BackupFile, Place
from kvnode.config.config import parse_address
from kvnode.config.members import Address
from kvnode.log.checkpoint import blocks
from kvnode.log.errors import LogError
from kvnode.log.files import REAL
from kvnode.log.record import BadRecord
from kvnode.store.database import DATABASES

NAMED_LOGS_MAX = 3


@dataclass(frozen=True, slots=True)
class RecoveryRequest:
    """The options of `kvnode recover`.

    Without a `source`, the keys come from the cluster's retained log."""

    source: Place | None
    wanted: Wanted
    scope: Scope
    replace: bool
    other_cluster: bool
    again: bool

    def digest(self, *about: object) -> str:
        return sha256(repr((*about, self.scope.pattern, self.scope.db, self.replace)).encode()).hexdigest()[:16]


class Recovery:
    """One run of `kvnode recover` against a cluster. `open_recovery` creates it."""

    def __init__(
        self, connector: Connector, addresses: Sequence[Address], server: Server, folder: Folder, reporter: Reporter
    ) -> None:
        self._connector, self._addresses, self._server, self._reporter = connector, addresses, server, reporter
        self._new_plan = folder.work / "plan"
        self._folder = folder

    def save_log(self) -> BackupFile:
        """Safety: The recovery's own writes can compact the log, so it is saved before the first of them."""
        self._server.ask(0, b"DBSIZE")  # This waits for a leader.
        fetch_committed_log(self._connector, self._addresses, self._folder.work / "log", self._reporter)
        path = self._folder.keep_log(self._folder.work / "log")
        self._reporter.note(f"the log is saved as {path}. It has all data, so delete it when you are done")
        for earlier in [each for each in self._folder.logs() if each != path][:NAMED_LOGS_MAX]:
            self._reporter.note(f"to search an earlier log, run: kvnode recover {shlex.quote(str(earlier))}")
        return BackupFile(path, self._reporter)

    def prepare(self, request: RecoveryRequest) -> tuple[Job, Preview | None]:
        """Return the job, and its preview unless an earlier run has started or finished it."""
        source = request.source.absolute if request.source else None
        asked = request.digest(str(source), request.wanted, request.again)
        job = self._folder.recent(asked)
        # Safety: By now the same age may name a point after the mistake, whose values would replace the recovered ones.
        stays_finished = request.wanted.age_ms is not None and not request.again
        if job and (stays_finished if job.finished_ms else self._can_continue(job, request)):
            return job, None
        point = self._find_point(request)
        identity = identity_of(point.source)
        # Safety: A mistyped path must not mix another cluster's keys into this one.
        if identity != self._connector.cluster_identity and not request.other_cluster:
            raise OtherCluster(
                f"{point.source.path} comes from another cluster, or from before a restore: its identity is "
                f"{identity or 'unknown'}, not {self._connector.cluster_identity}. To use it, pass --other-cluster"
            )
        id = request.digest(identity, point.option)
        job = None if request.again else self._folder.job(id)
        if job and (job.finished_ms or self._can_continue(job, request)):
            return job, None
        self._check_pause()
        found = write_plan(self._new_plan, point, request.scope, self._server, self._reporter, replace=request.replace)
        keys = found.missing.count + (found.existing.count if request.replace else 0)
        return Job(id, asked, point.option, found.time_ms, sorted(found.databases), keys), found

    def _find_point(self, request: RecoveryRequest) -> Point:
        wanted, now_ms = request.wanted, self._server.now_ms()
        if wanted.age_ms is not None:
            wanted = Wanted(time_ms=now_ms - wanted.age_ms)
        if wanted.time_ms and wanted.time_ms > now_ms + SKEW_MS_MAX:
            raise Refusal(f"--until-time {moment(wanted.time_ms)} is in the future")
        if request.source is not None:
            point = find_point(request.source, wanted, request.scope, self._reporter)
            if identity_of(point.source) == self._connector.cluster_identity:
                self._check_lag(point, wanted, request.scope)
            return point
        newest = self.save_log()
        try:
            return find_point(newest, wanted, request.scope, self._reporter)
        except NoStateError as error:
            problem = f"{error} For an earlier point, give an archive, a backup or an earlier log as SOURCE"
        for path, (first_seq, last_seq) in self._folder.logs().items():
            seq = wanted.undone[-1] if wanted.undone else wanted.seq or first_seq
            if path != newest.path and not wanted.is_last_flush and first_seq <= seq <= last_seq:
                with suppress(NoStateError):
                    point = find_point(BackupFile(path, self._reporter), wanted, request.scope, self._reporter)
                    # Safety: A log that ends before the time lacks the writes up to it.
                    if wanted.time_ms is None or point.seq < last_seq:
                        return point
        raise Refusal(problem)

    def _check_lag(self, point: Point, wanted: Wanted, scope: Scope) -> None:
        source = point.source
        ends = f"{source.path} ends at seq {source.end.seq} ({moment(source.end_ms)})"
        # Safety: The keys from before an older flush are outdated, and would keep the right ones from being written.
        if wanted.is_last_flush and self._may_have_flushed(source.end.seq, scope):
            raise Refusal(
                f"{ends}, and the cluster may have been flushed since. Run `kvnode recover --undo flush` without "
                f"SOURCE, or pass {point.option} for the last flush in the source"
            )
        if (wanted.time_ms or 0) > source.end_ms and point.seq == source.end.seq:
            self._reporter.warn(f"{ends}, before that time, and lacks any later writes; omit SOURCE to include them")

    def _may_have_flushed(self, after_seq: int, scope: Scope) -> bool:
        """The change feed shows flushes whatever the prefix, so one that few keys have keeps its pages short."""
        cursor, end = b"%d" % after_seq, self._server.ask(0, b"CHANGES", b"$")
        if isinstance(end, ErrorReply):
            return True
        while seq_of(cursor) < seq_of(end[0]):
            page = self._server.ask(0, b"CHANGES", cursor, b"KEYSONLY", b"PREFIX", b"kvnode-recover-")
            if isinstance(page, ErrorReply):
                return True
            cursor, changes = page
            for _, _, db, verb, *_ in changes:
                if verb == b"FLUSHALL" or (verb == b"FLUSHDB" and scope.db in (None, db)):
                    return True
        return False

    def _markers(self, job: Job, request: RecoveryRequest) -> Markers:
        return Markers(self._server, job.id, request.scope.pattern)

    def _can_continue(self, job: Job, request: RecoveryRequest) -> bool:
        """After another flush, the markers are gone, and more keys may be missing than the plan has."""
        self._check_pause()
        return self._folder.plan_of(job).exists() and all(map(self._markers(job, request).find, job.databases))

    def _check_pause(self) -> None:
        check_pause(self._server, Report(lambda text: self._reporter.warn(str(text))))

    def write(self, job: Job, request: RecoveryRequest, show_failure: Callable[[Name, str], None]) -> Outcome:
        def fail(name: Name, reason: str) -> None:
            job.failed += 1
            self._folder.save(job)
            show_failure(name, reason)

        def advance(keys: int) -> None:
            progress.add(keys)
            self._folder.note_progress(job)

        markers, plan = self._markers(job, request), self._folder.plan_of(job)
        if self._new_plan.exists():
            if request.again:
                markers.remove(job.databases)
            self._folder.keep_plan(job, self._new_plan)
        writer = Writer(self._server, {db: markers.create(db) for db in job.databases}, fail, replace=request.replace)
        try:
            with self._reporter.progress("recovering", job.keys) as progress:
                writer.write(batches_in(chain.from_iterable(blocks(REAL, plan))), advance)
        except BadRecord as bad:
            raise Failure(f"{plan} is corrupt ({bad}); delete it, then repeat the command") from None
        job.finished_ms = self._server.now_ms()
        self._folder.save(job)  # Safety: Without the markers, only this keeps a repeated run from writing again.
        self.clean_up(job, request)
        return writer.outcome

    def clean_up(self, job: Job, request: RecoveryRequest) -> None:
        self._markers(job, request).remove(range(DATABASES))
        self._folder.plan_of(job).unlink(missing_ok=True)


@contextmanager
def open_recovery(connector: Connector, given: Sequence[str], reporter: Reporter) -> Iterator[Recovery]:
    """Use this within `explained`."""
    view = ask_each(connector, given, REQUEST_TIMEOUT_S)
    connector = pinned_to_view(connector, view)
    if not view.up:
        raise Refusal("; ".join(f"{each.address}: {each.problem}" for each in view.answers))
    if not IDENTITY.fullmatch(identity := connector.cluster_identity):
        raise Refusal(f"the cluster is still starting, or is below cluster version {versions.IDENTITIES}")
    addresses = [parse_address(each.address) for each in sorted(view.answers, key=lambda each: not each.is_up)]
    nodes = tuple(Node(each.host, each.port) for each in addresses)
    endpoint = Endpoint("the cluster", nodes, connector.credentials, connector.context, is_remote=False)
    with open_folder(identity) as folder, Server(endpoint, identity) as server:
        yield Recovery(connector, addresses, server, folder, reporter)


@contextmanager
def explained() -> Iterator[None]:
    """Turn the errors of a recovery into Refusal or Failure."""
    try:
        yield
    except Rejected as error:
        if error.reply.startswith("NOPERM"):
            advice = "narrow the recovery with --match" if "keys" in error.reply else "change this one's rules"
            raise Refusal(f"{error}; pass another --user, or {advice}") from None
        raise Failure(f"{error}. Once that is corrected, repeat the command") from None
    except MigrationError as error:
        raise Failure(str(error)) from None
    except BadRecord as bad:
        raise Failure(f"the source cannot be read: {bad}") from None
    except LogError as error:
        raise Refusal(str(error)) from None
    except OSError as error:
        if error.filename is None:
            raise Failure(f"{error.strerror or error}; XDG_STATE_HOME sets where a recovery keeps its files") from None
        raise Refusal(f"{error.filename}: {error.strerror}") from None
