"""Tests for the disk I/O threads: ordering, group commit and behavior when the disk is full."""

from __future__ import annotations

import threading
from collections import deque
from dataclasses import dataclass
from random import Random
from time import time
from types import SimpleNamespace
from typing import Any, cast

import pytest
import structlog.testing

from kvnode.access.state import Access
from kvnode.config.config import Config
from kvnode.log.checkpoint import Checkpoint, checkpoint_seqs, write_checkpoint
from kvnode.log.errors import DiskError
from kvnode.log.identity import cluster_id
from kvnode.log.mark import RecordEnd, decode_mark
from kvnode.log.record import Record
from kvnode.log.recovery import open_log
from kvnode.log.wal import LogOptions, WriteAheadLog
from kvnode.node import events as ev
from kvnode.node.disk_ops import AppendRecords, ReadRecords, SaveHardState, SaveVoter, TruncateDivergedLog, TruncateLog
from kvnode.runtime.disk import disk
from kvnode.runtime.disk.disk import Worker
from kvnode.runtime.disk.log_writer import (
    GROUP_BYTES,
    IDLE_S,
    PROBES,
    RESERVE_APPEND_BYTES_MAX,
    REST_S_MAX,
    RESTS,
    RETRY_S,
    SLOW_GROUP_BYTES,
    LogReader,
    LogWriter,
    Performable,
)
from kvnode.runtime.loop import Runtime
from tests.support.forms import size
from tests.support.log.memory_disk import MemoryDisk
from tests.support.log.memory_logs import DIRECTORY, MEMBERS, chain, raws, segment_paths

RESERVE_BYTES = 200_000
BLOCKED = ev.Kind()()
FULL = (ev.DISK_FULL, None)
SPACE_FREED = ev.DISK_HAS_SPACE()


class Rig:
    """A LogWriter on an in-memory disk, and the events that it posts."""

    def __init__(self, reserve_bytes: int = RESERVE_BYTES) -> None:
        self.disk = MemoryDisk()
        self.reserve_bytes = reserve_bytes
        self.log = self.open(self.disk)
        self.log.save_hard_state(1, None)
        self.now_s = 100.0
        self.events: list[ev.Event] = []
        self.writing = LogWriter(self.log, self.events.extend, lambda: self.now_s)
        self.writing.begin()

    def open(self, disk: MemoryDisk, seen: list[Record] | None = None) -> WriteAheadLog:
        return open_log(
            DIRECTORY,
            cluster_id=cluster_id(MEMBERS),
            node_id="A",
            members=MEMBERS,
            options=LogOptions(segment_bytes=100_000, reserve_bytes=self.reserve_bytes),
            files=disk,
            on_record=None if seen is None else seen.append,
        ).log

    def fill(self, left: int = 0) -> None:
        self.disk.capacity = self.disk.bytes_used + left

    def free_space(self) -> None:
        self.disk.capacity = None

    def perform(self, *ops: Performable) -> list[ev.Event]:
        """Perform the operations and return their events, without the reason of a full disk."""
        self.writing.perform(ops)
        return self.taken()

    def pause(self) -> list[ev.Event]:
        pause_s = self.writing.pause_s
        assert pause_s is not None
        self.now_s += pause_s
        self.writing.pause()
        return self.taken()

    def taken(self) -> list[ev.Event]:
        taken = [(kind, None if kind is ev.DISK_FULL else what) for kind, what in self.events]
        self.events.clear()
        return taken  # type: ignore[return-value]

    def records(self) -> list[bytes]:
        seen: list[Record] = []
        self.open(self.disk.after_crash("synced"), seen).close()
        return raws(seen)

    def has_reserve(self) -> bool:
        return "reserve" in self.disk.listdir(DIRECTORY)


def appends(records: list[Record]) -> list[Performable]:
    """Return one append operation per record."""
    return [AppendRecords([record]) for record in records]


def appended(record: Record) -> ev.Event:
    return ev.APPENDED(record.last_seq, record.term)


LARGE = bytes(RESERVE_APPEND_BYTES_MAX)


