"""What `verify` says of a damaged directory is what a start does with it, and what healing makes of it."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from kvnode.cli import main
from kvnode.log.errors import DamageError, LogError
from kvnode.log.mark import encode_mark
from kvnode.log.record import Record
from kvnode.log.repair.survey import Outcome
from tests.crash.damage_maker import LOG, RECORDS, end_of, heal, identity_of, look
from tests.crash.damages import DAMAGES, LAST, Case, flip, put, voting_log
from tests.crash.log_maker import DIRECTORY, open_memory, raws
from tests.crash.memory_disk import MemoryDisk


@pytest.fixture(params=DAMAGES)
def case(request: pytest.FixtureRequest) -> Case:
    return DAMAGES[request.param]


def start(disk: MemoryDisk) -> tuple[Outcome, list[Record]]:
    """What a start does, and the records that are there then."""
    seen: list[Record] = []
    before = disk.contents()
    try:
        recovered = open_memory(disk, seen=seen)
    except LogError as error:
        assert disk.contents() == before, "nothing is changed where nothing is mended"
        return Outcome.HEALS if isinstance(error, DamageError) and error.holes else Outcome.REFUSES, []
    recovered.log.close()
    if not recovered.identity.may_vote:
        return Outcome.REJOINS, seen
    return Outcome.STARTS if recovered.cut is None else Outcome.CUTS, seen


def test_a_start_does_it(case: Case) -> None:
    disk = case.make()
    outcome, seen = start(disk)
    assert outcome == case.outcome
    if outcome is Outcome.HEALS:
        heal(disk)
        outcome, seen = start(disk)
        assert outcome == case.then
    if outcome is Outcome.REFUSES:
        return
    assert raws(seen) == raws(RECORDS[: case.good])
    assert identity_of(disk).may_vote == (outcome is not Outcome.REJOINS)
    found = look(disk)
    assert (found.findings, found.outcome(3)) == ([], Outcome.STARTS), "the next one finds nothing"


def test_a_torn_tail_does_not_make_a_torn_write_of_a_hole_above_the_mark() -> None:
    """Else all records after the hole are cut, and the node votes."""
    old_mark = put("mark", encode_mark(end_of(RECORDS[:1])))
    disk = voting_log(old_mark, flip(2), put(LAST.name, bytes(LOG.file(LAST).data) + b"junk"))
    assert start(disk) == (Outcome.HEALS, [])
    heal(disk)
    outcome, seen = start(disk)
    assert (outcome, raws(seen)) == (Outcome.CUTS, raws(RECORDS))


def test_verify_says_it_beforehand(case: Case, tmp_path: Path) -> None:
    """In a process that has the directory alone: files, not a disk in memory."""
    for path, data in case.make().contents().items():
        target = tmp_path / Path(path).relative_to(DIRECTORY)
        target.parent.mkdir(exist_ok=True)
        target.write_bytes(data)
        target.chmod(0o600)
    result = CliRunner().invoke(main, ["verify", "--json", str(tmp_path)])
    said = json.loads(result.stdout)
    assert said["start"]["outcome"] == case.outcome
    assert result.exit_code == (case.outcome not in (Outcome.STARTS, Outcome.CUTS))
