"""Power fails at every call while a checkpoint comes from another member and is installed, and while the front of a log
is forgotten. Whatever is left opens, with all that was acknowledged and with the right to vote."""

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
from tests.crash.damage_maker import identity_of
from tests.crash.log_maker import DIRECTORY, MEMBERS, chain, end_of, make_log, open_memory, raws, segment_paths
from tests.crash.memory_disk import MODELS, MemoryDisk, PowerCut

RECORDS = chain(30)
STATE = [("SET", b"key %02d" % number, b"value") for number in range(20)]
CLUSTER = cluster_id(MEMBERS)


def cover(disk: MemoryDisk, end: RecordEnd) -> Checkpoint:
    return write_checkpoint(disk, DIRECTORY, CLUSTER, end, 1000, STATE)


def voter(disk: MemoryDisk) -> MemoryDisk:
    disk.put(DIRECTORY / "identity", encode_identity(replace(identity_of(disk), may_vote=True)))
    return disk


def fetch(disk: MemoryDisk, giver: MemoryDisk, bytes_max: int = 100) -> None:
    """All that is still missing, as transfer.py does it."""
    seq, offset = find_part(disk, DIRECTORY)
    while True:
        seq, size, data = read_part(giver, DIRECTORY, seq, offset, bytes_max)
        save_piece(disk, DIRECTORY, seq, offset, data)
        offset += len(data)
        if offset == size:
            receive(disk, DIRECTORY, CLUSTER, seq)
            return


def at_every_call(make: Callable[[], MemoryDisk], work: Callable[[MemoryDisk], object]) -> Sequence[tuple[Any, ...]]:
    """(the disk after a crash before each call of `work`, in each model; whether it was done)."""
    found = []
    calls, is_done = 0, False
    while not is_done:
        disk = make()
        disk.calls.clear()
        disk.stop_at = calls
        with suppress(PowerCut):
            work(disk)
            is_done = True
        found += [(disk.after_crash(model, calls), is_done, f"call {calls}, {model}") for model in MODELS]
        calls += 1
    return found


FIRST_SEQS = [int(path.stem) for path in segment_paths(make_log(RECORDS))]
END_AT = next(place for place, record in enumerate(RECORDS, 1) if record.last_seq + 1 == FIRST_SEQS[3])
"""So many records has the checkpoint that comes."""
LOGS: dict[str, tuple[list[Record], bool, bool]] = {
    "an empty one": ([], False, True),
    "one that ends before": (RECORDS[:8], False, True),
    "one that ends there": (RECORDS[:END_AT], False, True),
    "one that goes on": (RECORDS, True, True),
    "one with another term there": ([*RECORDS[:10], *chain(14, term=2, after=RECORDS[9])], False, True),
}
"""Of the member that receives: its records, whether they stay, and whether it keeps its vote."""


@pytest.mark.parametrize("what", LOGS)
def test_a_checkpoint_that_comes_is_installed_or_fetched_on(what: str) -> None:
    records, stays, keeps_vote = LOGS[what]
    giver = make_log(RECORDS)
    end = end_of(RECORDS[END_AT - 1])
    made = cover(giver, end)

    def make() -> MemoryDisk:
        return voter(make_log(records) if records else make_log(RECORDS[:1]))

    def work(disk: MemoryDisk) -> None:
        fetch(disk, giver)
        open_memory(disk).log.close()

    for disk, is_done, where in at_every_call(make, work):
        for _ in range(2):
            seen: list[Record] = []
            recovered = open_memory(disk, seen=seen)
            assert recovered.identity.may_vote == keeps_vote or recovered.checkpoint is None, where
            if recovered.checkpoint is not None:
                break
            assert not is_done, where
            assert raws(seen) == raws(records or RECORDS[:1]), where
            recovered.log.close()
            fetch(disk, giver)
        assert recovered.checkpoint == made, where
        assert recovered.last_seq == (records[-1].last_seq if stays else end.seq), where
        assert recovered.base == end, where
        log = recovered.log
        following = [record for record in RECORDS if record.first_seq > recovered.last_seq]
        log.append(following)
        log.close()
        again = open_memory(disk.after_crash("synced"))
        assert (again.last_seq, again.cut) == (max(RECORDS[-1].last_seq, recovered.last_seq), None), where


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EIO])
def test_a_call_that_fails_while_one_comes_is_no_loss(number: int) -> None:
    giver = make_log(RECORDS)
    made = cover(giver, end_of(RECORDS[END_AT - 1]))
    for failing in itertools.count():
        disk = voter(make_log(RECORDS[:8]))
        disk.calls.clear()
        disk.fail_at = {failing: OSError(number, os.strerror(number))}
        with suppress(OSError):
            fetch(disk, giver)
            break
        recovered = open_memory(disk)
        if recovered.checkpoint is None:
            assert recovered.last_seq == RECORDS[7].last_seq
            recovered.log.close()
            fetch(disk, giver)
            recovered = open_memory(disk)
        assert (recovered.checkpoint, recovered.identity.may_vote) == (made, True)
    assert failing > 5


