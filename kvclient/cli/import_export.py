"""Runs `kvclient import` and `kvclient export`: opens both sides, copies, compares and prints the summary."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass
from typing import Any

import click

from kvclient.calls import access_of
from kvclient.cli.export_follow import Following, finish_standby
from kvclient.cli.import_check import show_readiness
from kvclient.cli.import_export_display import Display, Items, keys_text, progress
from kvclient.cli.import_follow import Cutover
from kvclient.cli.options import Options
from kvclient.cli.output import DONE, FAILED, Form
from kvclient.cli.terminal import echo
from kvclient.migration.check.readiness import Plan, Readiness
from kvclient.migration.exclusion import Exclusion
from kvclient.migration.files import rdb
from kvclient.migration.files.jsonl_reader import JsonLinesSource, is_pipe
from kvclient.migration.files.jsonl_writer import JsonLinesTarget, is_stdout, is_stream
from kvclient.migration.follow.following import Follower
from kvclient.migration.follow.mirror import check_libraries, how_to_empty
from kvclient.migration.follow.other_writers import other_writers
from kvclient.migration.follow.tracking import Tracker
from kvclient.migration.pieces import Libraries, MigrationError, Report, Source, Target, Uncopyable
from kvclient.migration.read_ahead import read_ahead
from kvclient.migration.reading.changes import was_written
from kvclient.migration.reading.cluster_source import ClusterSource
from kvclient.migration.reading.server_source import ServerSource
from kvclient.migration.servers.checks import check_notifications, check_pair, refuse_standby
from kvclient.migration.servers.connection import Endpoint
from kvclient.migration.servers.libraries import compare_libraries, list_libraries
from kvclient.migration.servers.redis_cluster import RedisCluster
from kvclient.migration.servers.remote import RemoteOptions, is_url, remote_endpoint
from kvclient.migration.servers.server import Server
from kvclient.migration.writing.server_target import ServerTarget
from kvclient.migration.writing.verifying import Verification
from kvclient.nodes import DB_VARIABLE, Node, address_variables
from kvclient.wire import Timeouts

SWITCH_INTERVAL_S = 0.0005
"""By default a thread whose reply has arrived would wait up to 5 ms for the other one, and its server would idle."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Job:
    """The arguments of the command. `place` is its SOURCE or TARGET."""

    is_import: bool
    place: str
    remote: RemoteOptions
    replace: bool
    verify: bool
    verify_only: bool
    exclude: tuple[bytes, ...] = ()
    rdb_server: str | None = None
    follow: bool = False
    check: bool = False
    finish: bool = False


def run(job: Job, options: Options) -> int:
    """Return the exit code. Raises click.UsageError or MigrationError."""
    try:
        remote = remote_endpoint(job.place, job.remote, options.timeouts) if is_url(job.place) else None
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    if is_standby := not job.is_import and (job.follow or job.finish):
        _check_standby_usage(job, options, is_file=remote is None)
    _check_usage(job, is_file=remote is None)
    display = Display()
    cluster = _cluster_endpoint(options) if not job.finish else Endpoint("the cluster", ())
    addresses = (*cluster.addresses, *(remote.addresses if remote else ()))
    has_db = os.environ.get(DB_VARIABLE) or any(isinstance(each, Node) and each.db is not None for each in addresses)
    if has_db and options.db is None:
        advice = "" if is_standby else "; pass --db to choose one"
        display.show(f"the database in a URL or in {DB_VARIABLE} is ignored, and all are used{advice}")
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:  # nohup ignores SIGHUP.
            signal.signal(number, _interrupt)
    databases = None if options.db is None else [options.db]
    follows_import = job.is_import and job.follow and not job.check
    cutover = Cutover(display, as_json=options.form is Form.JSON) if follows_import else None
    is_complete = False
    try:
        with ExitStack() as stack:
            phases = _Run(job, databases, display, stack, cutover)
            if job.check:
                is_named = options.nodes or address_variables(os.environ)
                identity = options.cluster_identity() if is_named else ""
                found = phases.check(cluster if is_named else None, remote, options.timeouts, identity)
                show_readiness(found, as_json=options.form is Form.JSON)
                return FAILED if found.obstacles else DONE
            if remote is None or not is_standby:
                phases.run(cluster, remote, options.cluster_identity())
            elif job.finish:
                finish_standby(remote, display)
            else:
                following = Following(cluster, remote, display, as_json=options.form is Form.JSON)
                following.run(options.cluster_identity(), options.client())
        is_complete = True
    except KeyboardInterrupt as interrupt:
        echo(
            f"(error) interrupted{'' if follows_import or job.check else '; repeat the command to continue'}", err=True
        )
        return 128 + int(interrupt.args[0] if interrupt.args else signal.SIGINT)
    except (MigrationError, Uncopyable) as error:
        text = str(error)
        if job.follow and display.copy:  # The same command would be refused, because the target is no longer empty.
            advice = "compare with --verify-only" if display.follow else "delete the copy and start again"
            text = text.replace("repeat the command", advice)
        raise MigrationError(text) from None
    finally:
        if job.follow and display.copy and not display.follow:
            display.show(
                "the cluster holds an unfinished copy, so keep your applications on the source, which is unchanged. "
                f"Before you start again, delete the copy with {how_to_empty(cluster, databases)}"
            )
        if display.copy or display.verify or display.standby:
            carries_data = not job.is_import and remote is None and is_stdout(job.place)
            file = sys.stderr if carries_data else sys.stdout
            display.summarize(file, as_json=options.form is Form.JSON, is_complete=is_complete)
            file.flush()
    return FAILED if display.has_problems else DONE


