"""Power fails at every call of every mending, in every model: the next starts get to the end, and nothing good is lost.

A node never starts with the right to vote while something is missing.
"""

from __future__ import annotations

from contextlib import suppress

import pytest

from kvnode.log.errors import DamageError
from kvnode.log.hard_state import HardState
from kvnode.log.record import Record
from kvnode.log.repair.survey import Outcome
from tests.crash.damage_maker import (
    RECORDS,
    end_of,
    hard_state_of,
    heal,
    identity_of,
    look,
    mark_of,
    missing,
    open_damaged,
)
from tests.crash.damages import DAMAGES
from tests.crash.log_maker import DIRECTORY, open_memory, raws
from tests.crash.memory_disk import MemoryDisk, crashes

GIVEN_UP = "never committed"
HOLES = {name: case for name, case in DAMAGES.items() if case.outcome is Outcome.HEALS}
NEEDS_A_LEADER = {name: case for name, case in DAMAGES.items() if case.outcome is Outcome.REJOINS}


def lost_records(disk: MemoryDisk) -> set[int]:
    """By their last seq: those that cannot be read any more."""
    found = look(disk)
    kept = {seq for run in found.picture.kept for seq in run.last_seqs}
    return {record.last_seq for record in RECORDS} - kept


def open_to_the_end(disk: MemoryDisk) -> list[Record]:
    """Start, heal, and start again, as a node does; what is read in the end."""
    seen: list[Record] = []
    with suppress(DamageError):
        open_memory(disk, seen=seen).log.close()
        return seen
    heal(disk)
    seen.clear()
    open_memory(disk, seen=seen).log.close()
    return seen


@pytest.mark.parametrize("name", HOLES)
def test_healing_is_interrupted(name: str) -> None:
    case = HOLES[name]
    lost = lost_records(case.make())
    is_all = case.then is Outcome.STARTS
    count = 0
    for disk, what in crashes(case.make(), heal):
        assert lost_records(disk) <= lost, what
        seen = open_to_the_end(disk)
        assert raws(seen) == raws(RECORDS[: case.good]), what
        identity = identity_of(disk)
        assert identity.may_vote == is_all, what
        assert (identity.set_aside == "") == is_all, what
        assert hard_state_of(disk) == (HardState(1, None) if name == "a hole and no ballot" else HardState(3, "B")), (
            what
        )
        count += 1
    assert count >= 5


def test_each_step_of_healing_makes_the_hole_smaller() -> None:
    """A large hole is written as several segments, and the first ones stay when the last was not swapped in."""
    case = HOLES["two segments are missing"]
    sizes = set()
    for disk, _ in crashes(case.make(), heal):
        sizes |= {sum(len(missing(hole)) for hole in look(disk).holes)}
    assert sizes == {11, 5, 0}


@pytest.mark.parametrize("name", NEEDS_A_LEADER)
def test_mending_what_needs_a_leader_is_interrupted(name: str) -> None:
    case = NEEDS_A_LEADER[name]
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


@pytest.mark.parametrize("name", NEEDS_A_LEADER)
def test_the_right_to_vote_goes_before_anything_is_mended(name: str) -> None:
    """Safety: Else a crash in between leaves a directory that looks good, and votes."""
    disk = NEEDS_A_LEADER[name].make()
    open_memory(disk)
    changes = [call for call in disk.calls if call[0] in ("rename", "truncate", "unlink")]
    assert changes[0] == ("rename", "identity.tmp identity")
    after = disk.calls[disk.calls.index(changes[0]) + 1]
    assert after == ("fsync_dir", DIRECTORY.name)


def removals(disk: MemoryDisk) -> list[int]:
    """The calls that take something of the log away: segments moved, or cut."""
    return [
        number
        for number, (call, what) in enumerate(disk.calls)
        if call == "truncate" or (call == "rename" and ".tmp" not in what)
    ]


@pytest.mark.parametrize("name", [name for name in NEEDS_A_LEADER if "mark" not in name])
def test_the_mark_is_lowered_durably_before_anything_is_cut(name: str) -> None:
    """Safety: What it says to be durable is there, at any moment."""
    disk = NEEDS_A_LEADER[name].make()
    open_memory(disk)
    if removals(disk) and name != "a torn tail and no ballot":
        lowered = disk.calls.index(("rename", "mark.tmp mark"))
        assert disk.calls[lowered + 1] == ("fsync_dir", DIRECTORY.name)
        assert lowered + 1 < removals(disk)[0]


@pytest.mark.parametrize("name", HOLES)
def test_the_mark_is_lowered_durably_before_anything_is_given_up(name: str) -> None:
    disk = HOLES[name].make()
    log = open_damaged(disk)
    log.give_up(GIVEN_UP)
    kept, lowered = (disk.calls.index(("rename", f"{note}.tmp {note}")) for note in ("identity", "mark"))
    assert kept < lowered < removals(disk)[0]


@pytest.mark.parametrize("name", HOLES)
def test_giving_up_is_interrupted(name: str) -> None:
    """Whatever happens in between, the node ends with what is before the hole, and without the right to vote."""
    case = HOLES[name]
    before = look(case.make()).holes[0].before
    expected = [record for record in RECORDS if record.last_seq <= before.seq]

    def give_up(disk: MemoryDisk) -> None:
        log = open_damaged(disk)
        if log.holes:
            cut = log.give_up(GIVEN_UP)
            assert log.identity == identity_of(disk)
            assert (cut.reason, cut.first_seq) == (GIVEN_UP, before.seq + 1)
            assert (log.holes, log.last_seq) == ([], before.seq)
        log.close()

    for disk, what in crashes(case.make(), give_up):
        assert lost_records(disk) <= {record.last_seq for record in RECORDS[len(expected) :]}, what
        with suppress(DamageError):
            recovered = open_memory(disk.copy())
            assert not recovered.identity.may_vote, what
        give_up(disk)
        seen: list[Record] = []
        recovered = open_memory(disk, seen=seen)
        assert raws(seen) == raws(expected), what
        assert not recovered.identity.may_vote, what
        assert recovered.identity.set_aside, what
        assert mark_of(disk) == before, what


@pytest.mark.parametrize("name", HOLES)
def test_what_is_given_up_is_kept_aside(name: str) -> None:
    disk = HOLES[name].make()
    log = open_damaged(disk)
    hole = log.holes[0]
    kept_before = {seq for run in look(disk).picture.kept for seq in run.last_seqs if seq > hole.before.seq}
    copies = log.give_up(GIVEN_UP).copies
    data = b"".join(bytes(disk.file(path).data) for path in copies)
    for record in RECORDS:
        assert (record.last_seq not in kept_before) or record.raw in data


def test_a_log_that_is_given_up_can_be_gone_on_with() -> None:
    disk = HOLES["a segment in the middle is missing"].make()
    log = open_damaged(disk)
    log.give_up(GIVEN_UP)
    log.close()
    wal = open_memory(disk).log
    wal.append(RECORDS[6:])
    wal.close()
    seen: list[Record] = []
    open_memory(disk, seen=seen)
    assert raws(seen) == raws(RECORDS)
