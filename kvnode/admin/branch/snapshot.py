"""Finds the state that a branch starts from. These functions raise Failure, LogError, BadRecord or OSError."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from kvclient import KVError
from kvclient.cluster.view import ClusterView
from kvclient.requests import command
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.cluster.survey import members_of, pinned_to_view, survey
from kvnode.admin.errors import Denied, Refusal
from kvnode.admin.formatting import moment
from kvnode.admin.history.choose_node import REQUEST_TIMEOUT_S
from kvnode.admin.history.data_dir import NoStateError
from kvnode.admin.history.history import History
from kvnode.admin.history.places import Place, RunningCluster
from kvnode.admin.history.point import NEWEST, Point
from kvnode.admin.reporter import Reporter
from kvnode.config.members import Member


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The state of `history` at its `until_seq`. `name` stands for its place in messages."""

    name: str
    history: History
    time_ms: int | None
    """The requested time, if the place shows that this was still the state then."""


@dataclass(frozen=True, slots=True)
class Production:
    """The running cluster, of which at least one member answers."""

    connector: Connector
    view: ClusterView

    @classmethod
    def find(cls, connector: Connector, addresses: Sequence[str]) -> Production:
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
    return Snapshot(str(place), source, time_ms)


def snapshot_of_cluster(cluster: Production, point: Point, file: Path, reporter: Reporter) -> Snapshot:
    """Read a point of the running cluster, whose log is saved as `file`."""
    now_ms = cluster.now_ms()
    point = _without_age(point, now_ms)
    place = RunningCluster(cluster.connector, cluster.view, file, reporter)
    try:
        return Snapshot(str(place), place.read_exactly(point), now_ms if point == NEWEST else point.time_ms)
    except NoStateError as error:
        raise Refusal(f"{error} For an earlier moment, give an archive or a backup") from None


def _without_age(point: Point, now_ms: int) -> Point:
    return NEWEST if point.age_ms == 0 else point.dated(now_ms)