def test_one_that_came_and_can_not_be_read_is_fetched_again() -> None:
    giver = make_log(RECORDS)
    made = cover(giver, end_of(RECORDS[END_AT - 1]))
    disk = voter(make_log(RECORDS[:8]))
    fetch(disk, giver)
    disk.file(checkpoint_path(DIRECTORY, made.end.seq, RECEIVED)).unreadable.add(60)
    recovered = open_memory(disk)
    assert (recovered.checkpoint, recovered.last_seq) == (None, RECORDS[7].last_seq)
    recovered.log.close()
    fetch(disk, giver)
    assert open_memory(disk).checkpoint == made


def test_a_log_that_has_another_record_there_is_damaged() -> None:
    """It may hold what was acknowledged, and is not dropped."""
    giver = make_log(RECORDS)
    first_seq = int(segment_paths(giver)[3].stem)
    cover(giver, end_of(next(record for record in RECORDS if record.last_seq + 1 == first_seq)))
    disk = make_log([*RECORDS[:10], *chain(20, after=RECORDS[9], value=b"o")])
    before = segment_paths(disk)
    fetch(disk, giver)
    with pytest.raises(DamageError, match="does not continue"):
        open_memory(disk)
    assert segment_paths(disk) == before


def test_what_a_checkpoint_covers_goes_segment_by_segment() -> None:
    stopped = make_log(RECORDS)
    first_seqs = [int(path.stem) for path in segment_paths(stopped)]
    for first_seq in first_seqs[2:5]:
        cover(stopped, end_of(next(record for record in RECORDS if record.last_seq + 1 == first_seq)))

    def work(disk: MemoryDisk) -> None:
        log = open_memory(disk).log
        while log.read_history():
            pass
        log.compact([first_seq - 1 for first_seq in first_seqs[2:5]], 0)

    gone = set()
    for disk, is_done, where in at_every_call(lambda: voter(stopped.copy()), work):
        recovered = open_memory(disk)
        assert (recovered.last_seq, recovered.findings) == (RECORDS[-1].last_seq, []), where
        log = recovered.log
        while log.read_history():
            pass
        assert log.base.seq + 1 in first_seqs[:4], where
        gone.add(log.base.seq)
        assert log.base.seq + 1 == first_seqs[3] or not is_done, where
        assert disk.kind(checkpoint_path(DIRECTORY, first_seqs[4] - 1)) == "file", where
    assert gone == {first_seq - 1 for first_seq in first_seqs[:4]}


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EIO])
@pytest.mark.parametrize("what", LOGS)
def test_a_call_that_fails_while_one_is_installed_or_the_front_goes_is_no_loss(what: str, number: int) -> None:
    records, stays, _ = LOGS[what]
    giver = make_log(RECORDS)
    made = cover(giver, end_of(RECORDS[END_AT - 1]))
    stopped = voter(make_log(records or RECORDS[:1]))
    fetch(stopped, giver)
    for failing in itertools.count():
        disk = stopped.copy()
        disk.fail_at = {failing: OSError(number, os.strerror(number))}
        with suppress(LogError):
            open_memory(disk).log.compact([made.end.seq], 0, 1 << 30)
        for left in disk.copy(), disk.after_crash("synced"):
            recovered = open_memory(left)
            assert (recovered.checkpoint, recovered.identity.may_vote) == (made, True), failing
            assert recovered.last_seq == (records[-1].last_seq if stays else made.end.seq), failing
        if len(disk.calls) <= failing:
            break
    assert failing > 5
    assert int(segment_paths(disk)[0].stem) == made.end.seq + 1
