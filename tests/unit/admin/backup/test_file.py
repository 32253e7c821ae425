"""Tests that backup files round-trip, and that corrupt files and other files are rejected."""

from __future__ import annotations

from pathlib import Path

import pytest

from kvnode.admin.history.backup_file import VerifiedBackup, read_backup
from kvnode.admin.history.build import Summary, state_to_write, summarize, write_backup
from kvnode.admin.history.data_dir import scan_directory
from kvnode.log.backup_format import HEAD, is_backup
from kvnode.log.errors import ForeignLogError, LogError
from kvnode.log.record import BadRecord, frame
from kvnode.packing import Packing
from tests.support.log.memory_disk import MemoryDisk
from tests.support.log.memory_logs import DIRECTORY, chain, end_of, make_log, raws

RECORDS = chain(12, entries=3)
FILE = DIRECTORY / "backup"


def made(*, with_log: bool) -> MemoryDisk:
    disk = make_log(RECORDS)
    write_backup(disk, FILE, scan_directory(disk, DIRECTORY, from_oldest=with_log), with_log=with_log)
    return disk


def summary(disk: MemoryDisk) -> Summary:
    return summarize(disk, FILE, FILE)


def test_backups_with_and_without_the_log_have_the_same_state() -> None:
    plain, full = summary(made(with_log=False)), summary(made(with_log=True))
    assert (plain.digest, plain.keys, plain.end) == (full.digest, 36, end_of(RECORDS[-1]))
    assert (plain.log, full.log) == (None, (1, 36))
    assert plain.time_ms == full.time_ms == RECORDS[-1].time_ms


def test_a_backup_returns_the_records_of_its_log() -> None:
    source = read_backup(made(with_log=True), FILE)
    assert raws(list(source.records())) == raws(RECORDS)


def test_a_verified_backup_can_be_read_under_a_new_name() -> None:
    disk, renamed = made(with_log=True), DIRECTORY / "renamed"
    verified = VerifiedBackup(disk, FILE)
    disk.rename(FILE, renamed)
    assert len(list(state_to_write(disk, verified.source(renamed), FILE).entries())) == 36


@pytest.mark.parametrize("step_bytes", [1, 300, 10_000])
def test_reading_can_start_after_any_seq(step_bytes: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvnode.admin.history.backup_file.INDEX_STEP_BYTES", step_bytes)
    disk = made(with_log=True)
    for source in (read_backup(disk, FILE), scan_directory(disk, DIRECTORY)):
        for seq in range(38):
            assert raws(list(source.records_after(seq))) == raws(RECORDS[seq // 3 :])


def test_reading_after_a_seq_skips_the_earlier_records(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvnode.admin.history.backup_file.INDEX_STEP_BYTES", 300)
    disk = made(with_log=True)
    source = read_backup(disk, FILE)
    disk.put(FILE, bytes(disk.file(FILE).data).replace(RECORDS[1].raw, bytes(RECORDS[1].size)))
    assert raws(list(source.records_after(30))) == raws(RECORDS[10:])
    with pytest.raises(BadRecord):
        list(source.records_after(3))


@pytest.mark.parametrize("with_log", [False, True])
def test_every_truncation_and_corrupt_byte_is_detected(with_log: bool) -> None:
    disk = made(with_log=with_log)
    whole = bytes(disk.file(FILE).data)
    for size in range(len(whole)):
        disk.put(FILE, whole[:size])
        with pytest.raises(BadRecord):
            summary(disk)
    for at in range(len(whole)):
        disk.put(FILE, whole[:at] + bytes([whole[at] ^ 0x10]) + whole[at + 1 :])
        with pytest.raises((BadRecord, ForeignLogError)):
            summary(disk)
    disk.put(FILE, whole + b"\0")
    with pytest.raises(BadRecord):
        summary(disk)


def test_a_newer_format_is_not_reported_as_corruption() -> None:
    disk = made(with_log=True)
    later = frame(Packing().pack(["kvnode backup", 2]))[0]
    disk.put(FILE, later + bytes(disk.file(FILE).data)[len(HEAD) :])
    assert is_backup(disk, FILE)
    with pytest.raises(ForeignLogError, match="format version"):
        summary(disk)


@pytest.mark.parametrize("seq", [1, 2, 3, 20, 35, 36])
def test_a_backup_can_be_replayed_to_any_seq(seq: int) -> None:
    disk = made(with_log=True)
    state = state_to_write(disk, read_backup(disk, FILE), FILE, seq)
    assert len(list(state.entries())) == state.end.seq == seq


def test_a_seq_outside_the_backup_is_refused() -> None:
    disk = made(with_log=False)
    with pytest.raises(LogError, match="--with-log"):
        state_to_write(disk, read_backup(disk, FILE), FILE, 5)
    disk = made(with_log=True)
    with pytest.raises(LogError, match="ends at seq 36"):
        state_to_write(disk, read_backup(disk, FILE), FILE, 37)


def test_other_files_are_not_recognized_as_backups() -> None:
    disk = made(with_log=False)
    for data in (b"", b"text", bytes(disk.file(DIRECTORY / "identity").data)):
        disk.put(FILE, data)
        assert not is_backup(disk, FILE)
    assert not is_backup(disk, Path(next(path for path in disk.contents() if path.endswith(".log"))))
