"""Simulates a power failure before each disk operation of a write-ahead log (WAL) workload, under every crash model.

After each crash the WAL must open and contain every acknowledged record, term and vote. The same guarantee is checked
with each fsync failing in turn, and with each operation that needs disk space failing with ENOSPC.

`run_workload` is the workload, and `check_recovery` holds the checks. tests/support/log/memory_disk.py describes the
crash models.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest

from kvnode.log.errors import DiskError, LogError, NoSpaceError
from kvnode.log.hard_state import HardState
from kvnode.log.identity import Identity, cluster_id
from kvnode.log.mark import RecordEnd
from kvnode.log.record import Record
from kvnode.log.recovery import Recovered, open_log
from kvnode.log.wal import LogOptions, WriteAheadLog
from tests.support.forms import size
from tests.support.log.memory_disk import MODELS, MemoryDisk, crashes
from tests.support.log.memory_logs import DIRECTORY, MEMBERS, chain, end_of, raws

OPTIONS = LogOptions(segment_bytes=400, reserve_bytes=5000)
SYNCS = ("fsync", "fdatasync", "fsync_dir")
NEED_SPACE = ("create", "pwrite", "rename", "mkdir")


class FullDisk(MemoryDisk):
    """A disk on which moving a segment into `discarded` fails with ENOSPC after `moves_left` moves."""

    moves_left = 1 << 30

    def rename(self, source: Path, target: Path) -> None:
        if source.parent != target.parent == DIRECTORY / "discarded":
            self.moves_left -= 1
            if self.moves_left < 0:
                raise OSError(errno.ENOSPC, "No space left on device", str(target))
        super().rename(source, target)


def open_on(disk: MemoryDisk, seen: list[Record] | None = None) -> Recovered:
    return open_log(
        DIRECTORY,
        cluster_id=cluster_id(MEMBERS),
        node_id="A",
        members=MEMBERS,
        options=OPTIONS,
        files=disk,
        on_record=None if seen is None else seen.append,
    )


@dataclass
class Expectations:
    """Performs WAL operations and tracks which states recovery may find if the machine crashes now.

    The recovered log must start with `floor`, the acknowledged records, and be a prefix of `ceiling`, which also
    includes the records of an operation in progress. The hard state must be in `hard_states`. The node metadata, as
    (may vote, reason for being a non-voter), must be in `identities`.
    """

    disk: FullDisk
    floor: list[Record] = field(default_factory=list)
    ceiling: list[Record] = field(default_factory=list)
    hard_states: set[HardState] = field(default_factory=lambda: {HardState()})
    identities: set[tuple[bool, str]] = field(default_factory=lambda: {(False, "")})
    log: WriteAheadLog | None = None
    retries_when_full: bool = False
    """Whether an operation that fails for lack of disk space is retried once."""

    def open(self) -> WriteAheadLog:
        self.log = open_on(self.disk).log
        return self.log

    def attempt(self, op: Callable[[], object]) -> None:
        try:
            op()
        except NoSpaceError:
            if not self.retries_when_full:
                raise
            op()

    def append(self, log: WriteAheadLog, records: list[Record]) -> None:
        self.ceiling = self.floor + records
        self.attempt(lambda: log.append(records))
        self.floor = self.ceiling

    def truncate(self, log: WriteAheadLog, after_seq: int) -> None:
        self.floor = [record for record in self.floor if record.last_seq <= after_seq]
        self.attempt(lambda: log.truncate(after_seq))
        self.ceiling = self.floor

    def repair(self, log: WriteAheadLog, first: int, last: int) -> None:
        """Repair records that are already intact. A crash during the rewrite must leave them unchanged."""
        records = self.floor[first:last]
        before = end_of(self.floor[first - 1])
        self.attempt(lambda: log.repair(before, records[-1].last_seq, b"".join(raws(records))))

    def hard_state(self, log: WriteAheadLog, term: int, vote: str | None) -> None:
        self.hard_states.add(HardState(term, vote))
        self.attempt(lambda: log.save_hard_state(term, vote))
        self.hard_states = {HardState(term, vote)}

    def identity(self, log: WriteAheadLog, identity: Identity) -> None:
        self.identities.add((identity.may_vote, identity.set_aside))
        self.attempt(lambda: log.save_identity(identity))
        self.identities = {(identity.may_vote, identity.set_aside)}

    def truncate_diverged(self, log: WriteAheadLog, after_seq: int, reason: str) -> None:
        self.identities.add((False, reason))
        self.floor = [record for record in self.floor if record.last_seq <= after_seq]
        self.attempt(lambda: log.truncate_diverged(after_seq, reason))
        self.identities, self.ceiling = {(False, reason)}, self.floor

    def refill_reserve(self, log: WriteAheadLog) -> None:
        assert log.refill_reserve() or (self.retries_when_full and log.refill_reserve())

    def append_on_full_disk(self, log: WriteAheadLog, records: list[Record], free_bytes: int) -> None:
        """Fail an append by leaving only `free_bytes` free, then save the hard state by using the reserved space."""
        self.disk.capacity = self.disk.bytes_used + free_bytes
        self.ceiling = self.floor + records
        with suppress(NoSpaceError):
            log.append(records)
            raise AssertionError(f"appending {records} should have failed on the full disk")
        self.ceiling = self.floor
        self.attempt(log.release_reserve)
        self.hard_state(log, log.hard_state.term + 1, "B")
        self.disk.capacity = None
        self.refill_reserve(log)

    def truncate_on_full_disk(self, log: WriteAheadLog, after_seq: int, moves: int) -> None:
        """Fail a truncation with ENOSPC after it has moved `moves` segments, so that it has to move them back."""
        self.disk.moves_left = moves
        floor = self.floor
        self.floor = [record for record in self.floor if record.last_seq <= after_seq]
        with suppress(NoSpaceError):
            log.truncate(after_seq)
            raise AssertionError("the truncation should have failed on the full disk")
        self.floor = floor
        self.disk.moves_left = 1 << 30


def run_workload(expect: Expectations) -> None:
    """Exercise the WAL's write paths.

    The workload includes appends, segment rollovers, truncations within and across segments, hard state changes, an
    idle period, repairs of records and headers, a full disk, a restart, and changes between voter and non-voter.
    """
    log = expect.open()
    expect.refill_reserve(log)
    expect.identity(log, replace(log.identity, may_vote=True))
    expect.hard_state(log, 1, None)
    first = chain(9)
    for record in first[:3]:
        expect.append(log, [record])
    log.idle()
    expect.append(log, first[3:6])
    expect.append(log, first[6:])
    expect.repair(log, 2, 8)
    expect.hard_state(log, 2, "B")
    expect.truncate(log, first[7].last_seq)
    second = chain(6, term=2, after=first[7])
    for record in second:
        expect.append(log, [record])
    expect.append_on_full_disk(log, chain(3, term=2, after=second[-1]), free_bytes=150)
    expect.append(log, chain(2, term=2, after=second[-1], value=bytes(100)))
    expect.truncate_on_full_disk(log, first[1].last_seq, moves=2)
    expect.hard_state(log, 4, "A")
    expect.truncate(log, first[1].last_seq)
    log.close()
    log = expect.open()
    expect.hard_state(log, 5, None)
    third = chain(5, term=5, after=first[1], value=bytes(700))
    expect.append(log, third[:1])
    expect.append(log, third[1:3])
    expect.append_on_full_disk(log, third[3:], free_bytes=10)
    expect.append(log, third[3:])
    expect.attempt(lambda: log.repair(end_of(third[2]), third[2].last_seq, b""))
    expect.repair(log, 5, 7)
    expect.truncate_diverged(log, third[0].last_seq, "its records differ")
    expect.append(log, chain(2, term=5, after=third[0]))
    expect.identity(log, replace(log.identity, may_vote=True, set_aside=""))
    log.close()


def run_without_faults() -> tuple[FullDisk, Expectations]:
    disk = FullDisk()
    expect = Expectations(disk)
    run_workload(expect)
    return disk, expect


def workload_crashes(model: str) -> list[tuple[MemoryDisk, Expectations]]:
    """Return the crashed disk and the allowed states for a crash before each disk operation and after the last."""
    disk = FullDisk()
    expect = Expectations(disk)
    found: list[tuple[MemoryDisk, Expectations]] = []

    def crash() -> None:
        sets = {"hard_states": {*expect.hard_states}, "identities": {*expect.identities}}
        found.append((disk.after_crash(model, len(disk.calls)), replace(expect, **sets)))

    disk.on_call = crash
    run_workload(expect)
    crash()
    return found


def check_recovery(disk: MemoryDisk, expect: Expectations, what: str) -> None:
    """Check that the WAL recovers to an allowed state, and that new appends survive another crash."""
    seen: list[Record] = []
    recovered = open_on(disk, seen)
    found = raws(seen)
    assert found[: len(expect.floor)] == raws(expect.floor), what
    assert found == raws(expect.ceiling)[: len(found)], what
    assert recovered.hard_state in expect.hard_states, what
    assert (recovered.identity.may_vote, recovered.identity.set_aside) in expect.identities, what
    assert not [name for name in disk.contents() if name.endswith(".tmp")], what
    log = recovered.log
    expected = [(record.last_seq, record.checksum) for record in seen]
    assert log.scrub(0, 0, expected)[0] == [], what
    assert log.refill_reserve(), what
    after = chain(2, term=9, after=seen[-1] if seen else None)
    log.save_hard_state(9, "C")
    log.append(after)
    interrupted = disk.after_crash("synced")
    log.close()
    for later in (interrupted, disk.after_crash("synced")):
        again: list[Record] = []
        assert open_on(later, again).cut is None, what
        assert raws(again) == found + raws(after), what


CALLS = list(run_without_faults()[0].calls)


def test_workload_covers_the_intended_operations() -> None:
    _, expect = run_without_faults()
    assert len(expect.floor) == 5
    renames = [what.split() for name, what in CALLS if name == "rename"]
    rolls = [new for old, new in renames if old == f"{new}.tmp" and new.endswith(".log")]
    assert len(rolls) >= 8
    assert len([new for _, new in renames if new == "ballot"]) >= 6
    assert len([new for _, new in renames if new == "reserve"]) >= 3
    assert len([new for _, new in renames if new == "identity"]) >= 4
    assert len([what for name, what in CALLS if name == "truncate"]) >= 4
    assert len([what for name, what in CALLS if name == "unlink"]) >= 3


@pytest.mark.parametrize("model", MODELS)
def test_acknowledged_writes_survive_power_loss_at_any_point(model: str) -> None:
    states = workload_crashes(model)
    for stop_at, (found, expect) in enumerate(states):
        check_recovery(found, expect, f"crash before call {stop_at}, model {model}")
    assert len(states) * len(MODELS) >= 1900


@pytest.mark.parametrize("model", ["kept", "torn_512"])
def test_acknowledged_writes_survive_a_second_crash_during_recovery(model: str) -> None:
    for stop_at, (found, expect) in [*enumerate(workload_crashes(model))][:: size(25, 5)]:
        for again, what in crashes(found.copy(), open_on):
            check_recovery(again, expect, f"crash before call {stop_at}, model {model}; in recovery: {what}")


@pytest.mark.parametrize("number", size([errno.EIO], [errno.EIO, errno.ENOSPC]))
def test_failed_fsync_is_fatal_and_the_next_start_recovers(number: int) -> None:
    """Fail each fsync of the workload in turn, whether it is of a file or a directory."""
    tried = stayed_failed = 0
    for n, (name, what) in enumerate(CALLS):
        if name not in SYNCS:
            continue
        disk = FullDisk()
        expect = Expectations(disk)
        disk.fail_at = {n: OSError(number, "Broken")}
        with pytest.raises(LogError, match="Broken") as failure:
            run_workload(expect)
        where = f"{name} of {what}, call {n}"
        assert not isinstance(failure.value, NoSpaceError), where
        # The WAL is not in the failed state if the fsync failed while it was being opened or closed.
        if expect.log is not None and " failed " in repr(expect.log):
            assert isinstance(failure.value, DiskError), where
            check_stays_failed(disk, expect.log, where)
            stayed_failed += 1
        left = {(found := disk.after_crash(model, n)).state(): (found, model) for model in MODELS}
        for found, model in left.values():  # Most models leave the same state, so each is checked once.
            check_recovery(found, expect, f"{where}, model {model}")
        tried += 1
    assert tried >= 100
    assert stayed_failed >= 80


def check_stays_failed(disk: MemoryDisk, log: WriteAheadLog, where: str) -> None:
    """Check that a failed WAL rejects every further operation without touching the disk."""
    calls = list(disk.calls)
    disk.fail_at = {}
    for op in (
        lambda: log.append(chain(1)),
        lambda: log.truncate(0),
        lambda: log.save_hard_state(99, None),
        lambda: log.save_identity(log.identity),
        lambda: log.truncate_diverged(0, "why"),
        lambda: log.repair(RecordEnd(), 0, b""),
        log.release_reserve,
        log.refill_reserve,
    ):
        with pytest.raises(DiskError, match="Broken"):
            op()
    log.close()
    assert disk.calls == calls, where


@pytest.mark.parametrize("part", size([0.6], [0.0, 0.6]))
def test_operation_that_fails_with_enospc_can_be_retried(part: float) -> None:
    tried = 0
    for n, (name, what) in enumerate(CALLS):
        if name not in NEED_SPACE or n < FIRST_CALL_AFTER_OPEN:
            continue
        disk = FullDisk()
        expect = Expectations(disk, retries_when_full=True)
        disk.fail_at, disk.part_written = {n: OSError(errno.ENOSPC, "No room")}, part
        if n in ROLLBACK_CALLS:
            with pytest.raises(DiskError, match="Could not complete or roll back"):
                run_workload(expect)
            continue
        run_workload(expect)
        check_recovery(disk.after_crash("synced"), expect, f"ENOSPC at {name} of {what}, call {n}")
        tried += 1
    assert tried >= 100


ROLLBACK_CALLS = [n for n, (name, what) in enumerate(CALLS) if name == "rename" and ".tmp" not in what][2:4]
"""The calls that roll back a failed truncation. ENOSPC is fatal only for these."""
FIRST_CALL_AFTER_OPEN = next(n for n, (_, what) in enumerate(CALLS) if what == "reserve.tmp")
"""The index of the workload's first call after the new data directory has been initialized."""


