"""Helpers that build a small in-memory log to corrupt, inspect it, and repair it from an intact copy of its records."""

from __future__ import annotations

from collections.abc import Sequence

from kvnode.log.damage import Gap
from kvnode.log.hard_state import HardState, decode_hard_state
from kvnode.log.identity import Identity, cluster_id, decode_identity
from kvnode.log.mark import RecordEnd, decode_mark
from kvnode.log.record import Record
from kvnode.log.repair.damaged import DamagedLog
from kvnode.log.repair.filler import select_missing_records
from kvnode.log.repair.survey import Survey, survey
from kvnode.log.wal import LogOptions
from tests.support.log.memory_disk import MemoryDisk
from tests.support.log.memory_logs import DIRECTORY, MEMBERS, chain, make_log, segment_paths

RECORDS = chain(12)
LOG = make_log(RECORDS)
SEGMENTS = segment_paths(LOG)
MARKS = {n: bytes(make_log(RECORDS, synced=n).file(DIRECTORY / "mark").data) for n in range(len(RECORDS) + 1)}
OWNER = {"cluster_id": cluster_id(MEMBERS), "node_id": "A", "members": MEMBERS}


def copy_of_log(synced: int = len(RECORDS)) -> MemoryDisk:
    """Return an intact copy of LOG for the caller to corrupt. The durable marker covers the first `synced` records."""
    disk = LOG.copy()
    disk.put(DIRECTORY / "mark", MARKS[synced])
    return disk


def end_of(records: Sequence[Record]) -> RecordEnd:
    return RecordEnd(records[-1].last_seq, records[-1].term, records[-1].checksum) if records else RecordEnd()


def survey_log(disk: MemoryDisk) -> Survey:
    """Survey the data directory, and check that the survey does not modify it."""
    before, calls = disk.contents(), len(disk.calls)
    found = survey(DIRECTORY, files=disk, **OWNER)  # type: ignore[arg-type]
    assert (disk.contents(), len(disk.calls)) == (before, calls)
    return found


def open_damaged(disk: MemoryDisk, segment_bytes: int = 400) -> DamagedLog:
    options = LogOptions(segment_bytes=segment_bytes)
    return DamagedLog.open(DIRECTORY, files=disk, options=options, **OWNER)  # type: ignore[arg-type]


def missing(gap: Gap, records: Sequence[Record] = RECORDS) -> list[Record]:
    """Return the records that belong in the gap."""
    return [record for record in records if gap.before.seq < record.first_seq < gap.next_seq]


class RepairSource:
    """Supplies the records for a log's first gap as raw bytes, as a peer would."""

    def __init__(self, log: DamagedLog) -> None:
        self.log = log
        self.at = log.gaps[0].before

    def supply(self, data: bytes) -> bool:
        gap = self.log.gaps[0]
        records, end = select_missing_records(gap, self.at, data)
        is_closed = self.log.repair(records, is_first=self.at == gap.before)
        self.at = end
        return is_closed


def fill(log: DamagedLog, records: Sequence[Record] = RECORDS) -> None:
    """Repair the first gap, one record at a time."""
    gap = log.gaps[0]
    wanted = missing(gap, records)
    for number, record in enumerate(wanted[:-1]):
        assert not log.repair([record], is_first=number == 0)
    assert log.repair(wanted[-1:], is_first=len(wanted) < 2)
    assert gap not in log.gaps


def repair_gaps(disk: MemoryDisk, records: Sequence[Record] = RECORDS) -> int:
    """Repair all gaps and return how many there were."""
    log = open_damaged(disk)
    count = 0
    while log.gaps:
        fill(log, records)
        count += 1
    log.close()
    return count


def segments_of(disk: MemoryDisk) -> dict[str, bytes]:
    return {path.name: bytes(disk.file(path).data) for path in segment_paths(disk)}


def identity_of(disk: MemoryDisk) -> Identity:
    return decode_identity(bytes(disk.file(DIRECTORY / "identity").data))


def hard_state_of(disk: MemoryDisk) -> HardState:
    return decode_hard_state(bytes(disk.file(DIRECTORY / "ballot").data))[0]


def mark_of(disk: MemoryDisk) -> RecordEnd:
    return decode_mark(bytes(disk.file(DIRECTORY / "mark").data))
