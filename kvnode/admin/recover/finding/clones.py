"""Refuses a source that has the cluster's identity, but not its history: that of a clone of its disks.

Safety: A clone's values were never this cluster's, so a recovery must not write them.
"""

from __future__ import annotations

from dataclasses import replace

from kvnode.admin.errors import OtherCluster
from kvnode.admin.history.conflicts import committed_seq
from kvnode.admin.history.history import History, end_of
from kvnode.admin.history.places import Archive, Place
from kvnode.admin.history.relation import Outline, Relation, outline_of, relate
from kvnode.admin.recover.finding.point import RecoveryPoint
from kvnode.admin.reporter import Reporter


def refuse_clone(point: RecoveryPoint, place: Place | None, cluster: Outline, reporter: Reporter) -> None:
    """Raise OtherCluster if the source is known to differ from `cluster`, and warn if that cannot be told.

    `cluster` must have been outlined after the source was read, so that it has all that the source has committed."""
    source = point.source
    if isinstance(place, Archive):
        is_own = _is_part_of(_outline_through(source, source.end.seq), cluster)
        if is_own is not False and (last := place.last_position()):
            is_own = _is_part_of(Outline(last), cluster)
    elif (is_own := _is_part_of(outline_of(source), cluster)) is False:
        # A deposed leader's log ends with records that were never committed. They matter only if the point has them.
        is_own = _is_part_of(_outline_through(source, max(committed_seq(source), point.last_seq)), cluster)
    if is_own is False:
        raise OtherCluster(
            f"{source.path} has entries that this cluster has never committed. It may come from a clone of the "
            "cluster's disks, or from before they were rolled back. To use it, pass --other-cluster"
        )
    if is_own is None:
        reporter.warn(
            f"cannot tell whether {source.path} comes from this cluster or from a clone of its disks. That needs a "
            "member that retains the log from the source's end, and a user with +backup"
        )


def _is_part_of(source: Outline, cluster: Outline) -> bool | None:
    """Return whether the cluster has committed all of a source, or None if that is unknown."""
    relation = relate(source, cluster)
    if relation is Relation.UNKNOWN and source.end.seq < cluster.end.seq:
        return None
    return relation in (Relation.SAME, Relation.BEHIND)


def _outline_through(source: History, seq: int) -> Outline:
    """Outline a source up to the end of the record with this seq, because a member compares only whole records."""
    record = next(source.records_after(seq - 1), None) if seq > source.begin.seq else None
    outline = outline_of(source, seq)
    return replace(outline, end=end_of(record)) if record else outline
