"""Undoes entries of logs in memory."""

from dataclasses import replace

import msgpack

from kvnode.admin.history.download import empty_source
from kvnode.admin.recover.finding.point import RecoveryPoint, wanted_by
from kvnode.admin.recover.finding.selection import Scope
from kvnode.admin.recover.lost.loss import elements_of
from kvnode.admin.recover.lost.timeline import Affected, open_timeline
from kvnode.admin.recover.lost.undo import Undo
from kvnode.admin.recover.values import ENTRIES
from kvnode.log.mark import RecordEnd
from kvnode.log.record import Record


def log(*timed):
    """Return a source with a record for each pair of a time and an entry."""

    def records():
        for seq, (time_ms, entry) in enumerate(timed, 1):
            yield Record(msgpack.packb(entry), 0, 0, seq, 1, time_ms, 0, [entry], None)

    return replace(empty_source(""), end=RecordEnd(len(timed)), end_ms=timed[-1][0], has_log=True, records=records)


def lost_keys(source, option, work, *, again=False, replace=False):
    wanted = wanted_by(option)
    point = RecoveryPoint(source, wanted.seq or wanted.undone.first_seq - 1, wanted.undone)
    affected = Affected.by(point, Scope(None, None))
    with open_timeline(point, affected, "identity") as timeline:
        undo = Undo(point, affected, timeline, replace=replace, again=again)
        undo.read_log(lambda: source.records_after(point.seq), work)
        return [*undo.lost(work / "state")]


def contents(effects):
    """Return the elements of a value. Those of a stream are its entries."""
    if effects[0][0] == "RPUSH":
        return [element for effect in effects for element in effect[2:]]
    return [pair for pair in elements_of(effects).items() if effects[0][0] != "XSETID" or pair[0][0] == ENTRIES]
