"""Builds sources in memory."""

from dataclasses import replace

import msgpack

from kvnode.admin.backup.download import empty_source
from kvnode.log.mark import RecordEnd
from kvnode.log.record import Record


def log(*timed):
    """Return a source with a record for each pair of a time and an entry."""

    def records():
        for seq, (time_ms, entry) in enumerate(timed, 1):
            yield Record(msgpack.packb(entry), 0, 0, seq, 1, time_ms, 0, [entry], None)

    return replace(empty_source(""), end=RecordEnd(len(timed)), end_ms=timed[-1][0], has_log=True, records=records)
