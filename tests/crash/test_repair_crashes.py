"""Simulates a power failure before each disk operation of a log repair, under every crash model.

The tests cover filling a gap with records from a peer, recovering from a lost tail or lost metadata, and truncating the
log at a gap whose records were never committed. After any crash, a restart must be able to finish the job without
losing a record that it should keep. A node must never start as a voter while data is missing.
"""

from __future__ import annotations

from contextlib import suppress

import pytest

from kvnode.log.errors import DamageError
from kvnode.log.hard_state import HardState
from kvnode.log.record import Record
from kvnode.log.repair.survey import Outcome
from tests.crash.corruption_cases import CASES
from tests.support.log.memory_disk import MemoryDisk, crashes
from tests.support.log.memory_logs import DIRECTORY, open_memory, raws
from tests.support.log.repairable_log import (
    RECORDS,
    end_of,
    hard_state_of,
    identity_of,
    mark_of,
    missing,
    open_damaged,
    repair_gaps,
    survey_log,
)

TRUNCATION_REASON = "never committed"
GAP_CASES = {name: case for name, case in CASES.items() if case.outcome is Outcome.HEALS}
NON_VOTER_CASES = {name: case for name, case in CASES.items() if case.outcome is Outcome.REJOINS}


def lost_records(disk: MemoryDisk) -> set[int]:
    """Return the last seq of each record that can no longer be read."""
    found = survey_log(disk)
    kept = {seq for run in found.layout.kept for seq in run.last_seqs}
    return {record.last_seq for record in RECORDS} - kept


def recover_and_repair(disk: MemoryDisk) -> list[Record]:
    """Open the log as a node does, repairing and reopening it if it has gaps. Return the replayed records."""
    seen: list[Record] = []
    with suppress(DamageError):
        open_memory(disk, seen=seen).log.close()
        return seen
    repair_gaps(disk)
    seen.clear()
    open_memory(disk, seen=seen).log.close()
    return seen


@pytest.mark.parametrize("name", GAP_CASES)
def test_gap_repair_survives_a_crash_at_any_point(name: str) -> None:
    case = GAP_CASES[name]
    lost = lost_records(case.make())
    is_fully_repaired = case.then is Outcome.STARTS
    count = 0
    for disk, what in crashes(case.make(), repair_gaps):
        assert lost_records(disk) <= lost, what
        seen = recover_and_repair(disk)
        assert raws(seen) == raws(RECORDS[: case.good]), what
        identity = identity_of(disk)
        assert identity.may_vote == is_fully_repaired, what
        assert (identity.set_aside == "") == is_fully_repaired, what
        hard_state = HardState(1, None) if name == "a gap and no hard state" else HardState(3, "B")
        assert hard_state_of(disk) == hard_state, what
        count += 1
    assert count >= 5


def test_interrupted_repair_keeps_its_progress() -> None:
    """A large gap is repaired one segment at a time. Finished segments survive a crash."""
    case = GAP_CASES["two segments are missing"]
    sizes = set()
    for disk, _ in crashes(case.make(), repair_gaps):
        sizes |= {sum(len(missing(gap)) for gap in survey_log(disk).gaps)}
    assert sizes == {11, 5, 0}


@pytest.mark.parametrize("name", NON_VOTER_CASES)
def test_node_with_lost_data_is_a_non_voter_after_a_crash_in_recovery(name: str) -> None:
    case = NON_VOTER_CASES[name]
    for disk, what in crashes(case.make(), open_memory):
        seen: list[Record] = []
        recovered = open_memory(disk, seen=seen)
        assert raws(seen) == raws(RECORDS[: case.good]), what
        assert not recovered.identity.may_vote, what
        assert recovered.identity.set_aside, what
        assert not recovered.is_empty, what
        assert recovered.identity == identity_of(disk), what
        assert recovered.hard_state == hard_state_of(disk), what
        assert recovered.hard_state.term >= (RECORDS[case.good - 1].term if case.good else 0), what
        assert mark_of(disk) == end_of(RECORDS[: case.good]), what
        recovered.log.close()
        assert open_memory(disk).findings == [], what