def test_clean_restart_writes_nothing() -> None:
    disk, _ = run_without_faults()
    stopped = disk.copy()
    before = stopped.contents()
    open_on(stopped).log.close()
    assert stopped.contents() == before
    assert {name for name, _ in stopped.calls} <= {"fsync", "fsync_dir", "drop_cache"}


def test_recovery_syncs_files_and_drops_the_cache_before_reading() -> None:
    """A failed fsync can leave cached pages that are not on disk. Recovery must flush or drop them before it reads."""
    disk, _ = run_without_faults()
    stopped = disk.copy()
    calls_before_reading: list[tuple[str, str]] = []
    original = stopped.pread
    names: list[str] = []

    def pread(fd: int, count: int, offset: int) -> bytes:
        name = stopped._open[fd][0].name
        if name.endswith(".log") or name in ("mark", "ballot"):
            names.append(name)
            calls_before_reading[:] = calls_before_reading or stopped.calls
        return original(fd, count, offset)

    stopped.pread = pread  # type: ignore[method-assign]
    open_on(stopped).log.close()
    files = set(stopped.listdir(DIRECTORY)) - {"lock", "discarded"}
    assert {"identity", "mark", "ballot"} < files
    assert {what for name, what in calls_before_reading if name == "fsync"} == files
    assert {what for name, what in calls_before_reading if name == "drop_cache"} == files
    assert ("fsync_dir", DIRECTORY.name) in calls_before_reading
    assert {"mark", "ballot"} < set(names)
