"""The operator's side of `kvclient export --follow` and `--finish`: the progress, and the confirmation that ends it."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable
from datetime import UTC, datetime
from math import inf

from kvclient.cli.confirmation import Confirmation
from kvclient.cli.import_export_display import KEY_BYTES_SHOWN, REMEMBERED_MAX, Display, keys_text, progress
from kvclient.cli.render import printable, quoted
from kvclient.cli.terminal import echo
from kvclient.client import KVClient
from kvclient.errors import KVError
from kvclient.migration.files.jsonl_values import encode_bytes
from kvclient.migration.follow.following import QUIET_S
from kvclient.migration.pieces import MigrationError, Problem, Report
from kvclient.migration.read_ahead import read_ahead
from kvclient.migration.reading.server_source import ServerSource
from kvclient.migration.servers.checks import check_notifications, check_pair
from kvclient.migration.servers.connection import Endpoint
from kvclient.migration.servers.libraries import compare_libraries, list_libraries
from kvclient.migration.servers.server import Server
from kvclient.migration.standby.comparing import StandbyVerification, Writers, without_own_keys
from kvclient.migration.standby.exporter import COPYING, ROUND_S, TO_FINISH, WAITING, Exporter, Progress
from kvclient.migration.standby.finishing import finish
from kvclient.migration.standby.standby import check_kind

EVENT_S, TERMINAL_S, LOG_S = 1.0, 10.0, 60.0
"""How often the progress is printed as JSON, on a terminal, and elsewhere."""


def finish_standby(target: Endpoint, display: Display) -> None:
    """Run `kvclient export --finish`. Raises MigrationError."""
    report = Report(display.show)
    with Server(target) as server:
        state, returned, was_written = finish(server, report)
    if was_written:
        report.warn(f"another client or an eviction has changed {target.name}, so it may differ from the cluster")
    if state.lacking:
        names = ", ".join(f"{quoted(bytes.fromhex(key))} in database {db}" for db, key in state.lacking)
        report.warn(f"fields were copied without their TTLs, and will not expire. Their hashes include {names}")
    display.standby = {"seq": state.seq, "current_ms": state.current_ms, "returned_jobs": returned}
    display.has_failed |= report.has_problems


class Following:
    """One run of `kvclient export --follow`. Create it early, because SIGUSR1 ends a process without a handler."""

    def __init__(self, cluster: Endpoint, target: Endpoint, display: Display, *, as_json: bool) -> None:
        self._cluster, self._target, self._display, self._as_json = cluster, target, display, as_json
        self._confirmation = Confirmation()
        self._identity = ""
        self._shown_s, self._phase, self._lag_s = -inf, "", 0.0

    def run(self, identity: str, open_client: Callable[[str], KVClient]) -> None:
        """`open_client` pins a client to a cluster identity. Raises MigrationError."""
        self._identity = self._check(identity)
        with (
            open_client(self._identity) as client,
            Exporter(client, self._identity, self._target, _say, self._display.foresee) as exporter,
        ):
            self._round(exporter)
            echo(f"To switch to the standby, stop all writers. Then {self._confirmation.how}.", err=True)
            while True:
                pause_s = 0.0
                while not self._confirmation.wait(pause_s):
                    begin = time.monotonic()
                    pause_s = (ROUND_S if self._round(exporter) else EVENT_S) + begin - time.monotonic()
                if self._end(exporter):
                    return

    def _check(self, identity: str) -> str:
        """Return the cluster's identity."""
        report = Report(self._display.show)
        with Server(self._target) as target:
            check_kind(target)
            try:
                cluster = Server(self._cluster, identity)
            except MigrationError as error:
                raise MigrationError(f"{error}. If the cluster is lost, use --finish in place of --follow") from None
            with cluster:
                if not cluster.is_kvnode:
                    raise MigrationError(f"{cluster.name} is not kvnode; name the cluster with --node")
                check_pair(cluster, target, report)
                check_notifications(cluster, target, report)
                cluster.ask(0, b"DBSIZE")  # After a read, a follower's INFO is current.
                cluster.refresh_info()
        if not (found := cluster.info.get("cluster_identity")):
            raise MigrationError("--follow needs an admin, who may run INFO, and cluster version 3 (kvnode 0.4.0)")
        return str(found)

    def _round(self, exporter: Exporter, writers: Writers | None = None) -> bool:
        """Return whether the standby has caught up."""
        for latest in exporter.round(writers.inspect if writers else None):
            self._show(latest)
        return latest.phase != WAITING

    # --- ending ---

    def _end(self, exporter: Exporter) -> bool:
        """Return False if the run continues."""
        echo("Catching up and comparing. Keep the writers stopped.", err=True)
        self._catch_up(exporter)
        time.sleep(QUIET_S)
        self._catch_up(exporter, writers := Writers())
        while not writers.keys:
            writers = Writers()
            report, problems = self._compare()
            self._catch_up(exporter, writers)
            if not (writers.keys or (writers.has_returned and report.has_problems)):
                self._conclude(exporter, report, problems)
                return True
        self._confirmation.wait(0)  # Safety: whoever confirmed twice did not know of this writer yet.
        echo(
            "Not finished: the cluster is still being written. Do not use the standby yet.\n"
            f"  Changed keys include: {_listed(writers)}\n"
            f"Still following. Stop that writer. Then {self._confirmation.how}.",
            err=True,
        )
        self._event("still_written", keys=[*map(encode_bytes, writers.keys)])
        return False

    def _catch_up(self, exporter: Exporter, writers: Writers | None = None) -> None:
        if not self._round(exporter, writers) and not self._round(exporter, writers):
            raise MigrationError(f"the standby cannot be compared with the cluster now. {TO_FINISH}")

    def _compare(self) -> tuple[Report, list[Problem | str]]:
        """The differences are not shown yet, because a forgotten writer may explain them."""
        self._event("verifying")
        problems: list[Problem | str] = []
        report = Report(lambda each: problems.append(each) if len(problems) < REMEMBERED_MAX else None)
        with Server(self._cluster, self._identity) as cluster, Server(self._target) as standby:
            source = ServerSource(cluster, without_own_keys())
            total = source.count(None) if sys.stderr.isatty() else None
            with read_ahead(source.read(None, report)) as ahead, progress("Comparing", total, ahead) as items:
                StandbyVerification(standby, cluster, report).run(items, None)
            compare_libraries(source.libraries(report), list_libraries(standby, report), report, allows_extra=False)
        return report, problems

    def _conclude(self, exporter: Exporter, report: Report, problems: list[Problem | str]) -> None:
        display = self._display
        display.verify = report
        for each in problems:
            display.show(each)
        if report.has_problems:
            display.show(f"the standby differs from the cluster, so it has not been made ready. {TO_FINISH}")
            return
        finish_standby(self._target, display)
        writers = Writers()
        try:
            with Server(self._target) as standby:
                exporter.inspect_rest(standby, writers.inspect)
        except KVError as error:
            display.show(f"cannot check whether the cluster was written after the comparison ({error})")
        if writers.keys:
            report = Report(display.show)
            report.incomplete(
                f"the standby lacks writes from after the comparison, such as those to {_listed(writers)}"
            )
            display.has_failed = True

    # --- progress ---

    def _event(self, name: str, **fields: object) -> None:
        if self._as_json:
            echo(json.dumps({"event": name, **fields}))

    def _show(self, latest: Progress) -> None:
        """The lag that is shown is the greatest since the previous line."""
        self._lag_s = max(self._lag_s, latest.lag_seconds or 0.0)
        is_brief = sys.stderr.isatty() or latest.phase == COPYING or latest.behind > 0
        interval_s = EVENT_S if self._as_json else TERMINAL_S if is_brief else LOG_S
        if latest.phase == self._phase and time.monotonic() < self._shown_s + interval_s:
            return
        if latest.lag_seconds is not None:
            latest = latest._replace(lag_seconds=round(self._lag_s, 3))
        self._shown_s, self._phase, self._lag_s = time.monotonic(), latest.phase, 0.0
        self._event("progress", **latest._asdict())
        if not self._as_json:
            echo(printable(f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ} {_sentence(latest)}"), err=True)


def _say(text: str) -> None:
    echo(printable(f"(warning) {text}"), err=True)


def _listed(writers: Writers) -> str:
    return ", ".join(quoted(key[:KEY_BYTES_SHOWN]) for key in writers.keys)


def _sentence(latest: Progress) -> str:
    if latest.lag_seconds is None or not latest.seq:
        state = f"The standby has {keys_text(latest.keys)}, and is not usable yet."
    else:
        behind = f" and {latest.behind:,} log entries" if latest.behind else ""
        lag = f"{latest.lag_seconds:,.1f} s{behind}"
        state = f"The standby has {keys_text(latest.keys)} at seq {latest.seq:,}, and lags by {lag}."
    if latest.phase == WAITING:
        return f"Waiting, because {latest.problem}. {state}"
    return f"{latest.phase.capitalize()}. {state}"
