"""Fetches the report of `kvnode usage` from one member. That member counts the workers at the others itself."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import closing
from typing import Any

from kvclient import KVError, PermissionDenied
from kvclient.cluster.view import Answer
from kvclient.requests import command
from kvnode import versions
from kvnode.admin.cluster.connection import Connection
from kvnode.admin.cluster.connector import Connector, explain, is_unsupported
from kvnode.admin.cluster.overview import Overview
from kvnode.admin.cluster.survey import refuse_strangers
from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.system import System
from kvnode.diagnosis.jobs import why_workers_wait

Report = dict[str, Any]
"""The fields of node/usage/report.py, and `warnings`."""

REPLY_S = 10.0
"""The least time to wait for a reply to USAGE, which takes longer than one to INFO."""
ANY_AGE_MS = 86_400_000


def report_usage(connector: Connector, overview: Overview, interval_s: float, timeout: float) -> Report:
    """Ask the first member that can answer. Raises Failure."""
    refuse_strangers(overview.view)
    problems, is_refused = overview.problems(), overview.is_denied
    for member in sorted(overview.view.up, key=lambda each: _preference(overview, each)):
        try:
            with closing(connector.connect(member.address, timeout)) as connection:
                report = _measure(connector.system, connection, interval_s, max(timeout, REPLY_S))
        except PermissionDenied:
            raise Refusal("this user may not run USAGE; pass another --user, or add +usage to its rules") from None
        except KVError as error:
            is_refused |= is_unsupported(error)
            reason = "its release is older than 0.6.0, so upgrade it" if is_unsupported(error) else explain(error)
            problems.append(f"{member.id}: {reason}")
        else:
            return report | {"warnings": list(_warnings(overview, member, report))}
    raise (Refusal if is_refused else Failure)("\n  ".join(["no member can report its usage:", *problems]))


def _preference(overview: Overview, member: Answer) -> tuple[bool, bool, int, bool]:
    """Return the key by which the members to ask are sorted.

    Prefer a member that this machine reaches and that is current. Among those, spare the leader."""
    has_problem = bool(overview.view.state_of(member))
    seq = member.info.applied_seq if has_problem else 0
    return bool(member.info.via), has_problem, -seq, member.id == overview.leader


def _measure(system: System, connection: Connection, interval_s: float, timeout: float) -> Report:
    """Wait for a new census, and then let the node observe the queues that it has found."""

    def ask(age_ms_max: int) -> Any:
        started_s, waited_ms = system.now_s(), 0
        while (
            reply := connection.execute(command("USAGE", age_ms_max + waited_ms, int(1000 * interval_s)), timeout)
        ) is None:
            waited_ms = int(1000 * (system.now_s() - started_s))
        return reply

    ask(0)
    system.sleep(interval_s)
    return dict(json.loads(ask(ANY_AGE_MS)))


def _warnings(overview: Overview, member: Answer, report: Report) -> Iterator[str]:
    if overview.leader is None:
        yield f"The cluster has no leader, and may have lost its quorum. {member.id}'s data may be out of date."
    elif overview.view.state_of(member):
        yield f"{member.id} is not healthy, so its data may be out of date. See `kvnode status`."
    if overview.leader is not None and overview.why_no_writes:
        yield f"Writes are refused: {overview.why_no_writes.removesuffix('.')}."
    if overview.leader is not None:
        yield from why_workers_wait(overview.view.main)
    if uncounted := ", ".join(report["uncounted_members"]):
        is_old = overview.leader is not None and overview.view.cluster_version < versions.WORKER_COUNTS
        reason = f", because that needs cluster version {versions.WORKER_COUNTS}" if is_old else ""
        yield f"The workers that are connected to {uncounted} could not be counted{reason}."
    has_others = any(row["library"] == "other" for row in report["queues"])
    if has_others and overview.leader is not None and overview.view.cluster_version < versions.OTHER_QUEUES:
        yield f"Counting the workers of other libraries' queues needs cluster version {versions.OTHER_QUEUES}."
