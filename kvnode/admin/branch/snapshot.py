"""Finds the state that a branch starts from. These functions raise Failure, LogError, BadRecord or OSError."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from kvclient import KVError
from kvclient.cluster.view import ClusterView
from kvclient.requests import command
from kvnode.admin.backup.create import fetch_log
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.cluster.survey import members_of, pinned_to_view, survey
from kvnode.admin.errors import Denied, Refusal
from kvnode.admin.formatting import moment
from kvnode.admin.history.choose_node import REQUEST_TIMEOUT_S
from kvnode.admin.history.data_dir import NoStateError
from kvnode.admin.history.history import History
from kvnode.admin.history.places import BackupFile, Place
from kvnode.admin.history.point import NEWEST, Point
from kvnode.admin.reporter import Reporter
from kvnode.config.members import Member, parse_address

CLUSTER_LOG = "the cluster's log"


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The state of `source` after the entry `seq`. `name` stands for the source in messages."""

    name: str
    source: History
    seq: int
    time_ms: int | None
    """The requested time, if the source shows that this was still the state then."""


@dataclass(frozen=True, slots=True)
class RunningCluster:
    """A cluster of which at least one member answers."""

    connector: Connector
    view: ClusterView

    @classmethod
    def find(cls, connector: Connector, addresses: Sequence[str]) -> RunningCluster:
        view = survey(connector, addresses, REQUEST_TIMEOUT_S)
        connector = pinned_to_view(connector, view)
        if not view.up:
            problems = "; ".join(f"{each.address}: {each.problem}" for each in view.answers)
            raise Refusal(
                f"no member answers ({problems}). Pass --node, or give an archive, a backup or a data directory"
            )
        return cls(connector, view)

    @property
    def members(self) -> tuple[Member, ...]:
        return members_of(self.view.roster) if self.view.roster.member_list else ()

    def now_ms(self) -> int:
        """Return the cluster time, or this machine's if there is no leader or the user may not ask."""
        for answer in self.view.answers:
            if answer.info.leader:
                with suppress(KVError, Denied):
                    seconds, microseconds = self.connector.execute(answer.address, command("TIME"), REQUEST_TIMEOUT_S)
                    return int(seconds) * 1000 + int(microseconds) // 1000
        return self.connector.system.wall_ms()


def snapshot_of_place(place: Place, point: Point, now_ms: int, reporter: Reporter) -> Snapshot:
    point = _without_age(point, now_ms)
    source, time_ms = place.read_exactly(point), point.time_ms
    if time_ms is not None and time_ms > source.end_ms and source.until_seq == source.end.seq:
        reporter.warn(f"{place} ends at {moment(source.end_ms)}, so it lacks any writes up to {moment(time_ms)}")
        time_ms = None
    return Snapshot(str(place), source, source.until_seq, time_ms)


def snapshot_of_cluster(cluster: RunningCluster, point: Point, file: Path, reporter: Reporter) -> Snapshot:
    """Save the log as `file`. Without a quorum, it comes from the member that knows of the most commits."""
    now_ms = cluster.now_ms()
    point = _without_age(point, now_ms)
    is_newest = point == NEWEST
    answers = [each for each in cluster.view.answers if each.is_up]
    answers.sort(key=lambda each: (bool(each.info.leader), each.info.commit_seq, each.info.durable_seq), reverse=True)
    addresses = [parse_address(each.address) for each in answers]
    is_committed = fetch_log(cluster.connector, addresses, file, reporter, from_oldest=not is_newest)
    try:
        source = BackupFile(file, reporter).read_exactly(point)
    except (NoStateError, Refusal) as error:
        advice = " For an earlier moment, give an archive or a backup" if isinstance(error, NoStateError) else ""
        raise Refusal(str(error).replace(str(file), CLUSTER_LOG) + advice) from None
    if not is_committed and source.until_seq >= answers[0].info.commit_seq:
        reporter.warn(
            "no quorum has confirmed this log, so the branch may lack acknowledged writes, or have unacknowledged ones"
        )
    return Snapshot(CLUSTER_LOG, source, source.until_seq, now_ms if is_newest else point.time_ms)


def _without_age(point: Point, now_ms: int) -> Point:
    return NEWEST if point.age_ms == 0 else point.dated(now_ms)
