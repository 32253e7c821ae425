"""The writer repeats a step of a log repair that ran out of space. The gaps may have changed in the meantime."""

import errno
from contextlib import closing

import pytest

from kvnode.node import events as ev
from kvnode.node.disk_ops import RepairGap, TruncateAtGap
from kvnode.runtime.disk.log_writer import LogWriter
from tests.support.log.repairable_log import (
    LOG,
    SEGMENTS,
    copy_of_log,
    identity_of,
    missing,
    open_damaged,
    segments_of,
)

FIRST = SEGMENTS[0]


def write(gap):
    return RepairGap(gap, missing(gap), is_first=True)


def truncate(gap):
    return TruncateAtGap(gap, "never committed")


def disk_with_gaps(count):
    """Corrupt a record in each of the first `count` segments."""
    disk = copy_of_log()
    for path in SEGMENTS[:count]:
        data = bytearray(disk.file(path).data)
        data[200] ^= 1
        disk.put(path, bytes(data))
    return disk


def perform_until_done(disk, log, op):
    """Run an operation that finds the disk full at first, and return its event."""
    events = []
    writer = LogWriter(log, events.extend)
    writer.perform([op])
    disk.capacity = None
    writer.pause()
    full, outcome, has_space = events
    assert (full[0], has_space) == (ev.DISK_FULL, ev.DISK_HAS_SPACE())
    return outcome


def test_a_repeated_write_fills_a_gap_that_has_not_changed():
    disk = disk_with_gaps(1)
    with closing(open_damaged(disk)) as log:
        disk.capacity = disk.bytes_used
        assert perform_until_done(disk, log, write(log.gaps[0])) == ev.GAP_WRITTEN(True, ())
    assert segments_of(disk) == segments_of(LOG)


@pytest.mark.parametrize("step", [write, truncate])
@pytest.mark.parametrize("gap_count", [1, 2])
def test_a_repeated_step_changes_nothing_if_its_gap_is_gone(step, gap_count):
    disk = disk_with_gaps(gap_count)
    with closing(open_damaged(disk)) as log:
        first, *later = log.gaps
        assert len(later) == gap_count - 1
        disk.put(FIRST, bytes(LOG.file(FIRST).data))  # A bad sector can be read again.
        disk.capacity, before = disk.bytes_used, segments_of(disk)
        assert perform_until_done(disk, log, step(first)) == ev.GAP_WRITE_REJECTED("the gap has changed", tuple(later))
    assert segments_of(disk) == before
    assert identity_of(disk).set_aside == ""


def test_a_truncation_can_run_out_of_space_at_each_rename():
    disk = disk_with_gaps(1)
    with closing(open_damaged(disk)) as log:
        begun = len(disk.calls)
        truncate(log.gaps[0]).perform(log)
        renames = [number for number, call in enumerate(disk.calls) if number >= begun and call[0] == "rename"]
    assert renames
    for number in renames:
        disk = disk_with_gaps(1)
        with closing(open_damaged(disk)) as log:
            disk.fail_at = {number: OSError(errno.ENOSPC, "No space left on device")}
            perform_until_done(disk, log, truncate(log.gaps[0]))
            assert (log.gaps, identity_of(disk).set_aside) == ([], "never committed")