@pytest.mark.parametrize("name", NON_VOTER_CASES)
def test_node_becomes_a_non_voter_before_recovery_changes_files(name: str) -> None:
    """Safety: Otherwise a crash could leave a directory that looks intact, and the node would vote with lost data."""
    disk = NON_VOTER_CASES[name].make()
    open_memory(disk)
    changes = [call for call in disk.calls if call[0] in ("rename", "truncate", "unlink")]
    assert changes[0] == ("rename", "identity.tmp identity")
    after = disk.calls[disk.calls.index(changes[0]) + 1]
    assert after == ("fsync_dir", DIRECTORY.name)


def removals(disk: MemoryDisk) -> list[int]:
    """Return the indexes of the disk operations that move a segment away or truncate it."""
    return [
        number
        for number, (call, what) in enumerate(disk.calls)
        if call == "truncate" or (call == "rename" and ".tmp" not in what)
    ]


@pytest.mark.parametrize("name", [name for name in NON_VOTER_CASES if "mark" not in name])
def test_marker_is_lowered_durably_before_truncation(name: str) -> None:
    """Safety: The marker must never be ahead of the log, or recovery would report the truncated records as lost."""
    disk = NON_VOTER_CASES[name].make()
    open_memory(disk)
    if removals(disk) and name != "a torn tail and no hard state":
        lowered = disk.calls.index(("rename", "mark.tmp mark"))
        assert disk.calls[lowered + 1] == ("fsync_dir", DIRECTORY.name)
        assert lowered + 1 < removals(disk)[0]


@pytest.mark.parametrize("name", GAP_CASES)
def test_marker_is_lowered_before_truncating_at_a_gap(name: str) -> None:
    disk = GAP_CASES[name].make()
    log = open_damaged(disk)
    log.truncate_at_gap(TRUNCATION_REASON)
    demoted, lowered = (disk.calls.index(("rename", f"{file}.tmp {file}")) for file in ("identity", "mark"))
    assert demoted < lowered < removals(disk)[0]


@pytest.mark.parametrize("name", GAP_CASES)
def test_truncation_at_a_gap_survives_a_crash_at_any_point(name: str) -> None:
    """Wherever the crash occurs, the node ends up as a non-voter with exactly the records before the gap."""
    case = GAP_CASES[name]
    before = survey_log(case.make()).gaps[0].before
    expected = [record for record in RECORDS if record.last_seq <= before.seq]

    def truncate_at_gap(disk: MemoryDisk) -> None:
        log = open_damaged(disk)
        if log.gaps:
            cut = log.truncate_at_gap(TRUNCATION_REASON)
            assert log.identity == identity_of(disk)
            assert (cut.reason, cut.first_seq) == (TRUNCATION_REASON, before.seq + 1)
            assert (log.gaps, log.last_seq) == ([], before.seq)
        log.close()

    for disk, what in crashes(case.make(), truncate_at_gap):
        assert lost_records(disk) <= {record.last_seq for record in RECORDS[len(expected) :]}, what
        with suppress(DamageError):
            recovered = open_memory(disk.copy())
            assert not recovered.identity.may_vote, what
        truncate_at_gap(disk)
        seen: list[Record] = []
        recovered = open_memory(disk, seen=seen)
        assert raws(seen) == raws(expected), what
        assert not recovered.identity.may_vote, what
        assert recovered.identity.set_aside, what
        assert mark_of(disk) == before, what


@pytest.mark.parametrize("name", GAP_CASES)
def test_records_truncated_at_a_gap_are_saved_in_a_copy(name: str) -> None:
    disk = GAP_CASES[name].make()
    log = open_damaged(disk)
    gap = log.gaps[0]
    kept_before = {seq for run in survey_log(disk).layout.kept for seq in run.last_seqs if seq > gap.before.seq}
    copies = log.truncate_at_gap(TRUNCATION_REASON).copies
    data = b"".join(bytes(disk.file(path).data) for path in copies)
    for record in RECORDS:
        assert (record.last_seq not in kept_before) or record.raw in data


def test_log_accepts_appends_after_truncation_at_a_gap() -> None:
    disk = GAP_CASES["a segment in the middle is missing"].make()
    log = open_damaged(disk)
    log.truncate_at_gap(TRUNCATION_REASON)
    log.close()
    wal = open_memory(disk).log
    wal.append(RECORDS[6:])
    wal.close()
    seen: list[Record] = []
    open_memory(disk, seen=seen)
    assert raws(seen) == raws(RECORDS)
