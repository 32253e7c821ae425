"""Tests that compaction frees large files in steps, between appends, and harms neither the log nor other readers."""

import errno
import sys
from contextlib import suppress

import pytest

from kvnode.log import trash
from kvnode.log.checkpoint import write_checkpoint
from kvnode.log.files import REAL
from kvnode.log.identity import cluster_id
from kvnode.node.disk_ops import AppendRecords, CompactLog
from kvnode.runtime.disk.log_writer import TRASH_S, LogWriter
from tests.support.log.memory_disk import MODELS, PowerFailure
from tests.support.log.memory_logs import DIRECTORY, MEMBERS, chain, end_of, make_log, open_memory, segment_paths

STEP_BYTES = 100
RECORDS = chain(60)


@pytest.fixture(autouse=True)
def _small_steps(monkeypatch):
    monkeypatch.setattr(trash, "STEP_BYTES", STEP_BYTES)


class Rig:
    """A writer whose log has 30 records and three checkpoints."""

    def __init__(self):
        self.disk = make_log(RECORDS[:30])
        first_seqs = [int(path.stem) for path in segment_paths(self.disk)][2:5]
        ends = [end_of(record) for record in RECORDS if record.last_seq + 1 in first_seqs]
        for end in ends:
            write_checkpoint(self.disk, DIRECTORY, cluster_id(MEMBERS), end, 0, [("SET", b"k", bytes(200))])
        self.seqs = [end.seq for end in ends]
        self.now_s = 0.0
        self.writer = LogWriter(open_memory(self.disk).log, lambda events: None, lambda: self.now_s)

    def compact(self, *, is_full=False):
        self.writer.perform([CompactLog(self.seqs, 0, [], is_full, is_full)])


def trash_bytes(disk):
    return sum(len(data) for path, data in disk.contents().items() if path.endswith(".tmp"))


@pytest.mark.parametrize("is_busy", [False, True])
def test_the_writer_frees_one_step_at_a_time(is_busy):
    rig, later = Rig(), iter(RECORDS[30:])
    rig.compact()
    assert int(segment_paths(rig.disk)[0].stem) == rig.seqs[1] + 1
    assert trash_bytes(rig.disk) > 5 * STEP_BYTES
    while before := trash_bytes(rig.disk):
        assert rig.writer.pause_s == TRASH_S
        rig.now_s += TRASH_S
        if is_busy:
            rig.writer.perform([AppendRecords([next(later)])])
        else:
            rig.writer.pause()
        assert 0 < before - trash_bytes(rig.disk) <= STEP_BYTES
    assert rig.writer.pause_s != TRASH_S


def test_a_full_disk_gets_its_space_at_once():
    rig = Rig()
    rig.compact(is_full=True)
    assert int(segment_paths(rig.disk)[0].stem) == rig.seqs[2] + 1
    assert trash_bytes(rig.disk) == 0


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EXDEV])
def test_a_file_that_cannot_be_moved_is_deleted_at_once(number):
    rig = Rig()
    at = len(rig.disk.calls)
    rig.disk.fail_at[at] = OSError(number, "refused")
    rig.compact()
    assert [operation for operation, _ in rig.disk.calls[at : at + 2]] == ["rename", "unlink"]


def test_a_crash_at_any_step_leaves_an_intact_log_and_no_trash():
    for step in range(100):
        rig, is_done = Rig(), False
        rig.disk.stop_at = len(rig.disk.calls) + step
        with suppress(PowerFailure):
            rig.compact()
            while trash_bytes(rig.disk):
                rig.writer.pause()
            is_done = True
        for model in MODELS:
            disk = rig.disk.after_crash(model)
            recovered = open_memory(disk)
            while recovered.log.read_history():
                pass
            assert (recovered.last_seq, recovered.findings, trash_bytes(disk)) == (RECORDS[29].last_seq, [], 0)
            assert recovered.log.base.seq <= rig.seqs[1]
        if is_done:
            break
    assert is_done


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells whether a file is open")
def test_a_real_file_shrinks_in_steps(tmp_path):
    path = tmp_path / "file"
    path.write_bytes(bytes(250))
    assert [trash.delete_some(REAL, path) and path.stat().st_size for _ in range(4)] == [150, 50, False, False]
    assert not path.exists()


def test_a_reader_and_a_hard_link_keep_all_data(tmp_path):
    opened, linked, link = (tmp_path / name for name in ("opened", "linked", "link"))
    opened.write_bytes(bytes(250))
    linked.write_bytes(bytes(250))
    link.hardlink_to(linked)
    with opened.open("rb") as reader:
        assert not trash.delete_some(REAL, opened)
        assert not trash.delete_some(REAL, linked)
        assert reader.read() == link.read_bytes() == bytes(250)
    assert list(tmp_path.iterdir()) == [link]
