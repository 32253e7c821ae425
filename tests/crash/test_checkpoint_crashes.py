"""Simulates a power failure or I/O error at each disk operation of checkpoint transfer, installation and compaction.

After any of these faults the log must open, no acknowledged write may be lost, and the node must still be a voter.
"""

from __future__ import annotations

import errno
import itertools
import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

import pytest

from kvnode.log.checkpoint import RECEIVED, Checkpoint, checkpoint_path, read_part, write_checkpoint
from kvnode.log.errors import DamageError, LogError
from kvnode.log.identity import cluster_id, encode_identity
from kvnode.log.incoming import find_part, receive, save_piece
from kvnode.log.mark import RecordEnd
from kvnode.log.record import Record
from tests.support.forms import size
from tests.support.log.memory_disk import MODELS, MemoryDisk, PowerFailure
from tests.support.log.memory_logs import DIRECTORY, MEMBERS, chain, end_of, make_log, open_memory, raws, segment_paths
from tests.support.log.repairable_log import identity_of

RECORDS = chain(30)
STATE = [("SET", b"key %02d" % number, b"value") for number in range(20)]
CLUSTER = cluster_id(MEMBERS)


def add_checkpoint(disk: MemoryDisk, end: RecordEnd) -> Checkpoint:
    """Write a checkpoint that covers the log up to `end`."""
    return write_checkpoint(disk, DIRECTORY, CLUSTER, end, 1000, STATE)


def voter(disk: MemoryDisk) -> MemoryDisk:
    disk.put(DIRECTORY / "identity", encode_identity(replace(identity_of(disk), may_vote=True)))
    return disk


def fetch(disk: MemoryDisk, peer: MemoryDisk, bytes_max: int = 100) -> None:
    """Fetch the peer's checkpoint, resuming a partial download as kvnode/node/repair/transfer.py does."""
    seq, offset = find_part(disk, DIRECTORY)
    while True:
        seq, size, data = read_part(peer, DIRECTORY, seq, offset, bytes_max)
        save_piece(disk, DIRECTORY, seq, offset, data)
        offset += len(data)
        if offset == size:
            receive(disk, DIRECTORY, CLUSTER, seq)
            return


def crash_at_every_call(
    make: Callable[[], MemoryDisk], work: Callable[[MemoryDisk], object]
) -> Sequence[tuple[Any, ...]]:
    """Crash `work` before each of its disk operations and after the last one, under every crash model.

    Return (disk after the crash, whether `work` had finished, description) for each crash.
    """
    found = []
    calls, is_done = 0, False
    while not is_done:
        disk = make()
        disk.calls.clear()
        disk.stop_at = calls
        with suppress(PowerFailure):
            work(disk)
            is_done = True
        found += [(disk.after_crash(model, calls), is_done, f"call {calls}, {model}") for model in MODELS]
        calls += 1
    return found


FIRST_SEQS = [int(path.stem) for path in segment_paths(make_log(RECORDS))]
CHECKPOINT_RECORDS = next(count for count, record in enumerate(RECORDS, 1) if record.last_seq + 1 == FIRST_SEQS[3])
"""The number of records that the fetched checkpoint covers."""
LOCAL_LOGS: dict[str, tuple[list[Record], bool, bool]] = {
    "almost empty": ([], False, True),
    "ends before the checkpoint": (RECORDS[:8], False, True),
    "ends at the checkpoint": (RECORDS[:CHECKPOINT_RECORDS], False, True),
    "continues after the checkpoint": (RECORDS, True, True),
    "has another term at the checkpoint": ([*RECORDS[:10], *chain(14, term=2, after=RECORDS[9])], False, True),
}
"""The receiving node's records, whether it keeps them after the installation, and whether it remains a voter."""


@pytest.mark.parametrize("local_log", size([*LOCAL_LOGS][::2], LOCAL_LOGS))
def test_checkpoint_transfer_completes_or_resumes_after_a_crash(local_log: str) -> None:
    records, keeps_log, keeps_vote = LOCAL_LOGS[local_log]
    peer = make_log(RECORDS)
    end = end_of(RECORDS[CHECKPOINT_RECORDS - 1])
    checkpoint = add_checkpoint(peer, end)

    def make() -> MemoryDisk:
        return voter(make_log(records) if records else make_log(RECORDS[:1]))

    def work(disk: MemoryDisk) -> None:
        fetch(disk, peer)
        open_memory(disk).log.close()

    for disk, is_done, where in crash_at_every_call(make, work):
        for _ in range(2):
            seen: list[Record] = []
            recovered = open_memory(disk, seen=seen)
            assert recovered.identity.may_vote == keeps_vote or recovered.checkpoint is None, where
            if recovered.checkpoint is not None:
                break
            assert not is_done, where
            assert raws(seen) == raws(records or RECORDS[:1]), where
            recovered.log.close()
            fetch(disk, peer)
        assert recovered.checkpoint == checkpoint, where
        assert recovered.last_seq == (records[-1].last_seq if keeps_log else end.seq), where
        assert recovered.base == end, where
        log = recovered.log
        following = [record for record in RECORDS if record.first_seq > recovered.last_seq]
        log.append(following)
        log.close()
        again = open_memory(disk.after_crash("synced"))
        assert (again.last_seq, again.cut) == (max(RECORDS[-1].last_seq, recovered.last_seq), None), where


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EIO])
def test_io_error_during_checkpoint_transfer_loses_nothing(number: int) -> None:
    peer = make_log(RECORDS)
    checkpoint = add_checkpoint(peer, end_of(RECORDS[CHECKPOINT_RECORDS - 1]))
    for failing in itertools.count():
        disk = voter(make_log(RECORDS[:8]))
        disk.calls.clear()
        disk.fail_at = {failing: OSError(number, os.strerror(number))}
        with suppress(OSError):
            fetch(disk, peer)
            break
        recovered = open_memory(disk)
        if recovered.checkpoint is None:
            assert recovered.last_seq == RECORDS[7].last_seq
            recovered.log.close()
            fetch(disk, peer)
            recovered = open_memory(disk)
        assert (recovered.checkpoint, recovered.identity.may_vote) == (checkpoint, True)
    assert failing > 5