def test_reserve_is_created_at_startup() -> None:
    rig = Rig()
    assert rig.has_reserve()
    assert rig.events == []


def test_full_disk_at_startup_is_reported() -> None:
    rig = Rig()
    rig.log.release_reserve()
    rig.fill()
    rig.writing.begin()
    assert rig.events == [ev.DISK_FULL("There is not enough free disk space to create the reserve file.")]
    rig.taken()
    assert rig.pause() == []
    rig.free_space()
    assert rig.pause() == [SPACE_FREED]


def test_appends_are_queued_in_order_until_space_is_freed() -> None:
    rig = Rig()
    records = chain(4, value=LARGE)
    assert rig.perform(*appends(records[:1])) == [appended(records[0])]
    rig.fill(100_000)
    assert rig.perform(*appends(records[1:3])) == [FULL]
    assert rig.perform(*appends(records[3:])) == []
    for _ in range(3):
        assert rig.pause() == []
    assert rig.records() == raws(records[:1])
    rig.free_space()
    assert rig.pause() == [appended(records[3]), SPACE_FREED], "the appends are merged"
    assert rig.records() == raws(records)
    assert rig.has_reserve()
    rig.fill(100_000)
    more = chain(1, after=records[3], value=LARGE)
    assert rig.perform(*appends(more)) == [FULL], "the full disk is reported again"


def test_disk_full_event_includes_the_cause() -> None:
    rig = Rig()
    rig.fill()
    rig.writing.perform([AppendRecords(chain(1, value=LARGE))])
    [(kind, (why,))] = rig.events
    assert kind is ev.DISK_FULL
    assert why.startswith("Cannot write 00000000000000000001.log in /data: No space left on device.")


def test_operations_completed_before_the_disk_filled_up_are_reported() -> None:
    rig = Rig()
    records = chain(3, term=2)
    hard_state = SaveHardState(2, "B")
    rig.disk.capacity = rig.disk.bytes_used + 1000 + len(rig.disk.file(DIRECTORY / "ballot").data)
    large = chain(1, term=2, after=records[-1], value=LARGE)
    assert rig.perform(hard_state, *appends(records), *appends(large)) == [
        ev.HARD_STATE_SAVED(2, "B", 0),
        *map(appended, records),
        FULL,
    ]


def test_hard_state_bypasses_queued_appends_and_uses_the_reserve() -> None:
    rig = Rig()
    [record] = chain(1, value=LARGE)
    rig.fill(100)
    assert rig.perform(*appends([record])) == [FULL]
    assert rig.has_reserve(), "a large append does not release the reserve"
    assert rig.perform(SaveHardState(2, None)) == [ev.HARD_STATE_SAVED(2, None, 0)]
    assert not rig.has_reserve()
    assert rig.perform(SaveHardState(3, "C"), SaveHardState(4, "A")) == [
        ev.HARD_STATE_SAVED(3, "C", 0),
        ev.HARD_STATE_SAVED(4, "A", 0),
    ]
    assert rig.pause() == []
    assert rig.has_reserve(), "the new hard state frees the space of the old one"
    assert rig.records() == []
    rig.free_space()
    assert rig.pause() == [appended(record), SPACE_FREED]


def test_small_appends_may_use_part_of_the_reserve() -> None:
    rig = Rig()
    rig.fill()
    records = chain(20, value=bytes(3000))
    done: list[Record] = []
    for record in records:
        events = rig.perform(AppendRecords([record]))
        if appended(record) not in events:
            break
        done.append(record)
    length = sum(record.size for record in done)
    assert length <= RESERVE_APPEND_BYTES_MAX < length + records[len(done)].size
    assert not rig.has_reserve()
    assert rig.disk.capacity is not None
    assert rig.disk.capacity - rig.disk.bytes_used > RESERVE_BYTES - RESERVE_APPEND_BYTES_MAX - 1000, "the rest is kept"
    assert rig.perform(SaveHardState(2, "B")) == [ev.HARD_STATE_SAVED(2, "B", 0)]
    assert rig.pause() == []
    assert rig.records() == raws(done)
    rig.free_space()
    assert rig.pause() == [appended(records[len(done)]), SPACE_FREED]