def _interrupt(number: int, _: object) -> None:
    raise KeyboardInterrupt(number)


def _cluster_endpoint(options: Options) -> Endpoint:
    nodes, credentials, tls = access_of(options.client())
    return Endpoint("the cluster", nodes, credentials, tls, options.timeouts, is_remote=False)


def _check_standby_usage(job: Job, options: Options, *, is_file: bool) -> None:
    flag = "--follow" if job.follow else "--finish"
    if job.follow and job.finish:
        raise click.UsageError("--follow and --finish are mutually exclusive")
    if is_file:
        raise click.UsageError(f"{flag} needs the redis:// or rediss:// URL of a running server")
    if job.exclude or options.db is not None:
        raise click.UsageError(f"a standby holds the whole cluster, so {flag} cannot be used with --db or --exclude")
    if job.finish and (job.replace or job.verify or job.verify_only):
        raise click.UsageError("--finish does not use the cluster, so it can neither copy nor compare")


def _check_usage(job: Job, *, is_file: bool) -> None:
    if job.verify_only and job.replace:
        raise click.UsageError("--verify-only and --replace are mutually exclusive")
    if job.check and job.verify_only:
        raise click.UsageError("--check and --verify-only are mutually exclusive")
    if b"" in job.exclude:
        raise click.UsageError("--exclude needs a pattern, but got an empty string")
    if job.follow and (job.replace or job.verify_only):
        raise click.UsageError("--follow needs an empty target, and cannot be used with --replace or --verify-only")
    if job.follow and is_file:
        raise click.UsageError("--follow needs the redis:// or rediss:// URL of a running server")
    if not is_file:
        return
    if job.remote != RemoteOptions():
        raise click.UsageError("the --remote-* options apply only to a redis:// or rediss:// URL")
    if job.is_import and job.verify and not job.verify_only and is_pipe(job.place):
        raise click.UsageError("--verify cannot read a pipe twice; import it, then send it again with --verify-only")
    if not job.is_import and (job.verify or job.verify_only) and is_stream(job.place):
        raise click.UsageError("a pipe cannot be read back to verify it; export to a file")


def _current_infos(source: Source) -> list[dict[str, Any]]:
    servers = source.servers if isinstance(source, ServerSource) else []
    for server in servers:
        server.refresh_info()
    return [server.info for server in servers]