def test_unreadable_received_checkpoint_is_fetched_again() -> None:
    peer = make_log(RECORDS)
    checkpoint = add_checkpoint(peer, end_of(RECORDS[CHECKPOINT_RECORDS - 1]))
    disk = voter(make_log(RECORDS[:8]))
    fetch(disk, peer)
    disk.file(checkpoint_path(DIRECTORY, checkpoint.end.seq, RECEIVED)).unreadable.add(60)
    recovered = open_memory(disk)
    assert (recovered.checkpoint, recovered.last_seq) == (None, RECORDS[7].last_seq)
    recovered.log.close()
    fetch(disk, peer)
    assert open_memory(disk).checkpoint == checkpoint


def test_log_that_conflicts_with_a_received_checkpoint_is_reported_and_kept() -> None:
    """The log has the checkpoint's term at the checkpoint's seq, but a different checksum.

    It may hold acknowledged writes, so it must not be deleted.
    """
    peer = make_log(RECORDS)
    first_seq = int(segment_paths(peer)[3].stem)
    add_checkpoint(peer, end_of(next(record for record in RECORDS if record.last_seq + 1 == first_seq)))
    disk = make_log([*RECORDS[:10], *chain(20, after=RECORDS[9], value=b"o")])
    before = segment_paths(disk)
    fetch(disk, peer)
    with pytest.raises(DamageError, match="does not chain"):
        open_memory(disk)
    assert segment_paths(disk) == before


def test_crash_during_compaction_leaves_no_gap() -> None:
    stopped = make_log(RECORDS)
    first_seqs = [int(path.stem) for path in segment_paths(stopped)]
    for first_seq in first_seqs[2:5]:
        add_checkpoint(stopped, end_of(next(record for record in RECORDS if record.last_seq + 1 == first_seq)))

    def work(disk: MemoryDisk) -> None:
        log = open_memory(disk).log
        while log.read_history():
            pass
        log.compact([first_seq - 1 for first_seq in first_seqs[2:5]], 0)

    base_seqs = set()
    for disk, is_done, where in crash_at_every_call(lambda: voter(stopped.copy()), work):
        recovered = open_memory(disk)
        assert (recovered.last_seq, recovered.findings) == (RECORDS[-1].last_seq, []), where
        log = recovered.log
        while log.read_history():
            pass
        assert log.base.seq + 1 in first_seqs[:4], where
        base_seqs.add(log.base.seq)
        assert log.base.seq + 1 == first_seqs[3] or not is_done, where
        assert disk.kind(checkpoint_path(DIRECTORY, first_seqs[4] - 1)) == "file", where
    assert base_seqs == {first_seq - 1 for first_seq in first_seqs[:4]}


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EIO])
@pytest.mark.parametrize("local_log", LOCAL_LOGS)
def test_io_error_during_installation_or_compaction_loses_nothing(local_log: str, number: int) -> None:
    records, keeps_log, _ = LOCAL_LOGS[local_log]
    peer = make_log(RECORDS)
    checkpoint = add_checkpoint(peer, end_of(RECORDS[CHECKPOINT_RECORDS - 1]))
    stopped = voter(make_log(records or RECORDS[:1]))
    fetch(stopped, peer)
    for failing in itertools.count():
        disk = stopped.copy()
        disk.fail_at = {failing: OSError(number, os.strerror(number))}
        with suppress(LogError):
            open_memory(disk).log.compact([checkpoint.end.seq], 0, 1 << 30)
        for left in disk.copy(), disk.after_crash("synced"):
            recovered = open_memory(left)
            assert (recovered.checkpoint, recovered.identity.may_vote) == (checkpoint, True), failing
            assert recovered.last_seq == (records[-1].last_seq if keeps_log else checkpoint.end.seq), failing
        if len(disk.calls) <= failing:
            break
    assert failing > 5
    assert int(segment_paths(disk)[0].stem) == checkpoint.end.seq + 1