def test_refilling_the_reserve_resets_the_append_allowance() -> None:
    rig = Rig()
    records = chain(6, entries=1, value=bytes(RESERVE_APPEND_BYTES_MAX // 4))
    for first in (0, 3):
        rig.fill(10)
        three = records[first : first + 3]
        assert rig.perform(*appends(three)) == [FULL, *map(appended, three)]
        rig.free_space()
        assert rig.pause() == [SPACE_FREED]
    assert rig.records() == raws(records)


def test_small_append_waits_for_earlier_queued_appends() -> None:
    rig = Rig()
    records = chain(1, value=LARGE)
    records += chain(1, after=records[0])
    rig.fill(50_000)
    assert rig.perform(*appends(records)) == [FULL]
    assert rig.records() == []
    rig.free_space()
    assert rig.pause() == [appended(records[1]), SPACE_FREED]


def test_large_appends_do_not_use_the_released_reserve() -> None:
    rig = Rig()
    [record] = chain(1, value=LARGE)
    rig.fill()
    rig.perform(*appends([record]), SaveHardState(2, None))
    assert not rig.has_reserve()
    rig.disk.capacity = rig.disk.bytes_used + RESERVE_BYTES - 1000
    assert record.size < RESERVE_BYTES - 1000
    for _ in range(3):
        assert rig.pause() == []
    assert rig.records() == []


def test_promotion_and_truncation_wait_until_the_reserve_is_refilled() -> None:
    rig = Rig()
    records = chain(3)
    rig.perform(*appends(records))
    rig.fill()
    assert rig.perform(SaveVoter(), TruncateLog(records[1].last_seq), SaveHardState(2, None)) == [
        FULL,
        ev.HARD_STATE_SAVED(2, None, 0),
    ]
    assert not rig.log.identity.may_vote
    assert rig.records() == raws(records)
    rig.free_space()
    assert rig.pause() == [ev.VOTER_SAVED(), ev.TRUNCATED(records[1].last_seq), SPACE_FREED]
    assert rig.log.identity.may_vote
    assert rig.records() == raws(records[:2])


@pytest.mark.parametrize("kept", range(7))
def test_truncation_removes_queued_records(kept: int) -> None:
    """Records 0 and 1 are written and the others are queued. The log is then truncated to `kept` records."""
    rig = Rig()
    records = chain(2)
    records += chain(4, after=records[-1], value=LARGE)
    rig.perform(*appends(records[:2]))
    rig.fill(10)
    rig.perform(*appends(records[2:4]), SaveVoter(), *appends(records[4:]))
    cut_at = records[kept - 1].last_seq if kept else 0
    later = chain(2, term=2, after=records[kept - 1] if kept else None)
    assert rig.perform(TruncateLog(cut_at), SaveHardState(2, "B"), *appends(later)) == [ev.HARD_STATE_SAVED(2, "B", 0)]
    rig.free_space()
    events = rig.pause()
    expected: list[ev.Event] = []
    if kept > 2:
        expected.append(appended(records[min(kept, 4) - 1]))
    expected.append(ev.VOTER_SAVED())
    if kept > 4:
        expected.append(appended(records[kept - 1]))
    assert events == [*expected, ev.TRUNCATED(cut_at), appended(later[-1]), SPACE_FREED]
    assert rig.records() == raws(records[:kept] + later)


def test_diverged_log_is_truncated_once_space_is_freed() -> None:
    rig = Rig()
    records = chain(2)
    records += chain(4, after=records[-1], value=LARGE)
    rig.perform(*appends(records[:2]))
    rig.fill(10)
    rig.perform(*appends(records[2:]))
    assert rig.perform(TruncateDivergedLog(records[0].last_seq, "why")) == []
    assert not rig.log.identity.set_aside, "the demotion needs space too"
    rig.free_space()
    assert rig.pause() == [ev.DIVERGED_LOG_TRUNCATED(records[0].last_seq), SPACE_FREED]
    assert rig.records() == raws(records[:1])
    assert rig.log.identity.set_aside == "why"


def test_a_checkpoint_that_is_finished_as_a_resync_begins_is_deleted() -> None:
    rig, records = Rig(), chain(3)
    rig.perform(*appends(records))
    written: list[Checkpoint] = []

    def finish_the_checkpoint_and_exit() -> None:
        end = RecordEnd(records[-1].last_seq, records[-1].term, records[-1].checksum)
        written.append(write_checkpoint(rig.disk, DIRECTORY, cluster_id(MEMBERS), end, 0, []))

    rig.writing = LogWriter(rig.log, rig.events.extend, stop_checkpoints=finish_the_checkpoint_and_exit)
    rig.perform(TruncateDivergedLog(records[0].last_seq, "why"))
    assert len(written) == 1
    assert checkpoint_seqs(rig.disk, DIRECTORY) == []


def test_hard_states_are_saved_in_order_and_before_the_records_of_their_term() -> None:
    rig = Rig(reserve_bytes=0)
    rig.fill()
    records = chain(1, term=3)
    assert rig.perform(SaveHardState(2, "B"), SaveHardState(3, None), *appends(records)) == [FULL]
    assert rig.pause() == []
    rig.free_space()
    assert rig.pause() == [
        ev.HARD_STATE_SAVED(2, "B", 0),
        ev.HARD_STATE_SAVED(3, None, 0),
        appended(records[0]),
        SPACE_FREED,
    ]


def test_queued_operations_are_retried_at_a_fixed_interval() -> None:
    rig = Rig()
    assert rig.writing.pause_s is None
    records = chain(3, value=LARGE)
    rig.fill(10)
    rig.perform(*appends(records[:1]))
    assert rig.writing.pause_s == RETRY_S
    rig.free_space()
    rig.now_s += RETRY_S * 0.75
    assert rig.perform(*appends(records[1:2])) == [], "a new operation does not trigger a retry"
    assert rig.writing.pause_s == pytest.approx(RETRY_S * 0.25)
    rig.now_s += RETRY_S * 0.25
    assert rig.perform(*appends(records[2:])) == [appended(records[2]), SPACE_FREED], "nor does it postpone one"
    assert rig.writing.pause_s == IDLE_S


def test_io_error_during_a_retry_is_fatal() -> None:
    rig = Rig()
    rig.fill(10)
    rig.perform(*appends(chain(1, value=LARGE)))
    rig.free_space()
    rig.disk.fail_at = {n: OSError(5, "Broken") for n in range(len(rig.disk.calls), len(rig.disk.calls) + 9)}
    with pytest.raises(DiskError, match="Broken"):
        rig.pause()


def test_idle_writer_syncs_the_durable_marker_once() -> None:
    rig = Rig()
    records = chain(1)
    rig.perform(*appends(records))
    assert rig.writing.pause_s == IDLE_S
    assert rig.pause() == []
    assert decode_mark(rig.disk.file(DIRECTORY / "mark").synced).seq == records[0].last_seq
    assert rig.writing.pause_s is None


def test_durable_marker_is_synced_on_a_full_disk() -> None:
    rig = Rig()
    records = chain(1)
    large = chain(1, after=records[0], value=LARGE)
    rig.fill(1000)
    rig.perform(*appends(records), *appends(large))
    rig.pause()
    assert decode_mark(rig.disk.file(DIRECTORY / "mark").synced).seq == records[0].last_seq


def test_durable_marker_write_is_retried_after_running_out_of_space() -> None:
    rig = Rig()
    records = chain(2)
    rig.perform(*appends(records[:1]))  # This also preallocates space for the next record.
    calls = len(rig.disk.calls)
    rig.disk.fail_at = dict.fromkeys((calls + 2, calls + 3), OSError(28, "No space left on device"))
    assert rig.perform(*appends(records[1:])) == [appended(records[1])]
    assert rig.pause() == []
    assert rig.writing.pause_s == IDLE_S
    assert rig.pause() == []
    assert rig.writing.pause_s is None
    assert decode_mark(rig.disk.file(DIRECTORY / "mark").synced).seq == records[1].last_seq


@pytest.mark.parametrize("seed", range(size(5, 5, long=40)))
def test_random_operations_match_a_model_while_free_space_varies(seed: int) -> None:
    """The final log must equal that on a disk that was never full, and no operation may be reported early."""
    random = Random(seed)
    rig = Rig(reserve_bytes=random.choice((0, 30_000, RESERVE_BYTES)))
    model: list[Record] = []
    term, reported = 1, 0
    asked: list[ev.Event] = []
    logs: list[list[bytes]] = [[]]
    for step in range(80):
        kind = random.choice(("append", "append", "append", "cut", "ballot", "fill", "room", "pause", "pause"))
        if kind == "append":
            count, length = random.randint(1, 3), random.choice((1, 100, 20_000, 70_000))
            more = chain(count, term=term, after=model[-1] if model else None, value=random.randbytes(length))
            model += more
            rig.writing.perform(appends(more))
        elif kind == "cut":
            del model[random.randint(max(0, len(model) - 4), len(model)) :]
            rig.writing.perform([TruncateLog(model[-1].last_seq if model else 0)])
            asked.append(ev.TRUNCATED(model[-1].last_seq if model else 0))
        elif kind == "ballot":
            term += 1
            rig.writing.perform([SaveHardState(term, "A")])
            asked.append(ev.HARD_STATE_SAVED(term, "A", 0))
        elif kind == "fill":
            rig.fill(random.choice((0, 3000, 50_000)))
        elif kind == "room":
            rig.free_space()
        elif rig.writing.pause_s is not None:
            rig.now_s += rig.writing.pause_s
            rig.writing.pause()
        on_disk = rig.log.last_seq
        for kind, what in rig.events[reported:]:
            if kind is ev.APPENDED:
                # The record is on disk, unless the same retry also reports a truncation.
                assert what[0] <= on_disk or any(event[0] is ev.TRUNCATED for event in rig.events[reported:]), (
                    seed,
                    step,
                )
            elif kind is ev.HARD_STATE_SAVED:
                assert rig.log.hard_state.term >= what[0], (seed, step)
        reported = len(rig.events)
        logs.append(raws(model))
        found = rig.records()
        if [kind for kind, _ in rig.events if kind in (ev.DISK_FULL, ev.DISK_HAS_SPACE)][-1:] != [ev.DISK_FULL]:
            assert found == logs[-1], (seed, step)
            del logs[:-1]
        assert any(found == log[: len(found)] for log in logs), (
            f"seed {seed}, step {step}: the log matches no state of the model"
        )
    rig.free_space()
    rig.now_s += RETRY_S
    rig.writing.perform([])
    assert rig.records() == raws(model), seed
    assert rig.log.hard_state.term == term
    assert events_of(ev.HARD_STATE_SAVED, rig.events) == events_of(ev.HARD_STATE_SAVED, asked), "all are saved in order"
    cuts = [
        (e[1][0], a[1][0])
        for e, a in zip(events_of(ev.TRUNCATED, rig.events), events_of(ev.TRUNCATED, asked), strict=True)
    ]
    assert all(reported <= asked for reported, asked in cuts), "a later truncation may have been merged"
    states = [kind for kind, _ in rig.events if kind in (ev.DISK_FULL, ev.DISK_HAS_SPACE)]
    assert states == [ev.DISK_FULL, ev.DISK_HAS_SPACE] * (len(states) // 2), "the events alternate"


def events_of(kind: ev.Kind, events: list[ev.Event]) -> list[ev.Event]:
    return [event for event in events if event[0] == kind]


# The worker thread


@dataclass
class BlockingOp:
    """A disk operation that blocks until `may_end` is set."""

    begun: threading.Event
    may_end: threading.Event

    def perform(self, log: Any) -> ev.Event:
        self.begun.set()
        assert self.may_end.wait(10)
        return BLOCKED


class EventSink:
    def __init__(self) -> None:
        self.events: list[ev.Event] = []
        self.failures: list[BaseException] = []
        self._changed = threading.Condition()

    def post_all(self, events: list[ev.Event]) -> None:
        with self._changed:
            self.events += events
            self._changed.notify_all()

    def fail(self, error: BaseException) -> None:
        with self._changed:
            self.failures.append(error)
            self._changed.notify_all()

    def wait_for(self, kind: ev.Kind) -> None:
        with self._changed:
            assert self._changed.wait_for(lambda: any(event[0] == kind for event in self.events) or self.failures, 10)


@pytest.mark.system
def test_queued_appends_share_one_fsync() -> None:
    rig, posted = Rig(), EventSink()
    worker = Worker("writer", LogWriter(rig.log, posted.post_all), posted.fail)
    block = BlockingOp(threading.Event(), threading.Event())
    worker.put(block)
    assert block.begun.wait(10)
    records = chain(9)
    for op in (*appends(records[:4]), SaveHardState(2, None), *appends(records[4:])):
        worker.put(op)
    rig.disk.calls.clear()
    block.may_end.set()
    worker.stop()
    assert posted.events == [
        BLOCKED,
        appended(records[3]),
        ev.HARD_STATE_SAVED(2, None, 0),
        appended(records[8]),
    ]
    assert rig.disk.calls.count(("fdatasync", segment_paths(rig.disk)[0].name)) == 2
    assert posted.failures == []


@pytest.mark.system
def test_group_commit_size_is_bounded() -> None:
    rig, posted = Rig(), EventSink()
    worker = Worker("writer", LogWriter(rig.log, posted.post_all), posted.fail)
    block = BlockingOp(threading.Event(), threading.Event())
    worker.put(block)
    assert block.begun.wait(10)
    records = chain(5, value=b"v" * (GROUP_BYTES // 5))  # With two values each, three records exceed a group.
    for op in appends(records):
        worker.put(op)
    block.may_end.set()
    worker.stop()
    assert posted.events == [BLOCKED, appended(records[2]), appended(records[4])]
    assert posted.failures == []


def test_writer_throttles_only_catch_up_appends() -> None:
    rig = Rig()
    took_s = 0.001
    clock = iter(number * took_s for number in range(100))
    writing = LogWriter(rig.log, rig.events.extend, lambda: next(clock))
    first, second, third, fourth = chain(4)
    missed = AppendRecords([first], is_missed=True)
    missed.add([second], is_missed=True)
    writing.perform([missed])
    assert writing.rest_s == pytest.approx(RESTS * took_s)
    mixed = AppendRecords([third], is_missed=True)
    mixed.add([fourth], is_missed=False)
    writing.perform([mixed])
    assert writing.rest_s == 0, "a client waits for the fourth record"
    writing.perform([SaveHardState(3, None)])
    assert writing.rest_s == 0


def after_catch_up(fsync_s: float, write_s: float) -> LogWriter:
    rig = Rig()

    def clock() -> float:
        return fsync_s * sum("sync" in call[0] for call in rig.disk.calls) + write_s * rig.log.counters.appends

    writing = LogWriter(rig.log, rig.events.extend, clock)
    for record in chain(PROBES + 1):
        writing.perform([AppendRecords([record], is_missed=True)])
    return writing


def test_long_writes_on_a_fast_disk_keep_small_groups_and_a_capped_throttle() -> None:
    writing = after_catch_up(fsync_s=0.001, write_s=60)
    assert (writing.group_bytes, writing.rest_s) == (GROUP_BYTES, REST_S_MAX)


def test_slow_disk_gets_larger_groups_and_no_throttle() -> None:
    writing = after_catch_up(fsync_s=0.004, write_s=0.001)
    assert (writing.group_bytes, writing.rest_s) == (SLOW_GROUP_BYTES, 0)


@pytest.mark.system
def test_worker_sleeps_for_the_throttle_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    rig, posted = Rig(), EventSink()
    rests: list[float] = []
    monkeypatch.setattr(disk.time, "sleep", rests.append)
    clock = iter((0.0, 0.001))
    worker = Worker("writer", LogWriter(rig.log, posted.post_all, lambda: next(clock)), posted.fail)
    missed, new = chain(2)
    worker.put(AppendRecords([missed], is_missed=True))
    posted.wait_for(ev.APPENDED)
    worker.put(AppendRecords([new]))
    worker.stop()
    assert posted.events == [appended(missed), appended(new)]
    assert rests == [RESTS * 0.001]


@pytest.mark.system
def test_stopping_on_a_full_disk_drops_queued_appends() -> None:
    rig, posted = Rig(), EventSink()
    worker = Worker("writer", LogWriter(rig.log, posted.post_all), posted.fail)
    written = chain(2)
    large = chain(1, after=written[-1], value=LARGE)
    rig.fill(1000)
    worker.put(AppendRecords(written))
    posted.wait_for(ev.APPENDED)
    worker.put(AppendRecords(large))
    posted.wait_for(ev.DISK_FULL)
    worker.put(SaveHardState(2, "B"))
    worker.stop()
    rig.log.close()
    assert posted.failures == []
    assert posted.events[-1] == ev.HARD_STATE_SAVED(2, "B", 0)
    assert appended(large[0]) not in posted.events
    assert rig.records() == raws(written)


@pytest.mark.system
def test_worker_retries_automatically_when_space_is_freed() -> None:
    rig, posted = Rig(), EventSink()
    worker = Worker("writer", LogWriter(rig.log, posted.post_all), posted.fail)
    large = chain(1, value=LARGE)
    rig.fill(1000)
    worker.put(AppendRecords(large))
    posted.wait_for(ev.DISK_FULL)
    rig.free_space()
    posted.wait_for(ev.DISK_HAS_SPACE)
    worker.stop()
    assert [kind for kind, _ in posted.events] == [ev.DISK_FULL, ev.APPENDED, ev.DISK_HAS_SPACE]


@pytest.mark.system
def test_disk_error_stops_the_worker_without_further_events() -> None:
    rig, posted = Rig(), EventSink()
    rig.disk.fail_at = {len(rig.disk.calls) + 1: OSError(5, "Broken")}
    worker = Worker("writer", LogWriter(rig.log, posted.post_all), posted.fail)
    for op in (*appends(chain(1)), SaveHardState(2, None)):
        worker.put(op)
    worker.stop()
    [failure] = posted.failures
    assert isinstance(failure, DiskError)
    assert posted.events == []


@pytest.mark.system
def test_reader_does_not_sync_the_durable_marker() -> None:
    rig, posted = Rig(), EventSink()
    records = chain(3)
    rig.log.append(records)
    rig.disk.calls.clear()
    reader = Worker("reader", LogReader(rig.log, posted.post_all), posted.fail)
    reader.put(ReadRecords("B", 7, 0, records[-1].last_seq, sum(record.size for record in records)))
    posted.wait_for(ev.RECORDS_READ)
    reader.stop()
    assert posted.events == [ev.RECORDS_READ("B", 7, b"".join(raws(records)))]
    assert LogReader(rig.log, posted.post_all).pause_s is None, "the reader has no timer"
    assert rig.disk.calls == []


# Slow fsyncs


@pytest.mark.parametrize(
    ("slow", "expected"),
    [
        ([("mark", 1234)], "an fsync of mark took 1,234 ms, and every write waits for one"),
        (
            [("ballot", 800), ("00000000000000000001.log", 2900), ("mark", 900)],
            "an fsync of 00000000000000000001.log took 2,900 ms (2 more took over 1,000 ms), and every write",
        ),
    ],
)
def test_slowest_fsync_is_logged_with_a_count_of_the_others(slow: list[tuple[str, int]], expected: str) -> None:
    logger = structlog.testing.CapturingLogger()
    noted: list[tuple[str, int]] = []
    slow_log = SimpleNamespace(event=lambda *event: noted.append(event))
    node = SimpleNamespace(services=SimpleNamespace(slow_log=slow_log))
    runtime = Runtime(
        Config("A", DIRECTORY, ()), Access(), cast(Any, SimpleNamespace(time=time, create_future=dict)), logger
    )
    waiting = deque(slow)
    runtime._log_slow_fsyncs(cast(Any, node), waiting)
    (call,) = logger.calls
    assert expected in call.args[0]
    assert noted == [("fsync", call.kwargs["ms"])] == [("fsync", max(ms for _, ms in slow))]
    assert not waiting