class _Run:
    """Holds what the phases of one run share. `stack` closes the servers and files."""

    def __init__(
        self, job: Job, databases: Collection[int] | None, display: Display, stack: ExitStack, cutover: Cutover | None
    ) -> None:
        self._cutover = cutover
        self._job, self._databases, self._display, self._stack = job, databases, display, stack
        self._report = Report(display.show)
        """The report of the first phase."""
        self._source_name = self._target_name = ""
        self._patterns = [pattern.decode(errors="surrogateescape") for pattern in job.exclude]
        self._exclusion = Exclusion(self._patterns)

    def run(self, cluster_endpoint: Endpoint, remote_endpoint: Endpoint | None, identity: str) -> None:
        job = self._job
        cluster = self._stack.enter_context(Server(cluster_endpoint, identity))
        other = remote_endpoint.name if remote_endpoint else "the pipe" if job.place == "-" else job.place
        ours = f"the cluster at {', '.join(map(str, cluster_endpoint.addresses))}"
        self._source_name, self._target_name = (other, ours) if job.is_import else (ours, other)
        if remote_endpoint is not None:
            if job.is_import:
                source, target = self._open_server(remote_endpoint), cluster
                self._source_name = source.name
            else:
                source = ServerSource(cluster, self._exclusion)
                target = self._stack.enter_context(Server(remote_endpoint))
            for remote in source.servers if job.is_import else [target]:
                check_pair(cluster, remote, self._report)
            if not job.is_import:
                refuse_standby(target)
            if not job.verify_only:
                check_notifications(source.server, target, self._report)
            if self._cutover is None:
                self._to_server(source, target)
            else:
                self._follow(source, target, self._cutover)
        elif job.is_import:
            self._to_server(self._open_file(cluster_endpoint.timeouts), cluster)
        else:
            if not job.verify_only:
                with JsonLinesTarget(job.place, replace=job.replace) as file:
                    self._copy(ServerSource(cluster, self._exclusion), file)
            if job.verify or job.verify_only:
                self._verify(self._open_file(cluster_endpoint.timeouts), cluster, is_reversed=True)
        if cluster.may_have_switched:
            question = "whether the nodes that were used belong to one cluster; allow INFO, or repeat the command"
            (self._display.copy or self._report).cannot_check("failover", question)

    def check(
        self, cluster_endpoint: Endpoint | None, remote: Endpoint | None, timeouts: Timeouts, identity: str
    ) -> Readiness:
        cluster = self._stack.enter_context(Server(cluster_endpoint, identity)) if cluster_endpoint else None
        live = self._open_server(remote) if remote else None
        job, is_redis = self._job, live is not None and not live.server.is_kvnode
        if job.follow or job.verify or job.replace:
            plan = Plan(self._databases, job.follow, job.verify, job.replace)
        else:
            plan = Plan(self._databases, follow=is_redis, verify=True)
        found = Readiness(cluster, plan)
        report = self._report = found.report
        source = live or self._open_file(timeouts)
        if cluster is not None:
            for server in live.servers if live else ():
                check_pair(cluster, server, report)
            found.examine_target(cluster)
        if live is None:
            report.warn("a file does not show which commands or eviction the application needs; check its server too")
        else:
            found.examine_servers(live.servers)
            if not is_redis:
                report.warn("the source is kvnode, which --follow cannot read; stop its writers for the import")
        with self._items("Checking", source, report) as items:
            found.examine_keys(items)
        found.examine_libraries(libraries := source.libraries(report))
        if "target" in found.obstacles:
            return found
        if libraries and isinstance(source, ServerSource):
            found.examine_functions(source.servers)
        if cluster is not None:
            self._check_existing(source, libraries, cluster, Report(found.note_difference))
        return found

    def _check_existing(self, source: Source, libraries: Libraries | None, target: Server, differences: Report) -> None:
        """Compare the source with what the target already has."""
        existing = list_libraries(target, self._report)
        compare_libraries(libraries, existing, differences, allows_extra=self._databases is not None)
        if not ServerSource(target).count(self._databases):
            return
        if isinstance(source, JsonLinesSource) and is_pipe(self._job.place):
            self._report.cannot_check("conflicts", "a pipe against the keys that the target has; save it to a file")
        else:
            self._compare_keys(source, target, differences)

    def _open_server(self, endpoint: Endpoint) -> ServerSource:
        server = self._stack.enter_context(Server(endpoint, may_be_shard=True))
        if server.is_shard:
            return ClusterSource(RedisCluster(server, self._stack), self._exclusion)
        return ServerSource(server, self._exclusion)

    def _open_file(self, timeouts: Timeouts) -> Source:
        job = self._job
        if not (rdb.is_rdb(job.place) or rdb.manifest_in(job.place)):
            return JsonLinesSource(job.place)
        path = self._stack.enter_context(rdb.temporary_server(job.place, self._report, job.rdb_server))
        return self._open_server(Endpoint("the RDB file", (path,), timeouts=timeouts))

    def _to_server(self, source: Source, target: Server) -> None:
        job = self._job
        if not job.verify_only:
            writer = ServerTarget(target, self._databases, self._report, replace=job.replace)
            self._display.target_keys_before = count = ServerSource(target).count(self._databases)
            if count is None:
                self._report.warn(f"cannot check whether {self._target_name} already has keys; allow SELECT and DBSIZE")
            elif count:
                self._report.warn(
                    f"{self._target_name} already has {keys_text(count)}. Existing keys stay and are mixed with the "
                    f"copied ones{', which overwrite those of the same name' if job.replace else ''}. This is expected "
                    "if you are repeating an interrupted run; otherwise use an empty target"
                )
            self._copy(source, writer)
        if job.verify or job.verify_only:
            self._verify(source, target)

    def _follow(self, source: ServerSource, target: Server, cutover: Cutover) -> None:
        display = self._display
        tracker = self._stack.enter_context(Tracker(*source.servers))
        others = self._stack.enter_context(other_writers(target, self._databases, self._report))
        follower = Follower(source, target, tracker, others, self._databases, self._report, display.foresee)
        check_libraries(source, target, allows_extra=not self._job.verify or self._databases is not None)
        if self._job.verify:
            display.show("--verify runs after the last round, and adds about the first copy's time to the downtime")
        display.copy, display.target_keys_before = follower.attempts, 0
        with self._items("Copying", source, follower.attempts) as items:
            follower.copy(items)
        cutover.run(follower, (lambda: self._verify(source, target)) if self._job.verify else None)
        if blocked := sum(server.info.get("blocked_clients", 0) for server in source.servers):
            display.show(
                f"{self._source_name} still has clients that wait for jobs ({blocked:,}). Stop those workers, or the "
                "scheduled jobs that they hold will run on both sides"
            )

    def _copy(self, source: Source, target: Target) -> None:
        report = self._display.copy = self._report
        before = _current_infos(source)
        with self._items("Copying", source, report) as items:
            for item in items:
                target.write(item, report)
        if libraries := source.libraries(report):
            target.write_libraries(libraries, report)
        target.finish(report)
        if not report.has_problems and not report.counts.total() and not libraries:
            where = "" if self._databases is None else f" in database {', '.join(map(str, self._databases))}"
            report.warn(f"{self._source_name} has no keys{where}, so nothing was copied to {self._target_name}")
        written = set(map(was_written, before, _current_infos(source)))
        if None in written and True not in written:
            why = "its counters in INFO may have changed for another reason" if all(before) else "it denies INFO"
            report.warn(f"cannot check whether {self._source_name} was written to during the copy, because {why}")
        elif True in written and self._exclusion.names:
            report.warn(
                f"{self._source_name} was written to during the copy, perhaps only in excluded keys; --verify shows "
                "whether the copy is exact"
            )
        elif True in written:
            report.warn(
                f"{self._source_name} was written to during the copy, so the copy may be inconsistent. For an exact "
                "copy, stop the writers and repeat the command with an empty target"
            )

    def _verify(self, source: Source, server: Server, *, is_reversed: bool = False) -> None:
        report = self._display.verify = self._report if self._job.verify_only else Report(self._display.show)
        self._compare_keys(source, server, report, is_reversed=is_reversed)
        sides = source.libraries(report), list_libraries(server, report)
        original, copy = reversed(sides) if is_reversed else sides
        compare_libraries(original, copy, report, allows_extra=self._databases is not None)

    def _compare_keys(self, source: Source, server: Server, report: Report, *, is_reversed: bool = False) -> None:
        other = ServerSource(server, Exclusion(self._patterns))
        with self._items("Comparing", source, report) as items:
            Verification(other, report, is_reversed=is_reversed).run(items, self._databases)

    @contextmanager
    def _items(self, label: str, source: Source, report: Report) -> Iterator[Items]:
        total = source.count(self._databases) if sys.stderr.isatty() else None
        items = source.read(self._databases, report)
        if isinstance(source, JsonLinesSource):
            items = self._exclusion.keep_items(items)
        # Python cannot exit while another thread waits for standard input.
        may_block = isinstance(source, JsonLinesSource) and is_pipe(self._job.place)
        with nullcontext(items) if may_block else read_ahead(items) as ahead, progress(label, total, ahead) as shown:
            yield shown
        self._exclusion.report(report)
