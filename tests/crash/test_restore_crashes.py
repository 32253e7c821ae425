"""Simulates a power failure before each disk operation of `kvnode restore`, and a disk that fills up during it.

A node must never start from a partially restored data directory, and an interrupted restore must succeed when it is run
again.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

import pytest

from kvnode.admin.history.bootstrap import create_member
from kvnode.admin.history.build import Summary, write_initial_checkpoint
from kvnode.admin.history.data_dir import scan_directory
from kvnode.log.errors import LogError
from kvnode.log.identity import Identity, cluster_id
from kvnode.log.record import SEQ_MAX
from kvnode.log.recovery import Recovered, open_log
from tests.support.log.memory_disk import MODELS, MemoryDisk, PowerFailure
from tests.support.log.memory_logs import DIRECTORY, MEMBERS, chain, end_of, make_log

NEW = Identity(cluster_id(MEMBERS, "new"), "B", MEMBERS, may_vote=False)
RECORDS = chain(10)
SOURCE = scan_directory(make_log(RECORDS), DIRECTORY)


def restore(disk: MemoryDisk) -> Summary:
    return create_member(
        disk, DIRECTORY, NEW, lambda: write_initial_checkpoint(disk, DIRECTORY, NEW.cluster_id, SOURCE, SEQ_MAX)
    )


def start(disk: MemoryDisk, seen: list[tuple[object, ...]]) -> Recovered:
    return open_log(
        DIRECTORY,
        cluster_id=NEW.cluster_id,
        node_id="B",
        members=MEMBERS,
        files=disk,
        begin_state=lambda seq: seen.extend,
    )


def check_restored(disk: MemoryDisk, where: str) -> bool:
    """Open the directory and return whether the restore is complete.

    If it is incomplete, the node must either refuse to start or start as an empty non-voter.
    """
    seen: list[tuple[object, ...]] = []
    try:
        found = start(disk, seen)
    except LogError as error:
        reason = str(error)
    else:
        reason = ""
    if reason:
        assert "restore.unfinished" in reason, where
        return False
    found.log.close()
    if found.is_new:
        assert (found.last_seq, found.identity.may_vote) == (0, False), where
        return False
    assert (found.last_seq, found.last_checksum, found.findings) == (20, RECORDS[-1].checksum, []), where
    assert replace(found.identity, origin="") == NEW, where
    assert found.identity.origin.startswith(f"seq {SOURCE.end.seq} "), where
    assert seen == sorted(("SET", b"key %d" % seq, b"v") for seq in range(1, 21)), where
    return True


def test_restore_is_atomic_across_a_crash() -> None:
    calls, is_done = 0, False
    while not is_done:
        disk = MemoryDisk()
        disk.stop_at = calls
        with suppress(PowerFailure):
            assert restore(disk).end == end_of(RECORDS[-1])
            is_done = True
        for model in MODELS:
            where = f"call {calls}, {model}"
            is_complete = check_restored(disk.after_crash(model, calls), where)
            assert is_complete or not is_done, where
            again = disk.after_crash(model, calls)
            if is_complete:
                with pytest.raises(LogError, match="is not empty"):
                    restore(again)
            else:
                restore(again)
                assert check_restored(again, where), where
        calls += 1
    assert calls > 20


def test_restore_on_a_full_disk_leaves_no_files() -> None:
    complete = MemoryDisk()
    restore(complete)
    for capacity in range(0, complete.bytes_used, 97):
        disk = MemoryDisk()
        disk.capacity = capacity
        with pytest.raises(OSError, match="No space left"):
            restore(disk)
        assert disk.contents() == {}
        disk.capacity = None
        restore(disk)
        assert check_restored(disk, f"after {capacity} bytes")
