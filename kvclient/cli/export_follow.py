"""The operator's side of `kvclient export --follow` and `--finish`: the progress, and the confirmation that ends it."""

from __future__ import annotations

import json
import sys
import time
from dataclasses import replace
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
from kvclient.migration.standby.exporter import ROUND_S, TO_FINISH, WAITING, Exporter, Progress
from kvclient.migration.standby.finishing import finish
from kvclient.migration.standby.standby import check_kind
from kvclient.nodes import parse_nodes

EVENT_S, TERMINAL_S, LOG_S = 1.0, 10.0, 60.0
"""How often the progress is printed as JSON, on a terminal, and elsewhere."""
LATE_S = 5.0
"""A line is also printed when the lag rises above this, or falls below it."""


def finish_standby(target: Endpoint, display: Display, *, is_compared: bool = False) -> None:
    """Run `kvclient export --finish`. Raises MigrationError."""
    report = Report(display.show)
    with Server(target) as server:
        now_ms = server.now_ms()
        state, returned, was_written = finish(server, report)
    if not state.has_caught_up:
        report.incomplete("the first copy had not caught up, so the standby has an older state of the cluster")
    elif not is_compared and now_ms - state.current_ms < 1000 * LATE_S:
        report.warn("the cluster was working a moment ago. Whatever it accepts from now on is not copied")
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
        self._shown_s, self._situation = -inf, ("", False)
        self._lag_s_max = 0.0  # since the previous line

    def run(self, identity: str, client: KVClient) -> None:
        """Raises MigrationError."""
        self._identity = self._check(identity)
        with client, Exporter(client, self._identity, self._target, _say, self._display.foresee) as exporter:
            self._round(exporter)
            echo(f"To switch to the standby, stop all writers. Then {self._confirmation.how}.", err=True)
            while True:
                pause_s = 0.0
                while not self._confirmation.wait(pause_s):
                    begin = time.monotonic()
                    pause_s = (ROUND_S if self._round(exporter) else EVENT_S) + begin - time.monotonic()
                if self._end(exporter, client):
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

    def _end(self, exporter: Exporter, client: KVClient) -> bool:
        """Return False if the run continues."""
        echo("Catching up and comparing. Keep the writers stopped.", err=True)
        self._catch_up(exporter)
        time.sleep(QUIET_S)
        self._catch_up(exporter, writers := Writers())
        while not writers.keys:
            writers = Writers()
            report, problems = self._compare(client.node)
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
            raise MigrationError(
                f"the two sides cannot be compared now. Repeat the command to keep following. {TO_FINISH}"
            )

    def _compare(self, node: str) -> tuple[Report, list[Problem | str]]:
        """The differences are not shown yet, because a forgotten writer may explain them."""
        self._event("verifying")
        problems: list[Problem | str] = []
        report = Report(lambda each: problems.append(each) if len(problems) < REMEMBERED_MAX else None)
        endpoint = replace(self._cluster, addresses=parse_nodes(node))  # The configured nodes may be gone by now.
        with Server(endpoint, self._identity) as cluster, Server(self._target) as standby:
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
        finish_standby(self._target, display, is_compared=True)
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
        lag_s = latest.lag_seconds
        self._lag_s_max = max(self._lag_s_max, lag_s or 0.0)
        is_late = latest.phase != WAITING and (lag_s is None or lag_s >= LATE_S)
        interval_s = EVENT_S if self._as_json else TERMINAL_S if is_late or sys.stderr.isatty() else LOG_S
        if (latest.phase, is_late) == self._situation and time.monotonic() < self._shown_s + interval_s:
            return
        lag_s_max, self._lag_s_max = self._lag_s_max, 0.0
        self._shown_s, self._situation = time.monotonic(), (latest.phase, is_late)
        self._event("progress", **latest._asdict() | {"lag_seconds": None if lag_s is None else round(lag_s_max, 3)})
        if not self._as_json:
            echo(printable(f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ} {_sentence(latest, lag_s_max)}"), err=True)


def _say(text: str) -> None:
    echo(printable(f"(warning) {text}"), err=True)


def _listed(writers: Writers) -> str:
    return ", ".join(quoted(key[:KEY_BYTES_SHOWN]) for key in writers.keys)


def _sentence(latest: Progress, lag_s_max: float) -> str:
    if latest.lag_seconds is None:
        state = f"The standby has {keys_text(latest.keys)}, and is not usable yet."
    else:
        behind = f" and {latest.behind:,} log entries" if latest.behind else ""
        lag = f"{latest.lag_seconds:,.1f} s{behind}"
        state = f"The standby has {keys_text(latest.keys)} at seq {latest.seq:,}, and lags by {lag}."
        if lag_s_max >= latest.lag_seconds + 1:
            state += f" Since the previous line, it has lagged by up to {lag_s_max:,.1f} s."
    if latest.phase == WAITING:
        return f"Waiting, because {latest.problem}. {state}"
    return f"{latest.phase.capitalize()}. {state}"
