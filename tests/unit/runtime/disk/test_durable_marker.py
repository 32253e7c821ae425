"""Tests the durable marker under load. After a power loss, corruption is detectable only up to the synced marker."""

from __future__ import annotations

from kvnode.log.mark import decode_mark
from kvnode.node import events as ev
from kvnode.node.disk_ops import AppendRecords
from kvnode.runtime.disk.log_writer import IDLE_S, MARK_S, LogWriter
from tests.support.log.memory_disk import MemoryDisk
from tests.support.log.memory_logs import DIRECTORY, chain, open_memory

MARK = DIRECTORY / "mark"


def test_marker_is_synced_once_a_second_without_delaying_acknowledgments() -> None:
    disk = MemoryDisk()
    log = open_memory(disk, segment_bytes=1 << 30).log
    log.save_hard_state(1, None)
    now_s = 100.0
    marked_at_acknowledgment: list[int] = []

    def marked() -> int:
        return decode_mark(disk.file(MARK).synced).seq

    def post_all(events: list[ev.Event]) -> None:
        marked_at_acknowledgment.append(marked())

    writing = LogWriter(log, post_all, lambda: now_s)
    writing.begin()
    marks: list[int] = []
    for record in chain(100, entries=1):
        now_s += MARK_S / 16  # The log is never idle.
        writing.perform([AppendRecords([record])])
        marks.append(marked())
        assert writing.pause_s in (IDLE_S, None)
    assert sorted(set(marks)) == [0, 17, 34, 51, 68, 85]
    assert marked_at_acknowledgment == [0, *marks[:-1]]


def test_writer_syncs_no_marker_in_repair_mode() -> None:
    class Op:
        def perform(self, log: object) -> ev.Event:
            return ev.GAP_WRITTEN(True, ())

    times = iter((0.0, 5.0, 9.0))
    writing = LogWriter(object(), lambda events: None, lambda: next(times))  # type: ignore[arg-type]
    for _ in range(3):
        writing.perform([Op()])
    assert writing.pause_s == IDLE_S
