"""Tests the WAL on a real 2 MiB file system that fills up."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvnode.log.errors import NoSpaceError
from kvnode.log.identity import cluster_id
from kvnode.log.record import Record, encode
from kvnode.log.recovery import Recovered, open_log
from kvnode.log.wal import LogOptions, WriteAheadLog
from tests.support.log.memory_logs import MEMBERS, raws

pytestmark = pytest.mark.system

DISK_BYTES = 2 * 1024 * 1024
RESERVE_BYTES = 256 * 1024


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    if os.geteuid() != 0:
        pytest.skip("only root can mount")
    place = tmp_path / "small"
    place.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", str(place)]
    if subprocess.run(mount, capture_output=True, check=False).returncode:
        pytest.skip("this root may not mount")
    try:
        yield place
    finally:
        # Unmount lazily, because a failed test leaves its log open.
        subprocess.run(["umount", "--lazy", str(place)], check=True)


def open_on(place: Path, seen: list[Record] | None = None) -> Recovered:
    return open_log(
        place / "A",
        cluster_id=cluster_id(MEMBERS),
        node_id="A",
        members=MEMBERS,
        options=LogOptions(segment_bytes=300_000, reserve_bytes=RESERVE_BYTES),
        on_record=None if seen is None else seen.append,
    )


def sizes(place: Path) -> dict[str, int]:
    return {path.name: path.stat().st_size for path in (place / "A").iterdir() if path.name != "lock"}


def fill_with_ballast(place: Path) -> Path:
    """Fill the file system completely, so that not even the hard state fits."""
    ballast = place / "ballast"
    free = os.statvfs(place).f_bavail * os.statvfs(place).f_frsize
    ballast.write_bytes(bytes(free))
    assert os.statvfs(place).f_bavail == 0
    return ballast


class DiskFiller:
    """Appends records until the disk is full. `records` holds the acknowledged ones."""

    def __init__(self, place: Path, value_bytes: int) -> None:
        self.place = place
        self.value_bytes = value_bytes
        self.records: list[Record] = []

    def fill_up(self, log: WriteAheadLog, batch: int = 10) -> int:
        """Append `batch` records at a time, and return the number of successful appends."""
        appends = 0
        while True:
            more: list[Record] = []
            for _ in range(batch):
                seq, checksum = log.last_seq + 1 + len(more), more[-1].checksum if more else log.last_checksum
                value = os.urandom(self.value_bytes)
                more.append(encode(checksum, seq, log.hard_state.term, 1, seq - 1, [["SET", b"key", value]]))
            before = sizes(self.place)
            try:
                log.append(more)
            except NoSpaceError:
                after = sizes(self.place)
                assert {name: after[name] for name in before} == before, "no partial record remains"
                assert set(after) - set(before) <= {f"{log.last_seq + 1:020d}.log"}, "only an empty segment may appear"
                return appends
            self.records += more
            appends += 1


@pytest.mark.parametrize("value_bytes", [100, 5_000, 70_000])
def test_acknowledged_records_survive_a_full_file_system(small_disk: Path, value_bytes: int) -> None:
    log = open_on(small_disk).log
    log.save_hard_state(1, "A")
    assert log.refill_reserve()
    filler = DiskFiller(small_disk, value_bytes)
    assert filler.fill_up(log) > 0
    ballast = fill_with_ballast(small_disk)
    for term in (2, 3):
        with pytest.raises(NoSpaceError, match="ballot"):
            log.save_hard_state(term, None)
        assert log.release_reserve()
        log.save_hard_state(term, "B")
        assert log.refill_reserve(), "the new hard state frees the space of the old one"
    ballast.unlink()
    filler.fill_up(log, batch=1)
    fill_with_ballast(small_disk)
    assert log.release_reserve()
    assert filler.fill_up(log, batch=1) > 0
    assert not log.refill_reserve()
    assert not list((small_disk / "A").glob("reserve*"))
    ballast.unlink()
    filler.fill_up(log)
    acknowledged = list(filler.records)
    subprocess.run(["mount", "-o", f"remount,size={2 * DISK_BYTES}", str(small_disk)], check=True)
    assert log.refill_reserve()
    assert filler.fill_up(log) > 0
    assert len(filler.records) > len(acknowledged)
    log.close()
    seen: list[Record] = []
    again = open_on(small_disk, seen)
    assert again.cut is None
    assert raws(seen) == raws(filler.records)
    assert (again.hard_state.term, again.hard_state.vote) == (3, "B")
    again.log.close()


def test_truncation_without_space_for_its_copy_changes_nothing(small_disk: Path) -> None:
    log = open_on(small_disk).log
    log.save_hard_state(1, "A")
    record = encode(0, 1, 1, 1, 0, [["SET", b"key", os.urandom(1000)]])
    large = encode(record.checksum, 2, 1, 1, 1, [["SET", b"key", os.urandom(250_000)]])
    log.append([record, large])
    free = os.statvfs(small_disk).f_bavail * os.statvfs(small_disk).f_frsize
    (small_disk / "other").write_bytes(bytes(free - 100_000))
    before = sizes(small_disk)
    for _ in range(3):
        with pytest.raises(NoSpaceError):
            log.truncate(1)
        assert sizes(small_disk) == before
        assert list((small_disk / "A" / "discarded").iterdir()) == []
        assert log.read(1, 1) == (large.raw, 2)
    (small_disk / "other").unlink()
    assert log.truncate(1) is not None
    log.close()
    seen: list[Record] = []
    open_on(small_disk, seen).log.close()
    assert raws(seen) == [record.raw]
